//! Advice for each way in which a TLS handshake fails.

use std::io;
use std::sync::Arc;

use rivven_core_types::Address;
use rustls::client::WantsClientCert;
use rustls::pki_types::ServerName;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ConfigBuilder, Error, RootCertStore,
};

use crate::error::Fault;

/// Starts a configuration that verifies the server's host name, and its certificate against `roots`.
#[expect(deprecated, reason = "decision 0002 keeps ring")]
pub fn builder(
    roots: RootCertStore,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(roots))
}

/// The name that the certificate of `address` must have.
pub fn server_name(address: &Address) -> io::Result<ServerName<'static>> {
    ServerName::try_from(address.host().to_owned()).map_err(io::Error::other)
}

/// The fault of a client without TLS at a port with it.
pub fn is_required(address: &Address) -> Fault {
    Fault::Tls(format!(
        "{address} expects TLS; pass --ca-file FILE or --tls, or name a settings file with \
         --client-config or RIVVEN_CLIENT_CONFIG"
    ))
}

/// The fault of a client with TLS at a port without it.
pub(crate) fn is_absent(address: &Address) -> Fault {
    Fault::Tls(format!(
        "{address} does not use TLS; name a port that does, or pass --no-tls"
    ))
}

/// The TLS error among the causes of `error`.
pub(crate) fn cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a Error> {
    // Look inside an I/O error explicitly, because its `source` skips the error that it wraps.
    let wrapped = error
        .downcast_ref::<io::Error>()
        .and_then(io::Error::get_ref);
    match (error.downcast_ref(), wrapped) {
        (Some(found), _) => Some(found),
        (None, Some(wrapped)) => cause(wrapped),
        (None, None) => cause(error.source()?),
    }
}

/// The fault, if TLS is the cause of `error`. With TLS 1.3, a server refuses a client certificate
/// only after the handshake, so the error of any read may be one.
pub fn fault(address: &Address, error: &(dyn std::error::Error + 'static)) -> Option<Fault> {
    use AlertDescription as Alert;
    use CertificateError as Certificate;
    Some(Fault::Tls(match cause(error)? {
        Error::InvalidMessage(_) => return Some(is_absent(address)),
        Error::InvalidCertificate(Certificate::UnknownIssuer | Certificate::BadSignature) => {
            format!(
                "the certificate of {address} is not signed by a trusted CA; pass the cluster's CA \
                 with --ca-file FILE"
            )
        }
        Error::InvalidCertificate(
            reason @ (Certificate::NotValidForName | Certificate::NotValidForNameContext { .. }),
        ) => format!(
            "the certificate of {address} is for another host: {reason}. Connect by one of its \
             names, or give the node a certificate for this one"
        ),
        Error::InvalidCertificate(reason) => format!(
            "the certificate of {address} is not valid: {reason}. Check this machine's clock, or \
             replace the certificate"
        ),
        Error::AlertReceived(Alert::CertificateRequired) => format!(
            "{address} requires a client certificate; pass --certificate-file and --key-file"
        ),
        Error::AlertReceived(
            alert @ (Alert::UnknownCA
            | Alert::BadCertificate
            | Alert::DecryptError
            | Alert::CertificateExpired
            | Alert::CertificateRevoked
            | Alert::CertificateUnknown
            | Alert::UnsupportedCertificate),
        ) => format!(
            "{address} refuses the client certificate ({alert:?}); it must be current, allow client \
             authentication, and be signed by the port's client CA"
        ),
        other => format!("TLS with {address} failed: {other}"),
    }))
}
