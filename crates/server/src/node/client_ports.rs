//! Opens the Kafka listeners, and tells the cluster and the operator how the ports are protected.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use rivven_cluster::coordinator::ClusterCoordinator;
use rivven_cluster::coordinator::reports::AccessReport;
use rivven_health::ClientPort;
use rivven_kafka::security::{Endpoint, SecurityError};
use rivven_kafka::{
    CoordinatorBroker, KafkaConfig, KafkaServer, Listener, ReservedAddress, Traffic,
};
use tokio::runtime::Handle;

use super::{checks, resolve};
use crate::config::ClientAccess;
use crate::error::NodeError;
use crate::incidents::INCIDENTS;

const LOG: &str = "rivven_node::node::client_ports";

/// How often the report takes over the expiry of reloaded certificates.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// The Kafka listeners, whose addresses are reserved but take no connections yet.
pub(super) struct ClientPorts {
    access: ClientAccess,
    /// In the order of `access.listeners`.
    reserved: Vec<(SocketAddr, ReservedAddress)>,
}

impl ClientPorts {
    pub(super) async fn reserve(access: ClientAccess) -> Result<Self, NodeError> {
        let mut reserved = Vec::new();
        for listener in &access.listeners {
            let address = resolve(&listener.listen).await?;
            reserved.push((address, KafkaServer::reserve(address)?));
        }
        Ok(Self { access, reserved })
    }

    fn listeners(&self) -> impl Iterator<Item = (SocketAddr, &Listener)> {
        let all = self.reserved.iter().zip(&self.access.listeners);
        all.map(|((address, _), listener)| (*address, &listener.security))
    }

    /// The listener whose advertised address the broker registers.
    pub(super) fn registered(&self) -> ClientPort {
        let index = self.access.registered;
        checks::port(
            &self.access,
            &self.access.listeners[index],
            self.reserved[index].0,
        )
    }

    /// All listeners, for the diagnosis. `cluster_ca` is the file of `security.ca_file`.
    pub(super) fn described(&self, cluster_ca: Option<&Path>) -> Vec<rivven_health::Listener> {
        let all = self.reserved.iter().zip(&self.access.listeners);
        let all = all.map(|((listen, _), listener)| {
            let name = format!("the listener {}", listener.security.name());
            let port = self.access.tls_ports.iter().find(|port| port.name == name);
            let trusted = port.and_then(|port| port.files.ca.as_deref());
            checks::listener(
                listener,
                checks::port(&self.access, listener, *listen),
                trusted.or(cluster_ca),
            )
        });
        all.collect()
    }

    /// Publishes the listeners and the first admin user, and warns about open ports. The returned
    /// task keeps the node's report current.
    pub(super) fn announce(
        &self,
        coordinator: &ClusterCoordinator,
        admin: Option<SocketAddr>,
    ) -> Result<impl Future<Output = ()> + use<>, NodeError> {
        let named = self
            .access
            .listeners
            .iter()
            .filter(|_| !self.access.is_short_form);
        let endpoints = named.map(|l| Endpoint::new(l.security.name(), l.advertised.clone()));
        let endpoints = endpoints.collect::<Result<_, _>>();
        let failed = |error: SecurityError| NodeError::Failed(error.to_string());
        coordinator
            .advertise_endpoints(endpoints.map_err(failed)?)
            .map_err(failed)?;
        if let Some(user) = &self.access.admin_user {
            coordinator
                .bootstrap_user(&user.name, user.credentials.clone())
                .map_err(failed)?;
        }
        let mut report = self.report(admin);
        warn_of_open_ports(&report);
        for (address, listener) in self.listeners() {
            let takes_secrets = listener.mechanisms().iter().any(|m| m.scram().is_none());
            if takes_secrets && listener.tls().is_none() && !address.ip().is_loopback() {
                let name = listener.name();
                tracing::warn!(target: LOG, name, "this listener takes passwords or tokens without TLS");
            }
        }
        coordinator.set_access_report(report.clone());
        let (coordinator, certificates) = (coordinator.clone(), self.access.certificates());
        Ok(async move {
            while let Some(first) = certificates.iter().filter_map(|tls| tls.expires()).min() {
                report.certificate_expires =
                    first.duration_since(UNIX_EPOCH).ok().map(|d| d.as_secs());
                coordinator.set_access_report(report.clone());
                tokio::time::sleep(REPORT_INTERVAL).await;
            }
        })
    }

    fn report(&self, admin: Option<SocketAddr>) -> AccessReport {
        let is_exposed = |address: &SocketAddr| !address.ip().to_canonical().is_loopback();
        let open = self
            .listeners()
            .filter(|(address, l)| is_exposed(address) && !l.authenticates());
        let admin =
            admin.filter(|address| is_exposed(address) && !self.access.admin.requires_login);
        let mut report = AccessReport::default();
        report.open_listeners = open
            .map(|(address, l)| format!("{} ({address})", l.name()))
            .collect();
        report.open_admin_port = admin.map(|address| address.to_string());
        self.access.acls.name().clone_into(&mut report.acls);
        report
    }

    /// Serves clients on `data`, once this node knows enough to answer them.
    pub(super) async fn serve(
        self,
        coordinator: &ClusterCoordinator,
        config: KafkaConfig,
        traffic: Traffic,
        data: &Handle,
    ) -> Result<KafkaServer, NodeError> {
        // Incomplete metadata would make clients believe that topics or brokers are gone.
        // librdkafka forgets every broker that a response omits, and then has none left to ask.
        // Waiting for this node's new registration would take too long: it follows the recovery of
        // all logs, and by then this node may already be the group coordinator.
        // Outdated users and ACLs could admit a client whose access has ended.
        coordinator.wait_for_security().await;
        let has_sasl = self.listeners().any(|(_, l)| !l.mechanisms().is_empty());
        let has_users = coordinator.security().user_count() > 0;
        if has_sasl
            && !has_users
            && self.access.admin_user.is_none()
            && self.access.tokens.is_none()
        {
            tracing::warn!(
                target: LOG,
                "the cluster has no user, so nobody can log in; set access.admin_user_file"
            );
        }
        let described: Vec<_> = self
            .listeners()
            .map(|(at, l)| (at, l.name().to_owned(), l.protocol()))
            .collect();
        let broker = Arc::new(CoordinatorBroker::new(coordinator.clone()).with_traffic(traffic));
        let ports = self.reserved.into_iter().zip(self.access.listeners);
        let ports = ports
            .map(|((_, port), listener)| (port, listener.security))
            .collect();
        let _data = data.enter();
        let server = KafkaServer::serve_listeners(ports, config, self.access.control, broker)?;
        server.set_produce_linger(self.access.produce_linger);
        server.observe(|event| INCIDENTS.client(event));
        for (listen, name, protocol) in described {
            tracing::info!(target: LOG, %listen, %name, %protocol, "clients are served");
        }
        Ok(server)
    }
}

fn warn_of_open_ports(report: &AccessReport) {
    for listener in &report.open_listeners {
        tracing::warn!(
            target: LOG,
            name = %listener,
            "other hosts can use this Kafka listener without authentication; \
             `rivven-node explain open_port` says what to do"
        );
    }
    if let Some(address) = &report.open_admin_port {
        tracing::warn!(
            target: LOG,
            %address,
            "other hosts can use the admin port without authentication; \
             `rivven-node explain open_port` says what to do"
        );
    }
}
