//! Polls the secret and certificate files. On SIGHUP it reads them at once, and reopens the audit file.

use rivven_cluster::coordinator::ClusterCoordinator;
use rivven_cluster::transport::Security;
use rivven_coordinator::settings::SecretFiles;
use tokio::signal::unix::Signal;
use tokio::sync::Notify;

use super::certificates::{Certificates, POLL_INTERVAL};
use crate::telemetry::AuditLog;

const LOG: &str = "rivven_node::node::reload";

/// Runs until aborted.
pub(super) async fn run(
    mut hangup: Signal,
    secrets: Option<SecretFiles>,
    security: Security,
    (certificates, audit): (Certificates, AuditLog),
    coordinator: ClusterCoordinator,
) {
    let has_files = secrets.is_some() || !certificates.is_empty() || audit.has_file();
    let [for_secrets, for_certificates] = [Notify::new(), Notify::new()];
    let reload_secrets = async {
        if let Some(files) = secrets {
            let coordinator = coordinator.clone();
            files
                .reload_on_request(security, coordinator, &for_secrets)
                .await;
        }
    };
    let on_signal = async {
        while hangup.recv().await.is_some() {
            tracing::info!(target: LOG, "SIGHUP: reloading the secret and certificate files");
            for_secrets.notify_one();
            for_certificates.notify_one();
            audit.reopen();
            if !has_files {
                tracing::info!(target: LOG, "nothing to reload: the configuration names no such file");
            }
        }
    };
    let reload_certificates = watch(certificates, &coordinator, &for_certificates);
    tokio::join!(reload_secrets, reload_certificates, on_signal);
}

async fn watch(mut certificates: Certificates, coordinator: &ClusterCoordinator, request: &Notify) {
    while !certificates.is_empty() {
        let is_requested = tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => false,
            () = request.notified() => true,
        };
        let node = coordinator.clone();
        let polled = tokio::task::spawn_blocking(move || {
            let reload_peers = || node.reload_certificates().map_err(|e| e.to_string());
            certificates.poll(is_requested, &reload_peers);
            certificates
        });
        certificates = match polled.await {
            Ok(certificates) => certificates,
            Err(error) => {
                return tracing::error!(target: LOG, %error, "certificates are no longer reloaded");
            }
        };
    }
}
