//! The commands on a secure cluster, as an administrator and as a restricted user.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Output, Stdio};

use rivven_harness::{Failure, free_address, wait};
use serde_json::{Value, json};

use crate::secure_cluster::{LIMIT, SecureCluster};
use crate::topics::{Running, assert_fails, run, success};

const NODES: usize = 2;
const ALICE: &str = "--user alice --password-file alice.password";
/// Ignores the administrator's settings.
const BARE: &str = "--client-config /dev/null";
const CA: &str = "--ca-file client/ca.pem";

struct Cluster {
    secure: SecureCluster,
    /// A listener without TLS, with one mechanism and with short sessions.
    brief: SocketAddr,
    /// A listener that takes client certificates and no login.
    certified: SocketAddr,
}

impl Cluster {
    async fn start() -> Self {
        let mut secure = SecureCluster::write(NODES);
        let ports = [(); NODES].map(|()| [(); 2].map(|()| free_address().unwrap()));
        for (index, [brief, certified]) in ports.iter().enumerate() {
            let listeners = json!([
                {"name": "default", "protocol": "sasl_ssl", "addr": secure.kafka(index)},
                {"name": "brief", "protocol": "sasl_plaintext", "addr": brief,
                 "sasl_mechanisms": ["SCRAM-SHA-256"], "session_lifetime_ms": 2_000},
                {"name": "certified", "protocol": "ssl", "addr": certified,
                 "client_ca_file": secure.ca()},
            ]);
            secure.spawn(index, &[("RIVVEN_LISTENERS", &listeners.to_string())]);
        }
        secure.wait_ready().await;
        let [brief, certified] = ports[0];
        Self {
            secure,
            brief,
            certified,
        }
    }

    fn feed(&self, line: &str, input: &str) -> Output {
        run(&mut self.secure.command(line), input.as_bytes())
    }

    #[track_caller]
    fn text(&self, line: &str) -> String {
        success(self.feed(line, ""))
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.text(&format!("{line} --json"))).unwrap()
    }

    #[track_caller]
    fn fails(&self, line: &str, status: i32, text: &str) {
        assert_fails(&self.feed(line, "a record\n"), status, text);
    }

    /// Waits until each node's answer has `text`, so that all have applied the changes so far.
    async fn everywhere(&self, line: &str, text: &str) {
        for index in 0..NODES {
            let line = format!("{line} --bootstrap {}", self.secure.kafka(index));
            let shown = async || {
                let output = self.feed(&line, "");
                let printed = [&output.stdout[..], &output.stderr].concat();
                let printed = String::from_utf8_lossy(&printed);
                let is_shown = printed.contains(text).then_some(());
                is_shown.ok_or_else(|| Failure::new(printed.into_owned()))
            };
            wait::until(&line, LIMIT, shown).await.unwrap();
        }
    }
}

#[tokio::test]
async fn users_acls_and_quotas_are_managed_and_obeyed_from_the_command_line() {
    let cluster = Cluster::start().await;
    cluster.everywhere("user list", "admin").await;
    each_mistake_in_a_connection_says_what_to_do(&cluster);
    users_are_created_once(&cluster).await;
    a_user_does_only_what_acls_allow(&cluster).await;
    streams_outlast_sessions_and_quotas_until_the_user_is_deleted(&cluster).await;
}

