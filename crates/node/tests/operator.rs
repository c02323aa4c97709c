//! Runs the real binary as an operator would.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "helpers of tests"
)]

#[path = "operator/admin_http.rs"]
mod admin_http;
#[path = "operator/admin_login.rs"]
mod admin_login;
#[path = "operator/alerts.rs"]
mod alerts;
#[path = "operator/backup.rs"]
mod backup;
#[path = "operator/bucket.rs"]
mod bucket;
#[path = "operator/bundle.rs"]
mod bundle;
#[path = "operator/certificates.rs"]
mod certificates;
#[path = "operator/checksums.rs"]
mod checksums;
#[path = "operator/commands.rs"]
mod commands;
#[path = "operator/configuration.rs"]
mod configuration;
#[path = "operator/deployment.rs"]
mod deployment;
#[path = "operator/dev.rs"]
mod dev;
#[path = "operator/explain.rs"]
mod explain;
#[path = "operator/faults.rs"]
mod faults;
#[path = "operator/mirror.rs"]
mod mirror;
#[path = "operator/mirror_gaps.rs"]
mod mirror_gaps;
#[path = "operator/page.rs"]
mod page;
#[path = "operator/queue_copies.rs"]
mod queue_copies;
#[path = "operator/queues.rs"]
mod queues;
#[path = "operator/reference.rs"]
mod reference;
#[path = "operator/released_paths.rs"]
mod released_paths;
#[path = "operator/salvage.rs"]
mod salvage;
#[path = "operator/secure_cluster.rs"]
mod secure_cluster;
#[path = "operator/secure_probe.rs"]
mod secure_probe;
#[path = "operator/secure_restart.rs"]
mod secure_restart;
#[path = "operator/secure_setup.rs"]
mod secure_setup;
#[path = "operator/secure_upgrade.rs"]
mod secure_upgrade;
#[path = "operator/telemetry.rs"]
mod telemetry;
#[path = "operator/testing.rs"]
mod testing;
#[path = "operator/tools.rs"]
mod tools;
#[path = "operator/topics.rs"]
mod topics;
#[path = "operator/transactions.rs"]
mod transactions;
#[path = "operator/users.rs"]
mod users;
