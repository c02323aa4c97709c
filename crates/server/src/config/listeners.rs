//! Turns the TLS and SASL settings of a listener into a [`Listener`], and reads its files.

use std::sync::Arc;
use std::time::Duration;

use rivven_cluster::transport::pem_files::FileContents;
use rivven_cluster::types::Address;
use rivven_coordinator::settings::{ClientAuthKind, ListenerSettings, TlsSettings};
use rivven_kafka::{ClientAuth, KafkaError, Listener, SaslMechanism};

use super::port_tls::PortFiles;
use crate::oauth::Tokens;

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
    tokens: Option<&Tokens>,
    contents: &mut FileContents,
) -> Result<Option<(Listener, ListenerSettings)>, String> {
    let named = |reason: String| format!("listener {:?}: {reason}", given.name);
    refuse_unused(given).map_err(named)?;
    let mut effective = given.clone();
    let mut listener = Listener::new(&given.name);
    if given.protocol.has_sasl() {
        listener = listener.with_sasl(mechanisms(given, tokens.is_some()).map_err(named)?);
        if listener.mechanisms().contains(&SaslMechanism::OauthBearer) {
            let tokens =
                tokens.ok_or_else(|| named("OAUTHBEARER needs the section `oauth`".into()))?;
            listener = listener.with_tokens(Arc::new(tokens.clone()));
        }
        if given.allow_cleartext == Some(true) {
            listener = listener.allow_cleartext();
        }
        let names = listener.mechanisms().iter().map(ToString::to_string);
        effective.sasl_mechanisms = names.collect();
    }
    if let Some(millis) = given.session_lifetime_ms {
        listener = listener.with_session_lifetime(Duration::from_millis(millis));
    }
    if given.protocol.has_tls() {
        if !is_shared_valid && given.certificate_file.is_none() && given.key_file.is_none() {
            return Ok(None);
        }
        let files = files(given, shared).map_err(|reason| named(reason.to_owned()))?;
        let (kind, mode) = client_auth(given).map_err(named)?;
        effective.client_auth = Some(kind);
        let tls = files.load(contents, mode, &given.principal_mapping_rules);
        let tls = tls.map_err(|(key, reason)| named(format!("{key}: {reason}")))?;
        listener = listener.with_tls(tls);
    }
    listener.validate().map_err(|error| error.to_string())?;
    Ok(Some((listener, effective)))
}

/// The files of a listener with TLS.
pub(super) fn files(
    given: &ListenerSettings,
    shared: &TlsSettings,
) -> Result<PortFiles, &'static str> {
    let shared_pair = shared
        .certificate_file
        .as_ref()
        .zip(shared.key_file.as_ref());
    let mut files = match (&given.certificate_file, &given.key_file, shared_pair) {
        (Some(certificate), Some(key), _) => {
            PortFiles::new(certificate, key, given.ca_file.as_ref())
        }
        (None, None, _) if given.ca_file.is_some() => {
            return Err(
                "ca_file belongs to a listener's own certificate_file; the CAs of client \
                        certificates are client_ca_file",
            );
        }
        (None, None, Some((certificate, key))) => {
            PortFiles::new(certificate, key, shared.ca_file.as_ref())
        }
        (None, None, None) => {
            return Err(
                "TLS needs a certificate; set certificate_file and key_file below `tls:`, or \
                        in this listener",
            );
        }
        _ => return Err("set both certificate_file and key_file, or neither"),
    };
    files.client_ca.clone_from(&given.client_ca_file);
    files.client_crl.clone_from(&given.client_crl_file);
    Ok(files)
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
        (
            "allow_cleartext",
            given.allow_cleartext == Some(true),
            has_sasl && !has_tls,
        ),
        ("key_file", given.key_file.is_some(), has_tls),
        ("ca_file", given.ca_file.is_some(), has_tls),
        ("client_ca_file", given.client_ca_file.is_some(), has_tls),
        ("client_crl_file", given.client_crl_file.is_some(), has_tls),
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
    if given.client_crl_file.is_some() && given.client_ca_file.is_none() {
        return Err("client_crl_file needs client_ca_file".to_owned());
    }
    if has_rules && given.client_ca_file.is_none() {
        return Err("principal_mapping_rules needs client_ca_file".to_owned());
    }
    Ok(())
}

fn mechanisms(given: &ListenerSettings, has_tokens: bool) -> Result<Vec<SaslMechanism>, String> {
    if given.sasl_mechanisms.is_empty() {
        let takes_secrets = given.protocol.has_tls() || given.allow_cleartext == Some(true);
        let plain = takes_secrets.then_some(SaslMechanism::Plain);
        let bearer = (takes_secrets && has_tokens).then_some(SaslMechanism::OauthBearer);
        let scram = [SaslMechanism::ScramSha256, SaslMechanism::ScramSha512];
        return Ok(scram.into_iter().chain(plain).chain(bearer).collect());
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