fn each_mistake_in_a_connection_says_what_to_do(cluster: &Cluster) {
    let (kafka, admin) = (cluster.secure.kafka(0), cluster.secure.admin(0));
    let (brief, certified) = (cluster.brief, cluster.certified);
    std::fs::write(cluster.secure.path("wrong"), "wrong").unwrap();
    cluster.text("certs --out other --cluster other --node other");
    for port in [
        format!("topic list --bootstrap {kafka}"),
        format!("status --watch --admin {admin}"),
    ] {
        for (flags, text) in [
            (BARE, "expects TLS"),
            (&format!("{BARE} {CA}"), "requires a login"),
            ("--ca-file other/ca.pem", "not signed by a trusted CA"),
            ("--password-file wrong", "refuses the login of admin"),
        ] {
            cluster.fails(&format!("{port} {flags}"), 1, text);
        }
    }
    let foreign = "--certificate-file other/other.pem --key-file other/other.key";
    for (address, flags, text) in [
        (brief, "", "does not use TLS"),
        (brief, BARE, "requires a login"),
        (
            brief,
            "--no-tls --mechanism scram-sha-512",
            "offers only SCRAM-SHA-256",
        ),
        (certified, "", "takes no login"),
        (
            certified,
            &format!("{BARE} {CA}"),
            "requires a client certificate",
        ),
        (
            certified,
            &format!("{BARE} {CA} {foreign}"),
            "the client certificate",
        ),
    ] {
        cluster.fails(
            &format!("group list --bootstrap {address} {flags}"),
            1,
            text,
        );
    }
    cluster.fails("topic list --user nobody", 2, "RIVVEN_PASSWORD");

    let operator = "--certificate-file client/operator.pem --key-file client/operator.key";
    cluster.text(&format!(
        "user list --bootstrap {certified} {BARE} {CA} {operator}"
    ));
    cluster.text("user list --mechanism plain --config node-2/node.yaml");
    cluster.text(&format!(
        "cluster status --config node-2/node.yaml {BARE} {operator}"
    ));
}

async fn users_are_created_once(cluster: &Cluster) {
    cluster.fails("user create alice", 2, "--new-password-file");
    cluster.text("user create alice --generate --save-to alice.password");
    let saved = cluster.secure.path("alice.password").metadata().unwrap();
    assert_eq!(saved.permissions().mode() & 0o777, 0o600);
    let bob = cluster.json("user create bob --generate");
    cluster
        .everywhere("user list", "bob    SCRAM-SHA-256,SCRAM-SHA-512")
        .await;
    cluster.fails("user create alice --generate", 2, "set-password alice");
    cluster.fails("user set-password carol --generate", 2, "no user \"carol\"");

    let as_bob = |password: &str, flags: &str| {
        let mut command = cluster
            .secure
            .command(&format!("topic list --user bob {flags}"));
        run(command.env("RIVVEN_PASSWORD", password), b"")
    };
    let old = bob["password"].as_str().unwrap();
    success(as_bob(old, ""));
    let line = "user set-password bob --scram scram-sha-256 --new-password-file -";
    success(cluster.feed(line, "new pässword\n"));
    cluster
        .everywhere("user list", "bob    SCRAM-SHA-256  ")
        .await;
    assert_fails(&as_bob(old, ""), 1, "refuses the login of bob");
    success(as_bob("new pässword", "--mechanism scram-sha-256"));

    let line = "user credentials root --out root.credentials --new-password-file alice.password";
    cluster.text(line);
    cluster.fails(line, 2, "root.credentials exists");
    cluster.text("--config node-1/node.yaml --check --access-admin-user-file root.credentials");
}

