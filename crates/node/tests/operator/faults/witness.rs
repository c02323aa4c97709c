//! Looks at a cluster in the three ways that an operator has.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use rivven_harness::process::ProcessCluster;
use rivven_harness::{Failure, wait};
use serde_json::Value;

use super::LIMIT;
use crate::alerts;
use crate::page::Browser;

/// The pause between two runs of a program.
const PAUSE: Duration = Duration::from_millis(300);

/// Runs `rivven-node`. Returns its exit status and all its output.
pub(super) async fn node_command(arguments: &[&str]) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rivven-node"));
    command.args(arguments);
    let output = tokio::task::spawn_blocking(move || command.output()).await;
    let output = output.unwrap().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

pub(super) async fn status(admins: &[SocketAddr], flags: &[&str]) -> (i32, String) {
    let admins: Vec<_> = admins.iter().map(ToString::to_string).collect();
    node_command(&[&["status", "--admin", &admins.join(",")], flags].concat()).await
}

async fn until<T>(
    cluster: &ProcessCluster,
    what: &str,
    mut probe: impl AsyncFnMut() -> Result<T, String>,
) -> T {
    let found = wait::until(what, LIMIT, async || {
        let outcome = probe().await;
        if outcome.is_err() {
            wait::pause(PAUSE).await;
        }
        outcome.map_err(Failure::new)
    });
    let found = found.await;
    found.unwrap_or_else(|failure| panic!("{}", cluster.explain(failure)))
}

pub(super) struct Witness {
    browser: Option<Browser>,
}

impl Witness {
    pub(super) fn new() -> Self {
        let browser = Browser::start();
        Self { browser }
    }

    pub(super) async fn is_healthy(&self, cluster: &ProcessCluster, node: usize) {
        until(cluster, "status says healthy", async || {
            let (code, text) = status(&[cluster.node(node).ports.admin], &[]).await;
            let is_healthy = code == 0 && text.starts_with("HEALTHY");
            is_healthy.then(|| println!("{text}")).ok_or(text)
        })
        .await;
    }

    /// Waits until `status` on `node` fails and prints all of `expected`.
    pub(super) async fn status_says(
        &self,
        cluster: &ProcessCluster,
        node: usize,
        expected: &[&str],
    ) {
        until(cluster, &format!("status says {expected:?}"), async || {
            let (code, text) = status(&[cluster.node(node).ports.admin], &[]).await;
            let says = code == 1 && expected.iter().all(|part| text.contains(part));
            says.then(|| println!("{text}")).ok_or(text)
        })
        .await;
    }

    /// Waits until `status` and the page of `node`, and the alerts, blame `subject` for `cause`.
    pub(super) async fn names(
        &self,
        cluster: &ProcessCluster,
        node: usize,
        cause: &str,
        subject: &str,
    ) {
        let admin = cluster.node(node).ports.admin;
        let what = format!("{cause} of {subject}");
        let message = until(cluster, &format!("status finds {what}"), async || {
            let (_, text) = status(&[admin], &["--json"]).await;
            let overview: Value = text.parse().map_err(|_| text.clone())?;
            let roots = overview["findings"].as_array().into_iter().flatten();
            let mut all = roots.flat_map(|root| {
                let consequences = root["consequences"].as_array().unwrap();
                consequences.iter().chain([root])
            });
            let found = all.find(|f| f["cause"] == cause && f["subjects"][0] == subject);
            Ok(found.ok_or(text)?["message"].as_str().unwrap().to_owned())
        })
        .await;
        // The message as far as it names the subject. Numbers after that may change.
        let start = &message[..message.find(subject).unwrap() + subject.len()];
        self.status_says(cluster, node, &[cause, start]).await;
        if let Some(browser) = &self.browser {
            browser.page_with(admin, &[cause, start]);
        }
        // Scrape only this node: a paused one would hold up the test.
        until(cluster, &format!("an alert finds {what}"), async || {
            let scrape = alerts::Scrape::of(&cluster.node(node).name, admin).await;
            let Some(alerts) = alerts::firing(&[scrape]) else {
                return Ok(());
            };
            let names = |a: &alerts::Alert| a.cause() == cause && a.text.contains(subject);
            let is_named = alerts.iter().any(names);
            is_named.then_some(()).ok_or_else(|| format!("{alerts:?}"))
        })
        .await;
    }
}
