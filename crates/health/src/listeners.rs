//! Checks each of this node's Kafka listeners from the side of a client.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rivven_cluster::coordinator::ClusterCoordinator;
use rivven_cluster::coordinator::reports::ListenerReport;
use rivven_cluster::types::{Address, Unpoisoned as _, wire};
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, UnixTime};

use crate::address::{self, ClientPort, Visit};
use crate::certificate::{self, CLUSTER_CA, Judgement};
use crate::incidents::{Incidents, Usage};

/// The pause after a check that passed, and after one that failed or could not tell.
const PASSED_PAUSE: Duration = Duration::from_secs(60);
const FAILED_PAUSE: Duration = Duration::from_secs(10);
/// The same for an address that leads through the network, which can fail at any time.
const REMOTE_PAUSE: Duration = Duration::from_secs(20);
/// How often the node looks for a check that is due, or for new certificates.
const TICK: Duration = Duration::from_secs(2);

/// The TLS of a listener.
pub trait ListenerTls: Send + Sync + std::fmt::Debug {
    /// The settings for the next connection. It is the same `Arc` until they change.
    fn config(&self) -> Arc<ServerConfig>;
    /// The CAs that clients trust, or else those of the certificates between nodes. It may block.
    fn cluster_cas(&self) -> Vec<CertificateDer<'static>>;
    /// The CAs of the clients' certificates. It may block.
    fn client_cas(&self) -> Vec<CertificateDer<'static>>;
}

/// A Kafka listener of this node.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Listener {
    /// Its name.
    pub name: String,
    /// Where it listens.
    pub port: ClientPort,
    /// The address that clients are sent to.
    pub advertised: Address,
    /// The `security.protocol`, and after a comma whatever else a client must match. Empty if it
    /// is not known.
    pub protocol: String,
    /// Its TLS, if it has any.
    pub tls: Option<Arc<dyn ListenerTls>>,
    /// Whether clients can log in with a token, for which no user has to exist.
    pub takes_tokens: bool,
}

impl Listener {
    /// Creates a listener whose protocol and TLS settings are not known.
    pub fn new(name: &str, port: ClientPort, advertised: Address) -> Self {
        Self {
            name: name.to_owned(),
            port,
            advertised,
            protocol: String::new(),
            tls: None,
            takes_tokens: false,
        }
    }
}

/// The results of the latest checks, in the order of the listeners.
#[derive(Debug)]
pub(super) struct Checks(Mutex<Vec<Checked>>);

#[derive(Debug, Clone, Default)]
struct Checked {
    report: ListenerReport,
    /// The listener's usage when its address began to fail, and when the result of the certificate
    /// check last changed. More usage since then shows that clients are served despite the fault.
    before_fault: Usage,
    before_certificate: Usage,
}

impl Checks {
    pub(super) fn new(listeners: &[Listener]) -> Self {
        let unchecked = |listener: &Listener| {
            let mut checked = Checked::default();
            checked.report.name.clone_from(&listener.name);
            checked.report.address = listener.advertised.to_string();
            checked
        };
        Self(Mutex::new(listeners.iter().map(unchecked).collect()))
    }

    /// The reports, with what clients have shown since the checks.
    pub(super) fn reports(&self, incidents: &Incidents) -> Vec<ListenerReport> {
        let report = |checked: &Checked| {
            let mut report = checked.report.clone();
            let (now, before) = (incidents.usage(&report.name), checked.before_certificate);
            report.is_used = now.served > 0;
            // Clients exchange records only with advertised addresses.
            report.is_reached = now.served > checked.before_fault.served;
            report.is_accepted = now.connected > before.connected && now.served > before.served;
            report
        };
        self.0.lock().unpoisoned().iter().map(report).collect()
    }

