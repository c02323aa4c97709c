//! The TLS settings of a port that clients use, and their reloading.

pub(crate) mod principal_rules;
pub(crate) mod subject;
mod verifier;

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use rivven_auth::Principal;
use rivven_coordinator::transport::pem_files::{
    self, FileContents, FileError, FileStamp, RevocationList, WATCH_INTERVAL,
};
use rivven_core_types::text::quoted;
use rivven_core_types::{BoxFuture, Unpoisoned};
use rustls::ServerConfig;
use rustls::crypto::ring;
use rustls::pki_types::CertificateDer;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use tokio::sync::watch;
use tokio::time::Instant;

use self::principal_rules::PrincipalRules;
use self::verifier::Verifier;
use crate::error::KafkaError;
use crate::metrics;
use crate::quote::Quoted;

/// How long before the certificate expires the warnings start, and how often they repeat.
const WARN_BEFORE: Duration = Duration::from_secs(14 * 86_400);
const WARN_EVERY: Duration = Duration::from_secs(3600);

/// Whether clients present a certificate, like Kafka's `ssl.client.auth`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClientAuth {
    /// The server asks for none.
    #[default]
    None,
    /// A client may go without one. One that it presents must be valid.
    Requested,
    /// Every client needs a valid one.
    Required,
}

impl ClientAuth {
    const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Requested => "requested",
            Self::Required => "required",
        }
    }
}

impl fmt::Display for ClientAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for ClientAuth {
    type Err = KafkaError;

    fn from_str(text: &str) -> Result<Self, KafkaError> {
        let mut all = [Self::None, Self::Requested, Self::Required].into_iter();
        all.find(|mode| mode.name().eq_ignore_ascii_case(text))
            .ok_or_else(|| {
                let text = Quoted(text);
                KafkaError::Security(format!("{text} is not none, requested or required"))
            })
    }
}

/// The files and rules of a [`ServerTls`].
#[derive(Debug, Clone)]
#[must_use]
pub struct ServerTlsBuilder {
    certificate: PathBuf,
    key: PathBuf,
    client_auth: ClientAuth,
    client_ca: Option<PathBuf>,
    revocation_list: Option<PathBuf>,
    rules: PrincipalRules,
}

impl ServerTlsBuilder {
    /// Asks clients for a certificate from one of the CAs in the PEM file `ca`. With
    /// [`ClientAuth::None`], the file is not read.
    pub fn client_auth(mut self, mode: ClientAuth, ca: impl Into<PathBuf>) -> Self {
        self.client_auth = mode;
        self.client_ca = (mode != ClientAuth::None).then(|| ca.into());
        self
    }

    /// Refuses the client certificates that the revocation lists in `file` name, in PEM or DER. When
    /// a reload revokes a certificate, a [`KafkaServer`](crate::KafkaServer) closes its connections.
    pub fn revocation_list(mut self, file: impl Into<PathBuf>) -> Self {
        self.revocation_list = Some(file.into());
        self
    }

    /// Sets how the subject of a client's certificate becomes its principal. By default, the whole
    /// subject is the name.
    pub fn principal_rules(mut self, rules: PrincipalRules) -> Self {
        self.rules = rules;
        self
    }

    /// Reads and checks the files.
    ///
    /// # Errors
    /// [`KafkaError::Security`], which names the file: it is invalid, other users can access the
    /// key, the key is not that of the certificate, or the certificate is not valid now.
    pub fn load(self) -> Result<ServerTls, KafkaError> {
        let stamp = FileStamp::of(self.paths());
        let contents = FileContents::read(self.paths());
        self.start(&contents, Some(stamp)).map_err(security)
    }

    /// Like [`Self::load`], for a program that reads the files itself because it also uses them
    /// elsewhere. The files are then not watched; the program calls [`ServerTls::reload_from`].
    ///
    /// # Errors
    /// Those of [`Self::load`].
    pub fn load_from(self, contents: &FileContents) -> Result<ServerTls, FileError> {
        self.start(contents, None)
    }

    fn start(
        self,
        contents: &FileContents,
        stamp: Option<FileStamp>,
    ) -> Result<ServerTls, FileError> {
        let loaded = self.parse(contents)?;
        Ok(ServerTls(Arc::new(Shared {
            files: self,
            revoked: watch::Sender::new(Arc::clone(&loaded.revoked)),
            current: ArcSwap::from_pointee(loaded),
            is_watched: stamp.is_some(),
            last_read: Mutex::new(Ok(stamp.unwrap_or_default())),
            warned: Mutex::default(),
        })))
    }

    fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        let files = [&self.certificate, &self.key].into_iter();
        files.chain(&self.client_ca).chain(&self.revocation_list)
    }

    #[expect(deprecated, reason = "decision 0002 keeps ring")]
    fn parse(&self, contents: &FileContents) -> Result<Loaded, FileError> {
        let invalid = |reason: &str| FileError::new(&self.certificate, reason);
        let key = contents.server_key(&self.certificate, &self.key)?;
        let validity = key.cert.first().and_then(|leaf| pem_files::validity(leaf));
        let validity = validity.ok_or_else(|| invalid("no validity period"))?;
        let now = SystemTime::now();
        if now > *validity.end() {
            return Err(invalid("the certificate has expired"));
        }
        if now < *validity.start() {
            return Err(invalid("the certificate is not valid yet"));
        }
        let revoked = self.revocation_list.as_deref();
        let revoked = revoked.map(|file| contents.revocation_list(file));
        let revoked = Arc::new(revoked.transpose()?.unwrap_or_default());
        let provider = Arc::new(ring::default_provider());
        let verifier = match &self.client_ca {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(ca) => {
                let is_required = self.client_auth == ClientAuth::Required;
                let (revoked, provider) = (Arc::clone(&revoked), Arc::clone(&provider));
                let made =
                    Verifier::new(contents.certificates(ca)?, is_required, revoked, provider);
                Arc::new(made.map_err(|reason| FileError::new(ca, reason))?)
            }
        };
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13, &TLS12])
            .map_err(|error| invalid(&error.to_string()))?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        // A resumed session would skip the check of the client's certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Loaded {
            config: Arc::new(config),
            expires: *validity.end(),
            revoked,
        })
    }
}

fn security(error: impl fmt::Display) -> KafkaError {
    KafkaError::Security(error.to_string())
}

/// The result of reading the files once.
struct Loaded {
    config: Arc<ServerConfig>,
    expires: SystemTime,
    revoked: Arc<RevocationList>,
}

struct Shared {
    files: ServerTlsBuilder,
    current: ArcSwap<Loaded>,
    /// Tells the open connections of each new list.
    revoked: watch::Sender<Arc<RevocationList>>,
    is_watched: bool,
    /// The state of the files when they were last read, or why they were refused. Its lock
    /// serializes the reloads.
    last_read: Mutex<Result<FileStamp, FileError>>,
    /// When the last warning about the expiry was logged.
    warned: Mutex<Option<Instant>>,
}

/// TLS 1.2 and 1.3 for a port that clients use, from PEM files that can be replaced while it
/// serves. Clones share the current certificates.
#[derive(Clone)]
pub struct ServerTls(Arc<Shared>);

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ServerTls").field(&self.0.files).finish()
    }
}

