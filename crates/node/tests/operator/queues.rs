//! A share group through the Kafka port, the commands and the admin port.

use rivven_harness::kafka::{KafkaClient, ShareMember};
use rivven_harness::process::ProcessCluster;
use rivven_harness::{Failure, wait};
use serde_json::{Value, json};

use crate::admin_http::standalone_with;
use crate::topics::{LIMIT, NODE, assert_fails, run, success};
use crate::transactions::{command, create_topic, served};

pub(crate) async fn join(client: &KafkaClient, id: &str) -> (ShareMember, String) {
    join_partition(client, id, 0).await
}

/// Joins, and returns the first delivery as values with their counts.
pub(crate) async fn join_partition(
    client: &KafkaClient,
    id: &str,
    partition: u32,
) -> (ShareMember, String) {
    let attempt = async || {
        let mut member = ShareMember::join(client, ("workers", id), ("orders", partition))
            .await
            .ok()?;
        let held = member.fetch().await.ok().filter(|held| !held.is_empty())?;
        Some((
            member,
            held.iter()
                .map(|(r, count)| format!("{}{count}", r.value))
                .collect::<Vec<_>>()
                .join(" "),
        ))
    };
    wait::until("a delivery", LIMIT, async || {
        attempt().await.ok_or_else(|| Failure::new("none"))
    })
    .await
    .unwrap()
}

