//! Reloads secret files while the node runs. Like certificate files, they are polled.

use std::time::Duration;

use rivven_transport::Security;

use crate::config::ClusterMode;
use crate::node::ClusterCoordinator;
use crate::settings::{SecretFiles, Secrets};

/// How often the files are read. They are small, and a change takes two intervals to take effect.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

impl SecretFiles {
    /// Polls the files and applies changed secrets. If the new contents are invalid, the old
    /// secrets stay in use. Runs until aborted.
    pub async fn reload(mut self, security: Security, coordinator: ClusterCoordinator) {
        let mut seen = self.held.clone();
        let mut last_error = String::new();
        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            match poll(&mut self, &mut seen, &security, &coordinator).await {
                Ok(false) => last_error.clear(),
                Ok(true) => {
                    last_error.clear();
                    count("ok");
                    tracing::info!(file = %self.primary.display(), "replaced the secrets");
                }
                // Log a persistent error only once.
                Err(reason) if reason == last_error => {}
                Err(reason) => {
                    count("failed");
                    tracing::warn!(%reason, "the new secrets are not used; the old ones stay");
                    last_error = reason;
                }
            }
        }
    }
}

fn count(outcome: &'static str) {
    metrics::counter!("rivven_secret_reloads_total", "outcome" => outcome).increment(1);
}

/// Applies the contents of the files if they have changed. Returns whether it did.
async fn poll(
    files: &mut SecretFiles,
    seen: &mut Secrets,
    security: &Security,
    coordinator: &ClusterCoordinator,
) -> Result<bool, String> {
    let read = files.clone();
    let found = tokio::task::spawn_blocking(move || read.read()).await;
    let found = found.map_err(|e| e.to_string())??;
    // Require two equal reads, so that a half-written file is not applied, nor a rotation that has
    // changed only one of the current and the previous secret file so far.
    let settled = found == *seen;
    seen.clone_from(&found);
    if !settled || found == files.held {
        return Ok(false);
    }
    let transport = found.transport().map_err(|e| e.to_string())?;
    let swim = found.swim().map_err(|e| e.to_string())?;
    match coordinator.membership() {
        // Update SWIM first, because only that update can fail.
        Some(membership) => {
            let replaced = membership.replace_secrets(swim).await;
            replaced.map_err(|e| e.to_string())?;
        }
        None if coordinator.config().mode == ClusterMode::Standalone => {}
        // A joining node needs the new secret in its transport now. SWIM starts with the old secret
        // and gets the new one at a later poll.
        None => {
            if let Security::SharedSecret(secret) = security {
                secret.replace(&transport);
            }
            return Ok(false);
        }
    }
    if let Security::SharedSecret(secret) = security {
        secret.replace(&transport);
    }
    files.held = found;
    Ok(true)
}
