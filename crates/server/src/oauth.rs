//! Verifies the JWTs of an identity provider, for the Kafka listeners and the admin port (KIP-768).
//!
//! One task reads the provider's keys. A login waits for it only if no known key has signed its token.

mod blame;
mod keys;
mod rules;
mod signatures;
pub(crate) mod source;
#[cfg(test)]
pub(crate) mod tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::{JobError, Jobs};
use rivven_core_types::BoxFuture;
use rivven_kafka::{TokenError, TokenVerifier, VerifiedToken};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use zeroize::Zeroizing;

use self::blame::Blame;
pub(crate) use self::keys::Keys;
pub(crate) use self::rules::Rules;
use self::rules::Stage;
use self::source::Cache;
pub(crate) use self::source::{Source, read_file};

const LOG: &str = "rivven_node::oauth";
pub(crate) const JOB: &str = "reading the identity provider's keys";
/// The least time between two reads, however many tokens no known key has signed.
const MIN_PAUSE: Duration = Duration::from_secs(2);
/// The time after which a failed read is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a login waits for new keys.
const LOGIN_WAIT: Duration = Duration::from_secs(4);

/// The verifier of one provider's tokens. Clones share their keys.
#[derive(Debug, Clone)]
pub(crate) struct Tokens(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    rules: Rules,
    source: Source,
    interval: Duration,
    known: watch::Sender<Known>,
    /// Asks for a read ahead of time.
    wanted: Notify,
    blame: Blame,
}

#[derive(Debug, Clone, Default)]
struct Known {
    keys: Arc<Keys>,
    /// When the latest completed read began.
    read_at: Option<Instant>,
    has_failed: bool,
}

impl Tokens {
    /// It has no keys until [`Self::keep_current`] runs.
    pub(crate) fn new(rules: Rules, source: Source, interval: Duration) -> Self {
        signatures::install();
        Self(Arc::new(Shared {
            rules,
            source,
            interval,
            known: watch::Sender::default(),
            wanted: Notify::new(),
            blame: Blame::new(crate::incidents::INCIDENTS.clone()),
        }))
    }

    /// Reads the keys until aborted. Those of a URL are also saved in `data_dir`, so that a node can
    /// restart while the provider is down. `count` learns whether each read has succeeded, and how
    /// many keys are known after it.
    pub(crate) async fn keep_current(self, data_dir: PathBuf, count: fn(bool, usize), jobs: Jobs) {
        let Shared {
            source,
            known,
            wanted,
            interval,
            ..
        } = &*self.0;
        let mut cache = Cache::new(source, &data_dir);
        if let Some(keys) = cache.load().await {
            known.send_modify(|known| known.keys = Arc::new(keys));
        }
        loop {
            let began = Instant::now();
            let late = |_| Err(format!("no response within {READ_TIMEOUT:?}"));
            let text = timeout(READ_TIMEOUT, source.read())
                .await
                .unwrap_or_else(late);
            let keys = text
                .as_ref()
                .map_err(String::clone)
                .and_then(|text| Keys::parse(text));
            let valid = text.ok().filter(|_| keys.is_ok());
            let unusable =
                |error| format!("{source}: {error}; only tokens with a known key are accepted");
            jobs.report(JOB, keys.as_ref().err().map(unusable).map(JobError::Input));
            self.publish(began, keys);
            count(valid.is_some(), known.borrow().keys.len());
            let pause = match valid {
                Some(text) => {
                    cache.save(&text).await;
                    *interval
                }
                None => RETRY_PAUSE.min(*interval),
            };
            sleep(MIN_PAUSE).await;
            let _wanted_or_due = timeout(pause.saturating_sub(MIN_PAUSE), wanted.notified()).await;
        }
    }

    /// After a failure, the previous keys stay.
    fn publish(&self, began: Instant, read: Result<Keys, String>) {
        let (source, before) = (&self.0.source, self.0.known.borrow().clone());
        let has_failed = read.is_err();
        match &read {
            Err(error) if !before.has_failed => tracing::warn!(
                target: LOG, %source, %error, known_keys = before.keys.len(),
                "only tokens with a known key are accepted"
            ),
            Ok(keys) if before.has_failed || !keys.has_ids_of(&before.keys) => tracing::info!(
                target: LOG, %source, keys = keys.len(),
                "read the identity provider's keys"
            ),
            _ => {}
        }
        let keys = read.map_or(before.keys, Arc::new);
        self.0.known.send_replace(Known {
            keys,
            read_at: Some(began),
            has_failed,
        });
    }

    pub(crate) async fn check(&self, token: &str) -> Result<VerifiedToken, TokenError> {
        let Shared { rules, blame, .. } = &*self.0;
        let (asked, mut known) = (Instant::now(), self.0.known.subscribe());
        loop {
            let now = known.borrow_and_update().clone();
            let refusal @ (stage, reason) = match rules.check(token, &now.keys) {
                Ok(verified) => {
                    blame.accepted();
                    return Ok(verified);
                }
                Err(refusal) => refusal,
            };
            // Only a read that began after the token was made can tell that its key is unknown.
            let is_read = now.read_at >= Some(asked);
            if matches!(stage, Stage::Key | Stage::Signature) && !is_read {
                self.0.wanted.notify_one();
                if timeout_at(asked + LOGIN_WAIT, known.changed())
                    .await
                    .is_ok()
                {
                    continue;
                }
            }
            if stage == Stage::Key && (now.has_failed || !is_read) {
                return Err(TokenError::Unavailable);
            }
            blame.refused(rules, token, refusal);
            return Err(TokenError::Invalid(reason));
        }
    }
}

impl TokenVerifier for Tokens {
    fn verify(&self, token: &str) -> BoxFuture<'static, Result<VerifiedToken, TokenError>> {
        let (this, token) = (self.clone(), Zeroizing::new(token.to_owned()));
        Box::pin(async move { this.check(&token).await })
    }
}