fn produce(cluster: &ProcessCluster, lines: &[u8]) {
    let produce = format!("topic produce orders -b {}", cluster.bootstrap()[0]);
    success(run(
        std::process::Command::new(NODE).args(produce.split(' ')),
        lines,
    ));
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn a_share_group_survives_a_crash_and_is_shown_reset_and_deleted() {
    let mut cluster = standalone_with("").await;
    let client = KafkaClient::new(cluster.bootstrap());
    create_topic(&cluster).await;
    produce(&cluster, b"a\nb\nc\nd\n");
    let start_at = |value| {
        command(
            &cluster,
            &format!("group config workers --set share.auto.offset.reset={value}"),
        )
    };
    assert_fails(&start_at("first"), 2, "by_duration");
    success(start_at("earliest"));
    let (mut member, held) = join(&client, "one").await;
    assert_eq!(held, "a1 b1 c1 d1");
    // Release, accept and reject.
    member.acknowledge(&[(0, 2), (1, 1), (2, 3)]).await.unwrap();
    cluster.kill(0).unwrap();
    cluster.spawn(0).unwrap();
    assert_eq!(join(&client, "one").await.1, "a2 d1");
    assert_eq!(
        join(&client, "two").await.1,
        "a3 d2",
        "a closed connection releases its records"
    );

    let text = |line: &str| success(command(&cluster, line));
    for line in ["group list --json", "group describe workers --json"] {
        let shown = &serde_json::from_str::<Value>(&text(line)).unwrap()[0];
        assert_eq!(
            json!([shown["type"], shown["state"], shown["lag"]]),
            json!(["share", "Stable", 2])
        );
    }
    let row = r#""state":"Stable","members":2,"partitions":1,"lag":2,"is_lag_growing":false,"is_share_group":true"#;
    served(cluster.node(0).ports.admin, "/api/groups", row).await;
    let reset = "group reset workers --to-offset 2 --execute";
    assert_fails(&command(&cluster, reset), 1, "2 members");
    text("group remove-member workers --member one");
    text("group remove-member workers --member two");
    text(reset);
    assert_eq!(join(&client, "one").await.1, "c1 d1");
    text("group remove-member workers --member one");
    assert_fails(
        &command(&cluster, "group delete-offsets workers --topic orders:0"),
        2,
        "whole topics",
    );
    text("group delete-offsets workers --topic orders");
    let without_offsets = text("group describe workers");
    assert!(without_offsets.contains("lag -"), "{without_offsets}");
    text("group delete workers");
    let prepare = "group reset workers --topic orders --to-offset 3";
    assert!(text(prepare).contains("a queue needs --share"));
    assert!(text(&format!("{prepare} --share")).contains("a new share group"));
    assert_eq!(text("group list --json"), "[]\n");

    text(&format!("{prepare} --execute"));
    let as_queue = format!("{prepare} --share --execute");
    assert_fails(&command(&cluster, &as_queue), 2, "is a consumer group");
    text("group delete workers");
    text(&as_queue);
    assert_eq!(join(&client, "one").await.1, "d1");
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn records_that_are_given_up_are_reported_kept_across_a_crash_and_sent_back() {
    let (release, reject) = (2, 3);
    let mut cluster = standalone_with("").await;
    let (client, admin) = (
        KafkaClient::new(cluster.bootstrap()),
        cluster.node(0).ports.admin,
    );
    create_topic(&cluster).await;
    let set = |cluster: &_, config: &str| {
        success(command(
            cluster,
            &format!("group config workers --set {config}"),
        ))
    };
    success(command(
        &cluster,
        "defaults set share.delivery.count.limit=2 --yes",
    ));
    set(&cluster, "share.auto.offset.reset=earliest");

    produce(&cluster, b"lost\n");
    for delivery in ["lost1", "lost2"] {
        let (mut member, held) = join(&client, "one").await;
        assert_eq!(held, delivery);
        served(admin, "/api/groups", r#""locked":1"#).await;
        member.acknowledge(&[(0, release)]).await.unwrap();
    }
    served(
        admin,
        "/api/overview",
        "1 at the delivery limit, 0 rejected",
    )
    .await;
    served(
        admin,
        "/metrics",
        r#"{group="workers",outcome="exhausted"} 1"#,
    )
    .await;
    assert_fails(
        &command(&cluster, "group redrive workers -y"),
        2,
        "no dead-letter topic",
    );

    // The topic is missing, so the records wait for their copies, also after a crash.
    set(&cluster, "errors.deadletterqueue.topic.name=dead");
    produce(&cluster, b"a\nb\n");
    let (mut member, _) = join(&client, "one").await;
    member
        .acknowledge(&[(1, reject), (2, reject)])
        .await
        .unwrap();
    served(admin, "/api/overview", "create the topic dead").await;
    success(run(
        std::process::Command::new(NODE).args([
            "status",
            "--only-cluster",
            "--admin",
            &admin.to_string(),
        ]),
        b"",
    ));
    cluster.kill(0).unwrap();
    cluster.spawn(0).unwrap();
    cluster.wait_ready(LIMIT).await.unwrap();
    let text = |line: &str| success(command(&cluster, line));
    text("topic create dead --partitions 2");
    served(admin, "/api/groups", r#""dead_lettered":2"#).await;
    produce(&cluster, b"c\n");
    let (mut member, held) = join(&client, "one").await;
    assert_eq!(held, "c1");

    set(&cluster, "errors.deadletterqueue.copy.record.enable=false");
    member.acknowledge(&[(3, reject)]).await.unwrap();
    served(admin, "/api/groups", r#""dead_lettered":3"#).await;
    let described = text("group describe workers");
    let counts = "Redelivered 1; given up 4 (1 at the delivery limit, 3 rejected); 3 dead letters";
    assert!(described.contains(counts), "{described}");
    let letters = text("topic consume dead --until-end --json");
    assert!(letters.contains("Offset rejected by client."), "{letters}");

    assert_fails(&command(&cluster, "group redrive workers"), 2, "--yes");
    for (options, sent) in [
        ("--dry-run", json!({"orders": 3})),
        ("--yes --count 1", json!({"orders": 1})),
        ("--yes", json!({"orders": 2})),
        ("--yes", json!({})),
    ] {
        let shown = text(&format!("group redrive workers --json {options}"));
        assert_eq!(serde_json::from_str::<Value>(&shown).unwrap()["sent"], sent);
    }
    let again = text("topic consume orders --offset 4 --until-end --json");
    assert!(!again.contains("__dlq"), "{again}");
    assert_eq!(
        text("topic consume orders --offset 4 --until-end"),
        "a\nb\nc\n"
    );

    // A letter without a copy does not stand for the record of a later topic.
    text("group reset workers.redrive --to-earliest --execute");
    text("topic delete orders --yes");
    create_topic(&cluster).await;
    produce(&cluster, b"0\n1\n2\n3\n");
    join(&client, "two").await;
    let shown = text("group redrive workers --dry-run");
    assert!(
        shown.contains("2 dead letters from") && shown.contains("Skipped 1"),
        "{shown}"
    );
    assert_fails(
        &command(&cluster, "group redrive worker -y"),
        2,
        "no share group",
    );
}
