//! SIGHUP reloads the secret and certificate files.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::SystemTime;

use rivven_harness::Failure;
use rivven_harness::process::{ClusterOptions, ProcessCluster};
use rivven_node::certs::{self, CertsOptions};
use rustix::process::{Pid, Signal, kill_process};

use super::{LIMIT, pass, values};
use crate::alerts::scrape;

const TLS_FILES: [&str; 5] = [
    "ca.pem",
    "node-1.pem",
    "node-1.key",
    "node-2.pem",
    "node-2.key",
];

/// Replaces a file, always with the same length and time. The periodic check thus sees no change,
/// and only SIGHUP can load it.
fn replace_unnoticed(path: &Path, mut content: Vec<u8>) {
    content.resize(4096, b'\n');
    let new = path.with_extension("new");
    let mut options = File::options();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&new)
        .unwrap();
    file.write_all(&content).unwrap();
    file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    std::fs::rename(new, path).unwrap();
}

fn install(from: &Path, to: &Path) {
    for name in TLS_FILES {
        replace_unnoticed(&to.join(name), std::fs::read(from.join(name)).unwrap());
    }
}

/// Sends SIGHUP to the first node, and waits until it has logged all of `texts`.
async fn hang_up(cluster: &mut ProcessCluster, texts: &[&str]) {
    let from = cluster.node(0).log().len();
    hang_up_and_read_from(cluster, from, texts).await;
}

async fn hang_up_and_read_from(cluster: &mut ProcessCluster, from: usize, texts: &[&str]) {
    let pid = i32::try_from(cluster.node(0).pid().unwrap()).unwrap();
    kill_process(Pid::from_raw(pid).unwrap(), Signal::HUP).unwrap();
    let logged = cluster.until("the node logs the reload", LIMIT, async |cluster| {
        let log = cluster.node(0).log();
        let missing = texts.iter().find(|text| !log[from..].contains(**text));
        missing.map_or(Ok(()), |text| Err(Failure::new(format!("no {text:?}"))))
    });
    logged.await.unwrap_or_else(|failure| panic!("{failure}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn sighup_loads_new_certificates_and_secrets_and_keeps_the_old_ones_if_they_are_bad() {
    let options = ClusterOptions {
        nodes: 2,
        mutual_tls: true,
        ..ClusterOptions::with_long_timeouts()
    };
    let mut cluster = ProcessCluster::prepare(options).await.unwrap();
    let (live, next) = (cluster.certificates(), cluster.dir().join("next"));
    install(&live, &live);
    cluster.spawn(0).unwrap();
    let started = cluster.until("the node has started", LIMIT, async |cluster| {
        cluster.node(0).status().await
    });
    started.await.unwrap();
    hang_up(
        &mut cluster,
        &[
            "read the new certificates expires=",
            "the secrets are unchanged",
        ],
    )
    .await;

    // Another CA.
    let new = CertsOptions {
        out: next.clone(),
        cluster: "tests".to_owned(),
        nodes: vec!["node-1".to_owned(), "node-2".to_owned()],
        days: 100,
    };
    certs::make(&new).unwrap();
    install(&next, &live);
    hang_up(&mut cluster, &["read the new certificates"]).await;

    let secret = std::fs::read(live.join("gossip.secret")).unwrap();
    std::fs::write(live.join("gossip.secret"), "short").unwrap();
    replace_unnoticed(&live.join("node-1.pem"), b"no certificate".to_vec());
    let refusals = [
        "the new certificates are not used",
        "node-1.pem",
        "the new secrets are not used",
        "has 5",
    ];
    hang_up(&mut cluster, &refusals).await;
    std::fs::write(live.join("gossip.secret"), secret).unwrap();

    // The second node trusts only the new CA, so the cluster forms only if the first node has
    // loaded its new certificate and kept it.
    cluster.spawn(1).unwrap();
    let formed = cluster.until("the cluster has formed", LIMIT, async |cluster| {
        let controller = cluster.node(1).status().await?.controller;
        controller.ok_or_else(|| Failure::new("no controller"))
    });
    let formed = formed.await;
    pass(&cluster, formed);
    let text = scrape(&cluster).await.remove(0).text.unwrap();
    assert!(values(&text, "rivven_tls_reloads_total{outcome=\"ok\"}").eq([2.0]));
    assert!(values(&text, "rivven_tls_reloads_total{outcome=\"failed\"}").eq([1.0]));

    std::fs::rename(next.join("gossip.secret"), live.join("gossip.secret")).unwrap();
    // Read the whole log, because the periodic check may be faster than the signal.
    hang_up_and_read_from(&mut cluster, 0, &["replaced the secrets"]).await;
}
