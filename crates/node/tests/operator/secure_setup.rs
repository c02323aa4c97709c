//! A cluster of `rivven-node setup`: its clients, its audit log, its certificates and its secrets.

use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Output, Stdio};

use rivven_harness::{Failure, wait};
use serde_json::Value;

use super::secure_cluster::{LIMIT, SecureCluster};
use super::tools::has_tool;

const WRONG_PASSWORD: &str = "not-the-password-of-admin";

fn kcat(cluster: &SecureCluster, line: &str, input: &str) -> Output {
    let mut command = Command::new("kcat");
    command.current_dir(cluster.path("")).args(line.split(' '));
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = piped.stderr(Stdio::piped()).spawn().unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .unwrap();
    child.wait_with_output().unwrap()
}

async fn until_file_has(cluster: &SecureCluster, name: &str, text: &str) {
    let has_text = async || match cluster.read(name) {
        found if found.contains(text) => Ok(()),
        _ => Err(Failure::new(format!("{name} lacks {text}"))),
    };
    wait::until("the line is written", LIMIT, has_text)
        .await
        .unwrap();
}

/// Waits until the cluster has notices of exactly these causes, and no finding but its ACL modes.
async fn until_notices(cluster: &SecureCluster, causes: &[&str]) {
    let has_them = async || {
        let output = cluster
            .command("status --json --ignore settings_differ")
            .output()?;
        let overview: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let notices = overview["notices"].as_array().into_iter().flatten();
        let is_done = output.status.success() && notices.map(|n| &n["cause"]).eq(causes);
        is_done
            .then_some(())
            .ok_or_else(|| Failure::new(format!("{output:?}")))
    };
    wait::until("status shows the notices", LIMIT, has_them)
        .await
        .unwrap();
}

fn fail_to_log_in(cluster: &SecureCluster, index: usize) {
    std::fs::write(cluster.path("wrong"), WRONG_PASSWORD).unwrap();
    let line = format!(
        "topic list --password-file wrong --bootstrap {}",
        cluster.kafka(index)
    );
    assert!(!cluster.command(&line).output().unwrap().status.success());
}

/// Parts of the secrets, in the spellings in which a program might print them.
fn secrets(cluster: &SecureCluster) -> Vec<String> {
    let credentials: Value =
        serde_json::from_str(&cluster.read("node-1/admin.credentials")).unwrap();
    let credentials = credentials["credentials"].as_array().unwrap().iter();
    let keys = credentials
        .flat_map(|c| ["stored_key", "server_key"].map(|key| c[key].as_str().unwrap().to_owned()));
    let key_file = cluster.read("node-1/node-1.key");
    let encoded: Vec<_> = keys
        .chain(key_file.lines().nth(2).map(str::to_owned))
        .collect();
    let decoded = encoded
        .iter()
        .map(|text| base64::Engine::decode(&base64::prelude::BASE64_STANDARD, text).unwrap());
    let texts = [
        cluster.password(),
        WRONG_PASSWORD.to_owned(),
        cluster.read("ca/gossip.secret"),
    ];
    let raw = decoded.chain(texts.iter().map(|text| text.as_bytes().to_vec()));
    let printed = raw.flat_map(|bytes| {
        let start = &bytes[..12];
        let list = format!("{start:?}");
        [
            list.trim_end_matches(']').to_owned(),
            start.iter().map(|b| format!("{b:02x}")).collect(),
            start.escape_ascii().to_string(),
        ]
    });
    printed
        .chain(encoded.iter().map(|text| text[..16].to_owned()))
        .collect()
}

