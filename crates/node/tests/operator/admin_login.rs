//! The admin port of a secure cluster, as curl, the commands and a browser see it.

use std::process::Command;

use rivven_harness::{Failure, wait};
use serde_json::json;

use crate::page::Browser;
use crate::secure_cluster::{LIMIT, SecureCluster};
use crate::tools::has_tool;

const OPERATOR: &str = "--cert client/operator.pem --key client/operator.key";
const CHANGE: &str = "-X POST -H Rivven-Admin:1";
const STOP_MOVES: &str = "/placement/rebalance?active=false";

/// The body and then the status code from the first node.
fn curl(cluster: &SecureCluster, options: &str, path: &str) -> String {
    let mut command = Command::new("curl");
    command.args("-q -sS --noproxy * -m 60 -w %{http_code} --cacert".split(' '));
    command.arg(cluster.ca()).args(options.split_whitespace());
    command.arg(format!("https://{}{path}", cluster.admin(0)));
    let output = command.current_dir(cluster.path("")).output().unwrap();
    String::from_utf8([output.stderr, output.stdout].concat()).unwrap()
}

/// Waits until the response ends with `end`. The first node may lag behind a change.
async fn responds(cluster: &SecureCluster, options: &str, path: &str, end: &str) {
    let ask = async || match curl(cluster, options, path) {
        response if response.ends_with(end) => Ok(()),
        response => Err(Failure::new(response)),
    };
    wait::until(end, LIMIT, ask).await.unwrap();
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn the_admin_port_takes_the_clusters_users_and_a_certificate_outlasts_the_quorum() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = SecureCluster::write(2);
    (0..2).for_each(|index| cluster.spawn(index, &[]));
    cluster.wait_ready().await;
    let admin = format!("-u admin:{}", cluster.password());
    let password = "a-password-for-the-viewer";
    let viewer = format!("-u viewer:{password}");
    assert_eq!(curl(&cluster, "", "/livez"), "ok\n200");
    assert!(curl(&cluster, "", "/metrics").ends_with("401"));

    std::fs::write(cluster.path("viewer.password"), password).unwrap();
    cluster.run("user create viewer --new-password-file viewer.password");
    responds(&cluster, &viewer, "/metrics", "403").await;
    cluster.run("acl add --principal viewer --admin-read");
    responds(&cluster, &viewer, "/metrics", "200").await;
    assert!(curl(&cluster, &format!("{viewer} {CHANGE}"), STOP_MOVES).ends_with("403"));
    responds(&cluster, &format!("{admin} {CHANGE}"), STOP_MOVES, "200").await;

    let browser = Browser::start();
    if let Some(browser) = &browser {
        let ignore = json!({"ignore": true});
        browser.devtools("Security.setIgnoreCertificateErrors", &ignore);
        browser.open(&format!("https://viewer:{password}@{}/", cluster.admin(0)));
        browser.wait_for_text(&["viewer (read only)", "Seen from node-1", "node-2"]);
    }
    cluster.run("user delete viewer --yes");
    responds(&cluster, &viewer, "/metrics", "401").await;
    if let Some(browser) = browser {
        let text = browser.wait_for_text(&["Not logged in", "Reload the page"]);
        assert!(!text.contains("node-2"), "{text}");
    }

    let audited = async || {
        let log = cluster.log(0) + &cluster.read("node-1/audit.log");
        let has = |parts: &[&str]| log.lines().any(|l| parts.iter().all(|p| l.contains(p)));
        // The second string is the start of the viewer's Authorization header.
        for secret in [password, "dmlld2VyOmEtcGFzc3dvcmQt", &cluster.password()] {
            assert!(!log.contains(secret), "{log}");
        }
        let is_complete = has(&["login_failed", "User:viewer", "Basic"])
            && has(&["denied", "User:viewer", "POST /placement/rebalance"])
            && has(&["User:admin", "rebalance", "active=false", "succeeded"]);
        is_complete.then_some(()).ok_or_else(|| Failure::new(log))
    };
    wait::until("the audit events", LIMIT, audited)
        .await
        .unwrap();

    (0..2).for_each(|index| cluster.kill(index));
    cluster.spawn(0, &[]);
    responds(&cluster, &admin, "/status", "503").await;
    let status = curl(&cluster, OPERATOR, "/status");
    assert!(
        status.contains("\"unhealthy\"") && status.ends_with("200"),
        "{status}"
    );
}
