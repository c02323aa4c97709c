//! Checks the names and addresses of `listeners`. `rivven-node` checks their TLS and SASL settings.

use rivven_core_types::Address;

use super::addresses::{Endpoint, overlap, parse_address};
use super::checker::Checker;
use super::{AclMode, ClusterConfig, ListenerSettings};

const KEY: &str = "cluster.listeners";
const MAX_LISTENERS: usize = 16;
const MAX_NAME_BYTES: usize = 64;

impl ClusterConfig {
    /// The addresses of the Kafka listeners, in the order of `listeners`. Without those, the one of
    /// `client_addr`. `others` are the node's other TCP ports, with their keys.
    pub(super) fn listener_endpoints(
        &self,
        check: &Checker<'_>,
        others: [(&str, Option<&Address>); 2],
    ) -> Option<Vec<Endpoint>> {
        if self.listeners.is_empty() {
            return check.keep(self.client_endpoint()).map(|only| vec![only]);
        }
        let before = check.count();
        for (key, value) in [
            ("cluster.client_addr", &self.client_addr),
            (
                "cluster.advertised_client_addr",
                &self.advertised_client_addr,
            ),
        ] {
            if let Some(text) = value {
                let reason = "cannot be combined with `listeners`; remove it, or, to keep its open \
                              port, list that as { name: default, addr: .., protocol: plaintext }";
                check.invalid(text, key, reason);
            }
        }
        let count = self.listeners.len();
        if count > MAX_LISTENERS {
            check.invalid(
                "",
                KEY,
                format!("{count} listeners are more than {MAX_LISTENERS}"),
            );
            return None;
        }
        let others = others.into_iter();
        let others = others.filter_map(|(key, address)| Some((key.to_owned(), address?.clone())));
        let mut taken: Vec<(String, Address)> = others.collect();
        let mut endpoints = Vec::new();
        for (index, listener) in self.listeners.iter().enumerate() {
            let name = &listener.name;
            let refuse = |reason| check.invalid(name, KEY, format!("listener {name:?}: {reason}"));
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
            if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_allowed) {
                refuse(format!(
                    "a name has 1 to {MAX_NAME_BYTES} letters, digits, _ or -"
                ));
            }
            let mut earlier = self.listeners[..index].iter();
            if earlier.any(|other| other.name.eq_ignore_ascii_case(name)) {
                refuse("another listener has this name".to_owned());
            }
            let Ok(endpoint) = endpoint(listener).map_err(refuse) else {
                continue;
            };
            let listen = &endpoint.listen;
            if let Some((owner, address)) = taken.iter().find(|(_, a)| overlap(a, listen)) {
                refuse(format!(
                    "{owner} ({address}) has the same port; choose another one"
                ));
            } else if endpoints
                .iter()
                .any(|e: &Endpoint| e.advertised == endpoint.advertised)
            {
                refuse(format!(
                    "another listener advertises {}",
                    endpoint.advertised
                ));
            }
            taken.push((format!("the listener {name}"), listen.clone()));
            endpoints.push(endpoint);
        }
        (check.count() == before).then_some(endpoints)
    }

    /// An embedded node opens no Kafka port. A program that opened one on the address of the
    /// configuration would serve it without the protection that the file asks for.
    pub(super) fn refuse_client_access(&self, check: &Checker<'_>) {
        let reason = "only rivven-node applies it, and an embedded node protects no Kafka port; \
                      remove it, or take it out of the configuration once the program has applied it";
        if !self.listeners.is_empty() {
            check.invalid("", KEY, reason);
        }
        if let Some(mode) = self.access.acls.filter(|mode| *mode != AclMode::Off) {
            check.invalid(mode.name(), "cluster.access.acls", reason);
        }
        if let Some(path) = &self.access.admin_user_file {
            check.invalid(path.display(), "cluster.access.admin_user_file", reason);
        }
    }
}

fn endpoint(listener: &ListenerSettings) -> Result<Endpoint, String> {
    let listen = parse_address(&listener.addr).map_err(|reason| format!("addr: {reason}"))?;
    let advertised = match &listener.advertised_addr {
        Some(text) => parse_address(text).map_err(|reason| format!("advertised_addr: {reason}"))?,
        None => listen.clone(),
    };
    if advertised.is_unspecified() {
        return Err(
            "advertised_addr must be an address that clients can connect to, not a wildcard".into(),
        );
    }
    Ok(Endpoint { listen, advertised })
}
