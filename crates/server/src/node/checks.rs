//! Describes the Kafka listeners to the diagnosis.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rivven_cluster::transport::pem_files;
use rivven_cluster::types::wire;
use rivven_health::{ClientPort, Listener, ListenerTls, Reach};
use rivven_kafka::ServerTls;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;

use crate::config::{ClientAccess, KafkaListener};

#[derive(Debug)]
struct Tls {
    server: ServerTls,
    cluster_ca: Option<PathBuf>,
    client_ca: Option<PathBuf>,
}

/// A file that cannot be read is a finding of its own.
fn certificates(file: Option<&Path>) -> Vec<CertificateDer<'static>> {
    let read = file.and_then(|file| pem_files::read_certificates(file).ok());
    read.unwrap_or_default()
}

impl ListenerTls for Tls {
    fn config(&self) -> Arc<ServerConfig> {
        self.server.config()
    }

    fn cluster_cas(&self) -> Vec<CertificateDer<'static>> {
        certificates(self.cluster_ca.as_deref())
    }

    fn client_cas(&self) -> Vec<CertificateDer<'static>> {
        certificates(self.client_ca.as_deref())
    }
}

/// The listener that is bound to `listen`.
pub(super) fn port(
    access: &ClientAccess,
    listener: &KafkaListener,
    listen: SocketAddr,
) -> ClientPort {
    let reach = if listener.security.tls().is_some() || listener.security.authenticates() {
        Reach::Connection
    } else if access.control.is_open() {
        Reach::Partitions
    } else {
        Reach::ClusterId
    };
    ClientPort::new(listen, reach)
}

pub(super) fn listener(
    given: &KafkaListener,
    port: ClientPort,
    cluster_ca: Option<&Path>,
) -> Listener {
    let (security, settings) = (&given.security, &given.effective);
    let mut listener = Listener::new(security.name(), port, given.advertised.clone());
    let mut terms: Vec<_> = security
        .mechanisms()
        .iter()
        .map(ToString::to_string)
        .collect();
    listener.takes_tokens = terms.iter().any(|mechanism| mechanism == "OAUTHBEARER");
    terms.sort_unstable();
    terms.insert(0, security.protocol().to_owned());
    if let Some(tls) = security.tls() {
        if settings.client_ca_file.is_some() {
            terms.push(format!("client certificates {}", tls.client_auth()));
        }
        let rules = settings.principal_mapping_rules.join(",");
        if !matches!(&*rules, "" | "DEFAULT") {
            terms.push(format!("mapping rules {:04x}", wire::hash(0, &rules) >> 48));
        }
        listener.tls = Some(Arc::new(Tls {
            server: tls.clone(),
            cluster_ca: cluster_ca.map(Path::to_owned),
            client_ca: settings.client_ca_file.clone(),
        }));
    }
    listener.protocol = terms.join(", ");
    listener
}