#[tokio::test]
async fn the_written_cluster_serves_only_its_clients_and_prints_no_secret() {
    let mut cluster = SecureCluster::write(3);
    let again = cluster.command("setup --out .").output().unwrap();
    assert_eq!(again.status.code(), Some(2));
    let renew = "certs --out ca --cluster rivven --days 3 --node node-1=127.0.0.1";
    cluster.run(renew);
    let soon = [
        ("RIVVEN_TLS_CERTIFICATE_FILE", "ca/node-1.pem"),
        ("RIVVEN_TLS_KEY_FILE", "ca/node-1.key"),
    ];
    cluster.spawn(0, &[soon[0], soon[1], ("RUST_LOG", "debug,openraft=info")]);
    cluster.spawn(
        1,
        &[
            ("RUST_LOG", "off"),
            ("RIVVEN_ACCESS_ACLS", "audit"),
            ("RIVVEN_ADMIN_LOGIN", "true"),
        ],
    );
    cluster.spawn(2, &[("RIVVEN_AUDIT_FILE", "audit.log")]);
    cluster.wait_ready().await;
    let notices = [
        "acl_mismatch",
        "client_certificate_expiring",
        "settings_differ",
    ];
    until_notices(&cluster, &notices).await;
    let wait = "status --wait --ignore settings_differ --node";
    cluster.run(&format!("{wait} node-3"));
    let mut absent = cluster.command(&format!("{wait} node-4 --timeout 1s"));
    assert_eq!(absent.output().unwrap().status.code(), Some(1));
    cluster.run("topic create greetings --partitions 1");

    if has_tool("kcat") {
        let produced = kcat(&cluster, "-F client/kcat.conf -P -t greetings", "hello\n");
        assert!(produced.status.success(), "{produced:?}");
        let consumed = kcat(&cluster, "-F client/kcat.conf -C -t greetings -c 1", "");
        assert_eq!(consumed.stdout, b"hello\n", "{consumed:?}");
        let plain = kcat(&cluster, &format!("-b {} -L -m 1", cluster.kafka(0)), "");
        assert!(!plain.status.success(), "{plain:?}");
    }

    (0..3).for_each(|index| fail_to_log_in(&cluster, index));
    until_file_has(&cluster, "node-2/node.log", "login_failed").await;
    until_file_has(&cluster, "audit.log", r#""event":"login_failed""#).await;
    assert!(!cluster.log(2).contains("login_failed"));
    std::fs::rename(cluster.path("audit.log"), cluster.path("audit.old")).unwrap();
    cluster.hang_up(2);
    until_file_has(&cluster, "node-3/node.log", "reopened the audit file").await;
    let mode = std::fs::metadata(cluster.path("audit.log"))
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);

    for name in ["node-1.pem", "node-1.key"] {
        std::fs::copy(
            cluster.path(&format!("node-1/{name}")),
            cluster.path(&format!("ca/{name}")),
        )
        .unwrap();
    }
    cluster.hang_up(0);
    until_notices(&cluster, &["acl_mismatch", "settings_differ"]).await;

    let mut printed = vec![
        cluster.run("config --config node-1/node.yaml"),
        cluster.run("status --json --ignore settings_differ"),
    ];
    if has_tool("curl") {
        let login = format!("user = admin:{}", cluster.password());
        std::fs::write(cluster.path("curl.conf"), login).unwrap();
        let mut curl = Command::new("curl");
        curl.env_clear()
            .current_dir(cluster.path(""))
            .args(["-f", "-K", "curl.conf", "--cacert"])
            .arg(cluster.ca());
        let pages =
            ["status", "metrics"].map(|path| format!("https://{}/{path}", cluster.admin(0)));
        let pages = String::from_utf8(curl.args(pages).output().unwrap().stdout).unwrap();
        let notice = r#"rivven_health_notice{cause="acl_mismatch","#;
        assert!(
            pages.contains("node-1") && pages.contains(notice),
            "{pages}"
        );
        printed.push(pages);
    }

    cluster.kill(1);
    let remove = async || match cluster.command("cluster remove-node node-2").output()? {
        output if output.status.success() => Ok(()),
        output => Err(Failure::new(format!("{output:?}"))),
    };
    wait::until("the node is removed", LIMIT, remove)
        .await
        .unwrap();
    until_file_has(&cluster, "audit.log", r#""operation":"remove_member""#).await;

    assert!(cluster.log(0).contains("DEBUG"));
    printed.extend([
        cluster.log(0),
        cluster.read("audit.old"),
        cluster.read("audit.log"),
    ]);
    for secret in secrets(&cluster) {
        let leak = printed
            .iter()
            .flat_map(|text| text.lines())
            .find(|line| line.contains(&secret));
        assert_eq!(leak, None);
    }
}
