//! Finds a node's ports in its configuration, for a command that runs on the same machine.

use std::net::SocketAddr;
use std::path::PathBuf;

use rivven_cluster::types::Address;
use rivven_coordinator::settings::{self, ListenerSettings};

use super::layers::Layers;
use super::resolve::{self, has_failed};
use super::{ConfigError, access, host};

/// How to reach a port.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Port {
    /// The address to connect to.
    pub address: Address,
    /// Whether the port speaks TLS.
    pub tls: bool,
    /// The CA that signed the port's certificate, if the configuration names it.
    pub ca_file: Option<PathBuf>,
}

/// The admin port and the registered Kafka listener. Problems of other keys do not matter, since a
/// command need not have the node's variables or be allowed to read its secrets.
pub(super) fn find(mut layers: Layers<'_>) -> Result<(Option<Port>, Port), ConfigError> {
    let keys = [
        "admin_addr",
        "client_addr",
        "listeners",
        "admin.tls",
        "admin.login",
    ];
    if keys.iter().any(|key| has_failed(&layers, key)) {
        return Err(ConfigError::all(std::mem::take(&mut layers.errors), &[]));
    }
    resolve::advertise_wildcards(&mut layers);
    let config = resolve::build(&layers)?;
    let parse = |key, text: &str| {
        settings::parse_address(text).map_err(|reason| resolve::invalid(&layers, key, reason))
    };
    let peers = config.security.as_ref();
    let ca_of = |certificate: Option<&PathBuf>| {
        let is_shared =
            |peers: &&settings::SecuritySettings| peers.certificate_file.as_ref() == certificate;
        let mut own = config
            .listeners
            .iter()
            .map(|l| (&l.certificate_file, &l.ca_file))
            .chain([(&config.tls.certificate_file, &config.tls.ca_file)]);
        let named = own.find_map(|(file, ca)| ca.clone().filter(|_| file.as_ref() == certificate));
        named.or_else(|| peers.filter(is_shared)?.ca_file.clone())
    };
    let shared = config.tls.certificate_file.as_ref();
    let listener = config
        .listeners
        .get(ListenerSettings::registered(&config.listeners));
    let advertised = match listener {
        Some(listener) => Some(listener.advertised_addr.as_ref().unwrap_or(&listener.addr)),
        None => config.advertised_client_addr.as_ref(),
    };
    let advertised = advertised.and_then(|text| text.parse::<Address>().ok());
    let port = |listen: Address, tls: bool, certificate| {
        // A certificate names the advertised host, and perhaps not the loopback address.
        let named = advertised.as_ref().filter(|_| tls && !listen.is_loopback());
        let named = named.and_then(|named| Address::new(named.host(), listen.port()).ok());
        Port {
            address: named.unwrap_or_else(|| local(listen)),
            tls,
            ca_file: ca_of(certificate).filter(|_| tls),
        }
    };
    let kafka = match listener {
        Some(listener) => port(
            parse("cluster.listeners", &listener.addr)?,
            listener.protocol.has_tls(),
            listener.certificate_file.as_ref().or(shared),
        ),
        None => {
            let text = config.client_addr.as_deref();
            let text = text.unwrap_or(settings::DEFAULT_CLIENT_ADDR);
            port(parse("cluster.client_addr", text)?, false, None)
        }
    };
    let admin = config
        .admin_addr
        .as_ref()
        .map(|text| parse("cluster.admin_addr", text));
    let (_, admin_has_tls) = access::admin_login_and_tls(&config);
    let admin = admin
        .transpose()?
        .map(|listen| port(listen, admin_has_tls, shared));
    Ok((admin, kafka))
}

fn local(listen: Address) -> Address {
    match listen.host().parse() {
        Ok(ip) if listen.is_unspecified() => {
            SocketAddr::new(host::loopback(ip), listen.port()).into()
        }
        _ => listen,
    }
}