impl ServerTls {
    /// Starts with the paths of two files, in PEM or DER. `certificate` holds the server's
    /// certificate and any intermediate ones. `key` holds its RSA, ECDSA or Ed25519 key, unencrypted,
    /// in PKCS#8, PKCS#1 or SEC1 format. On Unix, only the key's owner and group may read it.
    pub fn builder(certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> ServerTlsBuilder {
        ServerTlsBuilder {
            certificate: certificate.into(),
            key: key.into(),
            client_auth: ClientAuth::None,
            client_ca: None,
            revocation_list: None,
            rules: PrincipalRules::default(),
        }
    }

    /// The settings for the next connection.
    pub fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.0.current.load().config)
    }

    /// When the certificate in use expires.
    pub fn expires(&self) -> Option<SystemTime> {
        Some(self.0.current.load().expires)
    }

    /// Whether clients present a certificate.
    pub fn client_auth(&self) -> ClientAuth {
        self.0.files.client_auth
    }

    pub(crate) fn requires_certificate(&self) -> bool {
        self.client_auth() == ClientAuth::Required
    }

    /// The principal of a client whose `chain` a handshake has verified. It is `User:ANONYMOUS` if
    /// the client presented no certificate.
    ///
    /// # Errors
    /// [`KafkaError::Security`] if no rule turns the certificate's subject into a name.
    pub fn principal(&self, chain: Option<&[CertificateDer<'_>]>) -> Result<Principal, KafkaError> {
        let Some(leaf) = chain.and_then(<[_]>::first) else {
            return Ok(Principal::anonymous());
        };
        let refused = |reason| KafkaError::Security(reason);
        let subject = subject::of(leaf)
            .ok_or_else(|| refused("the certificate's subject is malformed".to_owned()))?;
        match self.0.files.rules.apply(&subject) {
            Some(name) if !name.is_empty() => Ok(Principal::user(&name)),
            _ => Err(refused(format!(
                "no principal mapping rule gives a name for the subject {}",
                quoted(&subject)
            ))),
        }
    }

    /// Why a handshake refused the client's certificate, and what to do about it. `None` if it failed
    /// for another reason.
    pub fn explain_refusal(error: &rustls::Error) -> Option<String> {
        verifier::explain(error)
    }

    /// Completes when a certificate of a client's `chain` is revoked. `None` if that cannot happen.
    pub(crate) fn revocation(
        &self,
        chain: Option<&[CertificateDer<'_>]>,
    ) -> Option<BoxFuture<'static, ()>> {
        self.0.files.revocation_list.as_ref()?;
        let (chain, mut lists) = (verifier::parse_chain(chain?), self.0.revoked.subscribe());
        let is_revoked = move |list: &Arc<RevocationList>| match &chain {
            Some(chain) => verifier::is_revoked(chain, list),
            None => **list != RevocationList::default(),
        };
        // The sender outlives the connection, which holds its listener.
        Some(Box::pin(
            async move { drop(lists.wait_for(is_revoked).await) },
        ))
    }

    /// Checks that [`Self::reload_from`] would accept `contents`. This changes nothing.
    ///
    /// # Errors
    /// Those of [`ServerTlsBuilder::load`].
    pub fn check(&self, contents: &FileContents) -> Result<(), FileError> {
        self.0.files.parse(contents).map(drop)
    }

    /// Like [`Self::reload`], with these contents of the files. It does not log a failure.
    ///
    /// # Errors
    /// Those of [`ServerTlsBuilder::load`]. The old certificates then stay in use.
    pub fn reload_from(&self, contents: &FileContents) -> Result<(), FileError> {
        let Shared {
            files,
            current,
            revoked,
            ..
        } = &*self.0;
        let loaded = files.parse(contents);
        metrics::certificate_reloaded(loaded.is_ok());
        let loaded = Arc::new(loaded?);
        metrics::certificate_expires(&files.certificate, loaded.expires);
        current.store(Arc::clone(&loaded));
        revoked.send_replace(Arc::clone(&loaded.revoked));
        let certificate = files.certificate.display();
        tracing::info!(%certificate, "read the certificates for clients");
        Ok(())
    }

    /// Reads the files again, and logs the outcome. New connections use the new certificates. Open
    /// ones stay, unless their certificate is revoked. This blocks.
    ///
    /// # Errors
    /// Those of [`ServerTlsBuilder::load`]. The old certificates then stay in use.
    pub fn reload(&self) -> Result<(), KafkaError> {
        self.read(true).map_err(security)
    }

    /// Reloads the files if that `is_requested`, or if they have changed or were refused.
    fn read(&self, is_requested: bool) -> Result<(), FileError> {
        let mut last = self.0.last_read.lock().unpoisoned();
        let seen = FileStamp::of(self.0.files.paths());
        if !is_requested && last.as_ref() == Ok(&seen) {
            return Ok(());
        }
        let outcome = self.reload_from(&FileContents::read(self.0.files.paths()));
        if let Err(error) = &outcome
            && (is_requested || last.as_ref() != Err(error))
        {
            tracing::warn!(
                "the new certificates for clients are not used, the old ones stay: {error}"
            );
        }
        *last = outcome.clone().map(|()| seen);
        outcome
    }

    /// Checks the files every 10 seconds, and reloads them after a change and until refused ones
    /// load. Warns every hour from 14 days before the certificate expires. It never returns. A
    /// [`KafkaServer`](crate::KafkaServer) runs this for its listeners.
    pub async fn watch(&self) {
        loop {
            self.report_expiry();
            tokio::time::sleep(WATCH_INTERVAL).await;
            if self.0.is_watched {
                let tls = self.clone();
                // The reload logs its own outcome.
                drop(tokio::task::spawn_blocking(move || tls.read(false)).await);
            }
        }
    }

    fn report_expiry(&self) {
        let (file, expires) = (&self.0.files.certificate, self.0.current.load().expires);
        metrics::certificate_expires(file, expires);
        let left = expires.duration_since(SystemTime::now()).ok();
        let mut warned = self.0.warned.lock().unpoisoned();
        if left > Some(WARN_BEFORE) || warned.is_some_and(|at| at.elapsed() < WARN_EVERY) {
            return;
        }
        *warned = Some(Instant::now());
        let state = left.map_or("has expired", |_| "expires within 14 days");
        let certificate = file.display();
        tracing::warn!(%certificate, "the certificate for clients {state}; replace its files");
    }
}
