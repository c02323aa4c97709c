//! Dead letters under ACLs, on a real node.

use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use rivven_auth::Operation::{self, AlterConfigs, Read, Write};
use rivven_coordinator::NewRecord;
use rivven_coordinator::metadata::ConfigKey;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::access::rules::m;
use super::access::{enforced, errors, only};
use super::fake::{FakeBroker, call_in, context};
use super::handlers::text;
use crate::access::Resource::{self, Group, Topic};
use crate::access::dead_letters::check;
use crate::handlers::Context;
use crate::{ClusterCoordinator, CoordinatorBroker};

const DEADLINE: Duration = Duration::from_secs(60);
const TOPIC_NAME: &str = "errors.deadletterqueue.topic.name";

async fn set(context: &Context, key: &'static str, value: &'static str) -> Vec<i16> {
    let config = m!(AlterableConfig, name: text(key), value: Some(text(value)));
    let group = m!(AlterConfigsResource, resource_type: 32, resource_name: text("g"), configs: vec![config]);
    let request = m!(IncrementalAlterConfigsRequest, resources: vec![group]);
    errors(&call_in(context, 1, &request).await)
}

async fn grant(node: &ClusterCoordinator, rights: &[(Operation, Resource<'static>)]) {
    for command in only(rights) {
        node.change_security(command).await.unwrap();
    }
}

#[tokio::test]
async fn a_dead_letter_waits_until_its_owner_may_read_and_write_it() {
    let dir = tempfile::tempdir().unwrap();
    let builder = ClusterCoordinator::builder("node-1", "127.0.0.1:0", dir.path());
    let node = builder.standalone().start().await.unwrap();
    node.ready(DEADLINE).await.unwrap();
    let (sender, mut verdicts) = mpsc::unbounded_channel();
    node.share_groups().guard_dead_letters(move |write| {
        let verdict = check(&enforced(), write);
        let text = verdict
            .clone()
            .err()
            .unwrap_or_else(|| "allowed".to_owned());
        sender.send(text).ok();
        verdict
    });
    let mut wait_for = async |text: &str| {
        let found = async { while !verdicts.recv().await.unwrap().contains(text) {} };
        timeout(DEADLINE, found).await.expect(text);
    };
    let client = node.client();
    for topic in ["jobs", "dead"] {
        client.create_topic(topic, 1).await.unwrap();
    }
    let mut context = context(&FakeBroker::new());
    context.broker = Arc::new(CoordinatorBroker::new(node.clone()));

    // Without ACLs no owner is recorded, as in earlier releases.
    assert_eq!(set(&context, TOPIC_NAME, "dead").await, [0_i16; 0]);
    context.access = enforced();
    grant(&node, &[(AlterConfigs, Group("g")), (Write, Topic("dead"))]).await;
    let mut worker = client.share_consumer("g", ["jobs"]).await.unwrap();
    client
        .produce_batch("jobs", [NewRecord::new("job")])
        .await
        .unwrap();
    let job = timeout(DEADLINE, worker.next()).await.unwrap().unwrap();
    job.reject().await.unwrap();
    wait_for("who may have set the dead-letter topic dead, lacks Read on jobs").await;

    let forged = set(&context, ConfigKey::DEAD_LETTER_OWNER, "User:root@::1").await;
    assert_eq!(forged, [40]);
    assert_eq!(set(&context, TOPIC_NAME, "dead").await, [0_i16; 0]);
    let copies = "errors.deadletterqueue.copy.record.enable";
    assert_eq!(set(&context, copies, "true").await, [0_i16; 0]);
    grant(&node, &[(Read, Topic("jobs"))]).await;
    wait_for("who set the dead-letter topic dead, lacks Write on dead").await;
    grant(&node, &[(Read, Topic("jobs")), (Write, Topic("dead"))]).await;
    wait_for("allowed").await;
    node.shutdown().await;
}
