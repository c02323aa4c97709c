//! Polls the secret and certificate files. On SIGHUP it reads them at once, and reopens the audit file.

use std::sync::{Arc, Mutex};

use rivven_cluster::transport::Security;
use rivven_coordinator::settings::SecretFiles;
use rivven_coordinator::{ClusterCoordinator, JobError, Jobs};
use rivven_core_types::Unpoisoned as _;
use tokio::signal::unix::Signal;
use tokio::sync::Notify;

use super::certificates::{Certificates, POLL_INTERVAL};
use crate::telemetry::AuditLog;

const LOG: &str = "rivven_node::node::reload";
const CERTIFICATES: &str = "the reload of the certificates";

/// Runs until aborted.
pub(super) async fn run(
    mut hangup: Signal,
    secrets: Option<SecretFiles>,
    security: Security,
    (certificates, audit): (Certificates, AuditLog),
    coordinator: ClusterCoordinator,
) {
    let has_files = secrets.is_some() || !certificates.is_empty() || audit.has_file();
    let [for_secrets, for_certificates] = [(); 2].map(|()| Arc::new(Notify::new()));
    let jobs = Jobs::of(&coordinator);
    let state = (
        secrets,
        security,
        coordinator.clone(),
        Arc::clone(&for_secrets),
    );
    let reload_secrets = jobs.clone().run("the reload of the secrets", move || {
        let (secrets, security, node, request) = state.clone();
        async move {
            if let Some(files) = secrets {
                files.reload_on_request(security, node, &request).await;
            }
        }
    });
    let certificates = Arc::new(Mutex::new(certificates));
    let request = Arc::clone(&for_certificates);
    let start = move || {
        watch(
            Arc::clone(&certificates),
            coordinator.clone(),
            Arc::clone(&request),
        )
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
    tokio::join!(reload_secrets, jobs.run(CERTIFICATES, start), on_signal);
}

async fn watch(all: Arc<Mutex<Certificates>>, node: ClusterCoordinator, request: Arc<Notify>) {
    while !all.lock().unpoisoned().is_empty() {
        let is_requested = tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => false,
            () = request.notified() => true,
        };
        let all = Arc::clone(&all);
        let node = node.clone();
        let poll = move || {
            let mut all = all.lock().unpoisoned();
            all.poll(is_requested, &|| {
                node.reload_certificates().map_err(|e| e.to_string())
            });
            let refusals = Vec::from_iter(all.refusals());
            let text = || format!("{}; the old certificates stay", refusals.join("; "));
            let error = (!refusals.is_empty()).then(text).map(JobError::Input);
            Jobs::of(&node).report(CERTIFICATES, error);
        };
        crate::blocking::run(poll).await;
    }
}
