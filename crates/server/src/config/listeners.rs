//! Turns the TLS and SASL settings of a listener into a [`Listener`], and reads its files.

use std::path::PathBuf;
use std::time::Duration;

use rivven_cluster::types::Address;
use rivven_coordinator::settings::{ClientAuthKind, ListenerSettings, TlsSettings};
use rivven_kafka::{ClientAuth, KafkaError, Listener, SaslMechanism, ServerTls};

/// A validated Kafka listener.
#[derive(Debug, Clone)]
pub(crate) struct KafkaListener {
    pub(crate) listen: Address,
    pub(crate) advertised: Address,
    pub(crate) security: Listener,
    /// Its entry in `listeners`, with the defaults filled in.
    pub(crate) effective: ListenerSettings,
}

/// Returns the listener and its settings with their defaults. The error names the listener.
///
/// The listener is `None` if it needs the section `tls`, whose problem is reported by itself.
pub(super) fn build(
    given: &ListenerSettings,
    shared: &TlsSettings,
    is_shared_valid: bool,
) -> Result<Option<(Listener, ListenerSettings)>, String> {
    let named = |reason: String| format!("listener {:?}: {reason}", given.name);
    refuse_unused(given).map_err(named)?;
    let mut effective = given.clone();
    let mut listener = Listener::new(&given.name);
    if given.protocol.has_sasl() {
        listener = listener.with_sasl(mechanisms(given).map_err(named)?);
        let names = listener.mechanisms().iter().map(ToString::to_string);
        effective.sasl_mechanisms = names.collect();
    }
    if let Some(millis) = given.session_lifetime_ms {
        listener = listener.with_session_lifetime(Duration::from_millis(millis));
    }
    if given.protocol.has_tls() {
        let (certificate, key) = match (&given.certificate_file, &given.key_file, shared) {
            (Some(certificate), Some(key), _) => (certificate, key),
            (None, None, _) if !is_shared_valid => return Ok(None),
            (
                None,
                None,
                TlsSettings {
                    certificate_file: Some(certificate),
                    key_file: Some(key),
                    ..
                },
            ) => (certificate, key),
            (None, None, _) => {
                let reason = "TLS needs a certificate; set certificate_file and key_file below \
                              `tls:`, or in this listener";
                return Err(named(reason.to_owned()));
            }
            _ => {
                return Err(named(
                    "set both certificate_file and key_file, or neither".to_owned(),
                ));
            }
        };
        let (kind, mode) = client_auth(given).map_err(named)?;
        effective.client_auth = Some(kind);
        let clients = given.client_ca_file.as_ref().map(|ca| (mode, ca));
        let tls = load_tls((certificate, key), clients, &given.principal_mapping_rules);
        listener = listener.with_tls(tls.map_err(|error| named(error.to_string()))?);
    }
    listener.validate().map_err(|error| error.to_string())?;
    Ok(Some((listener, effective)))
}

pub(super) fn load_tls(
    (certificate, key): (&PathBuf, &PathBuf),
    clients: Option<(ClientAuth, &PathBuf)>,
    rules: &[String],
) -> Result<ServerTls, KafkaError> {
    let mut builder = ServerTls::builder(certificate, key);
    if let Some((mode, ca)) = clients {
        builder = builder.client_auth(mode, ca);
    }
    if !rules.is_empty() {
        builder = builder.principal_rules(rules.join(",").parse()?);
    }
    builder.load()
}

/// Rejects settings that have no effect, because the operator would expect protection from them.
fn refuse_unused(given: &ListenerSettings) -> Result<(), String> {
    let (has_tls, has_sasl) = (given.protocol.has_tls(), given.protocol.has_sasl());
    let has_rules = !given.principal_mapping_rules.is_empty();
    let keys = [
        (
            "sasl_mechanisms",
            !given.sasl_mechanisms.is_empty(),
            has_sasl,
        ),
        (
            "session_lifetime_ms",
            given.session_lifetime_ms.is_some(),
            has_sasl,
        ),
        (
            "certificate_file",
            given.certificate_file.is_some(),
            has_tls,
        ),
        ("key_file", given.key_file.is_some(), has_tls),
        ("client_ca_file", given.client_ca_file.is_some(), has_tls),
        ("client_auth", given.client_auth.is_some(), has_tls),
        // With SASL, the principal is the user who logs in.
        ("principal_mapping_rules", has_rules, has_tls && !has_sasl),
    ];
    let unused = keys
        .iter()
        .filter(|(_, is_set, is_used)| *is_set && !is_used);
    let unused: Vec<_> = unused.map(|(key, ..)| *key).collect();
    if !unused.is_empty() {
        let (protocol, unused) = (given.protocol.name(), unused.join(", "));
        return Err(format!(
            "protocol: {protocol} does not use {unused}; remove that, or change the protocol"
        ));
    }
    if has_rules && given.client_ca_file.is_none() {
        return Err("principal_mapping_rules needs client_ca_file".to_owned());
    }
    Ok(())
}

fn mechanisms(given: &ListenerSettings) -> Result<Vec<SaslMechanism>, String> {
    if given.sasl_mechanisms.is_empty() {
        let plain = given.protocol.has_tls().then_some(SaslMechanism::Plain);
        let scram = [SaslMechanism::ScramSha256, SaslMechanism::ScramSha512];
        return Ok(scram.into_iter().chain(plain).collect());
    }
    let parsed = given
        .sasl_mechanisms
        .iter()
        .map(|name| name.replace('_', "-").parse());
    parsed
        .collect::<Result<_, KafkaError>>()
        .map_err(|error| error.to_string())
}

fn client_auth(given: &ListenerSettings) -> Result<(ClientAuthKind, ClientAuth), String> {
    use ClientAuthKind::{Requested, Required};
    match (given.client_auth, given.client_ca_file.is_some()) {
        (None | Some(ClientAuthKind::None), false) => Ok((ClientAuthKind::None, ClientAuth::None)),
        (Some(ClientAuthKind::None), true) => {
            Err("client_auth: none does not use client_ca_file; remove one of them".to_owned())
        }
        (Some(_), false) => Err("client_auth needs client_ca_file, the CAs to trust".to_owned()),
        (Some(Requested), true) => Ok((Requested, ClientAuth::Requested)),
        (_, true) => Ok((Required, ClientAuth::Required)),
    }
}