async fn a_user_does_only_what_acls_allow(cluster: &Cluster) {
    let alice = |line: &str| format!("{line} {ALICE}");
    let lacks = |line: &str, right: &str| {
        cluster.fails(
            &alice(line),
            1,
            &format!("User:alice lacks the right {right}"),
        );
    };
    cluster.text("topic create eu-orders eu-secret us-orders --partitions 2");
    cluster.fails(&alice("status"), 1, "Describe");
    lacks("topic produce eu-orders", "Describe on topic eu-orders");
    lacks("user list", "Describe on the cluster");

    cluster
        .text("acl add --principal alice --producer --consumer --topic eu- --group eu- --prefixed");
    cluster.text("acl add --principal alice --deny --operation read,write --topic eu-secret");
    cluster.text("acl add --principal alice --producer --transactional-id eu- --prefixed");
    cluster.text("acl add --principal alice --admin-read");
    cluster.everywhere("acl list --cluster", "User:alice").await;
    let listed = cluster.json("acl list --topic eu-secret --operation write --deny");
    let denial = json!({
        "principal": "User:alice", "host": "*", "permission": "Deny", "operation": "Write",
        "resource_type": "Topic", "resource_name": "eu-secret", "pattern_type": "Literal",
    });
    assert_eq!(listed, json!({"acls": [denial]}));

    let topics = cluster.text(&alice("topic list"));
    assert!(
        topics.contains("eu-orders") && !topics.contains("us-"),
        "{topics}"
    );
    success(cluster.feed(&alice("topic produce eu-orders"), "one\n"));
    assert_eq!(
        cluster.text(&alice("topic consume eu-orders --until-end")),
        "one\n"
    );
    assert_eq!(
        cluster.json(&alice("topic describe eu-orders"))["configs"],
        json!([])
    );
    cluster.text(&alice("topic create eu-new --set min.insync.replicas=1"));
    cluster.text(&alice(
        "group reset eu-billing --topic eu-orders --to-earliest --execute",
    ));
    cluster.text("group reset us-billing --topic us-orders --to-earliest --execute");
    let groups = cluster.json(&alice("group list"));
    assert_eq!(
        (&groups[0]["lag"], &groups[1]["lag"]),
        (&json!(1), &Value::Null)
    );
    assert!(cluster.json(&alice("cluster status"))["nodes"].is_array());

    lacks("topic produce eu-secret", "Write on topic eu-secret");
    lacks("topic consume eu-secret", "Read on topic eu-secret");
    lacks("topic create us-new", "Create on topic us-new");
    lacks("topic delete eu-orders --yes", "Delete on topic eu-orders");
    lacks("group describe us-billing", "Describe on group us-billing");
    lacks(
        "transaction abort us-1 --yes",
        "Describe on transactional id \"us-1\"",
    );
    cluster.fails(
        &alice("transaction describe eu-1"),
        2,
        "there is no transactional id",
    );
    lacks("group delete eu-billing", "Delete on group eu-billing");
    lacks(
        "acl add --principal alice --admin-change",
        "Alter on the cluster",
    );
    lacks(
        "user create eve --generate --save-to eve",
        "Alter on the cluster",
    );
    assert!(!cluster.secure.path("eve").exists());
    lacks(
        "quota set --default-user --fetch 1",
        "AlterConfigs on the cluster",
    );
    cluster.fails(&alice("rebalance"), 1, "Alter");
}

async fn streams_outlast_sessions_and_quotas_until_the_user_is_deleted(cluster: &Cluster) {
    cluster.text("quota set --for-user alice --produce 10KB --fetch 1MiB");
    cluster.everywhere("quota list", "1.0 MiB/s").await;
    let start = |line: &str| {
        let line = format!("{line} {ALICE} --no-tls --bootstrap {}", cluster.brief);
        let mut command = cluster.secure.command(&line);
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        Running(command.stderr(Stdio::piped()).spawn().unwrap())
    };
    let errors =
        |process: &mut Running| std::io::read_to_string(process.0.stderr.take().unwrap()).unwrap();
    let mut consumer = start("topic consume eu-new");
    let mut consumed = BufReader::new(consumer.0.stdout.take().unwrap()).lines();
    let mut producer = start("topic produce eu-new --partition 0");
    let mut input = producer.0.stdin.take().unwrap();
    // The throttle time of the first record is longer than a session.
    for record in ["x".repeat(130_000), "late".to_owned()] {
        writeln!(input, "{record}").unwrap();
        assert!(consumed.next().unwrap().unwrap() == record);
    }
    drop(input);
    assert_eq!(producer.exit_status(LIMIT).await, Some(0));
    assert!(errors(&mut producer).contains("A quota slows"));

    cluster.text("quota remove --for-user alice --produce");
    cluster
        .everywhere("quota list --json", "\"producer_byte_rate\":null")
        .await;
    let quota = json!({"entity": {"user": "alice"}, "producer_byte_rate": null, "consumer_byte_rate": 1 << 20});
    assert_eq!(cluster.json("quota list"), json!({"quotas": [quota]}));
    cluster.fails("quota remove --default-user", 2, "no such quota");

    cluster.fails("user delete alice", 2, "--yes");
    assert_eq!(
        cluster.json("user delete alice --yes")["remaining_acls"],
        10
    );
    assert_eq!(consumer.exit_status(LIMIT).await, Some(1));
    assert!(errors(&mut consumer).contains("refuses the login of alice"));

    cluster.fails("acl remove --yes", 2, "name a principal");
    cluster.fails("acl remove --principal alice", 2, "removes 8 ACLs");
    cluster.text("acl remove --principal alice --yes");
    cluster.everywhere("acl list --allow --json", "[]").await;
    assert_eq!(
        cluster.json("acl list")["acls"].as_array().unwrap().len(),
        2
    );
}