    /// Checks each listener whenever it is due. Never returns.
    pub(super) async fn run(
        &self,
        node: &ClusterCoordinator,
        listeners: &[Listener],
        incidents: &Incidents,
    ) {
        let mut due = vec![(Instant::now(), None); listeners.len()];
        loop {
            for (index, (listener, (at, seen))) in listeners.iter().zip(&mut due).enumerate() {
                let config = listener.tls.as_ref().map(|tls| tls.config());
                let is_same = config.as_ref().map(Arc::as_ptr) == seen.as_ref().map(Arc::as_ptr);
                if is_same && Instant::now() < *at {
                    continue;
                }
                *seen = config;
                let visit = address::visit(node, listener, listeners).await;
                *at = Instant::now()
                    + match visit {
                        Visit::TooEarly => Duration::ZERO,
                        Visit::Own => PASSED_PAUSE,
                        Visit::Answers(_) => REMOTE_PAUSE,
                        _ => FAILED_PAUSE,
                    };
                let mut checked = self.0.lock().unpoisoned()[index].clone();
                let (listener, usage) = (listener.clone(), incidents.usage(&listener.name));
                let updated = tokio::task::spawn_blocking(move || {
                    checked.update(&listener, visit, usage);
                    checked
                });
                if let Ok(checked) = updated.await {
                    self.0.lock().unpoisoned()[index] = checked;
                }
            }
            tokio::time::sleep(TICK).await;
        }
    }
}

impl Checked {
    fn update(&mut self, listener: &Listener, visit: Visit, usage: Usage) {
        let report = &mut self.report;
        if report.address_fault.is_none() {
            self.before_fault = usage;
        }
        report.is_unreachable = matches!(visit, Visit::Unreachable(_));
        let (fault, shown) = match visit {
            Visit::Unreachable(reason) | Visit::Wrong(reason) => (Some(reason), None),
            Visit::Answers(chain) => (None, chain),
            Visit::TooEarly | Visit::Own | Visit::Unknown => (None, None),
        };
        let listen = listener.port.listen;
        report.address_fault = fault.map(|why| format!("{why}; the node listens on {listen}"));
        report.protocol.clone_from(&listener.protocol);
        let Some(tls) = &listener.tls else {
            return;
        };
        let client_cas = tls.client_cas();
        if !client_cas.is_empty() {
            let hashes = client_cas.iter().map(|ca| wire::hash(0, &&ca[..]));
            let hash = hashes.fold(0, u64::wrapping_add) >> 32;
            report.protocol += &format!(", client CAs {hash:08x}");
        }
        let Some(own) = certificate::shown_by(tls.config(), &listener.advertised) else {
            return;
        };
        let shown = shown.as_ref().unwrap_or(&own);
        report.certificates = Some((certificate::hash(&own), certificate::hash(shown)));
        let judgement = certificate::judge(
            shown,
            &listener.advertised,
            tls.cluster_cas(),
            UnixTime::now(),
        );
        self.take(judgement, usage);
    }

    fn take(&mut self, Judgement { fault, signer }: Judgement, usage: Usage) {
        let report = &mut self.report;
        if (&fault, &signer) == (&report.certificate_fault, &report.signer) {
            return;
        }
        self.before_certificate = usage;
        report.is_signer_new =
            !report.signer.is_empty() && signer != report.signer && signer != CLUSTER_CA;
        (report.certificate_fault, report.signer) = (fault, signer);
    }
}

#[cfg(test)]
mod tests {
    use rivven_cluster::coordinator::reports::{ClientEvent, Service};

    use super::*;
    use crate::Reach;

    #[test]
    fn only_clients_that_came_after_a_fault_began_disprove_it() {
        let port = ClientPort::new("127.0.0.1:1".parse().unwrap(), Reach::Partitions);
        let listeners = [Listener::new("a", port, "proxy:1".parse().unwrap())];
        let (checks, incidents) = (Checks::new(&listeners), Incidents::default());
        let serve = || {
            incidents.client(ClientEvent::Served {
                listener: "a",
                principal: "",
                service: Service::Other,
                subject: "",
            });
        };
        let is_reached_after_a_failure = || {
            let visit = Visit::Unreachable("no".to_owned());
            checks.0.lock().unwrap()[0].update(&listeners[0], visit, incidents.usage("a"));
            checks.reports(&incidents)[0].is_reached
        };
        serve();
        assert!(!is_reached_after_a_failure());
        serve();
        assert!(is_reached_after_a_failure());
    }
}
