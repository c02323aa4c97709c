//! Compares the configs, users, ACLs and quotas of a cluster with `contents.json`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::process::Command;

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{
    DescribeAclsRequest, DescribeClientQuotasRequest, DescribeConfigsRequest,
    DescribeUserScramCredentialsRequest,
};
use kafka_protocol::protocol::StrBytes;
use rivven_tests::kafka::KafkaClient;
use rivven_tests::process::{NodeProcess, ProcessCluster, free_address, node_binary};
use rivven_tests::wait;
use serde_json::{Value, json};

use super::online;
use crate::processes::{LIMIT, pass};

/// The resource type of a topic's configs.
pub(super) const TOPIC: i8 = 2;
/// The value of an ACL filter's field that matches everything.
const ANY: i8 = 1;

/// Gives each node the listeners that the release had, and returns the addresses for logins.
pub(super) fn add_sasl_listeners(cluster: &ProcessCluster) -> Vec<SocketAddr> {
    let configure = |node: &NodeProcess| {
        let (plain, sasl) = (node.ports.client, free_address().unwrap());
        let keys = format!(
            "listeners: [{{ name: default, addr: \"{plain}\", protocol: plaintext }}, \
             {{ name: sasl, addr: \"{sasl}\", protocol: sasl_plaintext }}]\n  \
             access: {{ acls: enforce, super_users: [\"User:ANONYMOUS\"] }}\n  \
             admin: {{ login: false }}"
        );
        let yaml = cluster.yaml(node);
        let yaml = yaml.replace(&format!("client_addr: {plain}"), &keys);
        node.configure(&yaml).unwrap();
        sasl
    };
    cluster.nodes().iter().map(configure).collect()
}

/// Every broker shows these values for the resource.
pub(super) async fn check_configs(
    cluster: &ProcessCluster,
    (kind, name): (i8, &str),
    expected: &Value,
) {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(StrBytes::from_string(name.to_owned()))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    for broker in cluster.bootstrap() {
        let described = pass(cluster, KafkaClient::call(broker, &request, 4).await);
        let configs = &described.results[0].configs;
        for (key, value) in expected.as_object().unwrap() {
            let config = configs.iter().find(|config| *config.name == **key);
            let found = config.and_then(|config| config.value.as_deref());
            // As in Kafka, a ratio that was set as "0" is shown as "0.0".
            let found = found.map(|found| found.strip_suffix(".0").unwrap_or(found));
            assert_eq!(found, value.as_str(), "{key} of {name:?}");
        }
    }
}

/// The iterations of each credential, by user and mechanism.
async fn users(cluster: &ProcessCluster, broker: SocketAddr) -> Value {
    let request = DescribeUserScramCredentialsRequest::default().with_users(None);
    let described = pass(cluster, KafkaClient::call(broker, &request, 0).await);
    let mut users = json!({});
    for user in described.results {
        for info in user.credential_infos {
            users[user.user.as_str()][info.mechanism.to_string()] = json!(info.iterations);
        }
    }
    users
}

async fn acls(cluster: &ProcessCluster, broker: SocketAddr) -> BTreeSet<String> {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let described = pass(cluster, KafkaClient::call(broker, &request, 3).await);
    let mut acls = BTreeSet::new();
    for resource in described.resources {
        for acl in &resource.acls {
            let acl = json!([
                resource.resource_type,
                resource.resource_name.as_str(),
                resource.pattern_type,
                acl.principal.as_str(),
                acl.host.as_str(),
                acl.operation,
                acl.permission_type,
            ]);
            acls.insert(acl.to_string());
        }
    }
    acls
}

/// The rates by entity, such as `client-id=backfill,user=<default>`, and key.
type Quotas = BTreeMap<String, BTreeMap<String, f64>>;

async fn quotas(cluster: &ProcessCluster, broker: SocketAddr) -> Quotas {
    let request = DescribeClientQuotasRequest::default();
    let described = pass(cluster, KafkaClient::call(broker, &request, 1).await);
    let mut quotas = Quotas::new();
    for entry in described.entries.unwrap() {
        let parts = entry.entity.iter().map(|part| {
            let name = part.entity_name.as_deref().unwrap_or("<default>");
            format!("{}={name}", part.entity_type)
        });
        let mut parts: Vec<String> = parts.collect();
        parts.sort();
        let rates = entry.values.iter().map(|v| (v.key.to_string(), v.value));
        quotas.insert(parts.join(","), rates.collect());
    }
    quotas
}

/// The topics that a login may describe, or null if the node refuses the login.
async fn visible_topics(address: SocketAddr, login: &Value) -> Value {
    let text = |key: &str| login[key].as_str().unwrap();
    let mut command = Command::new(node_binary().await.unwrap());
    command.env_clear().env("RIVVEN_USER", text("user"));
    command.env("RIVVEN_PASSWORD", text("password"));
    command.args(["topic", "list", "--json", "--mechanism", text("mechanism")]);
    let output = command.arg("--bootstrap").arg(address.to_string()).output();
    let output = output.unwrap();
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("refuses the login"), "{login}: {output:?}");
        return Value::Null;
    }
    let listed: Value = serde_json::from_slice(&output.stdout).unwrap();
    let topics = listed["topics"].as_array().unwrap().iter();
    topics.map(|topic| topic["name"].clone()).collect()
}

/// Every broker has the stored settings, checks passwords against them, and enforces the ACLs.
pub(super) async fn check(cluster: &ProcessCluster, sasl: &[SocketAddr], contents: &Value) {
    let list = |key: &str| contents[key].as_array().unwrap().iter();
    for resource in list("configs") {
        let kind = serde_json::from_value(resource["type"].clone()).unwrap();
        let name = resource["name"].as_str().unwrap();
        check_configs(cluster, (kind, name), &resource["configs"]).await;
    }
    if let Some(mode) = contents.get("balancer") {
        let ask = async || online(cluster, "balancer").await;
        let status = wait::until("the balancer has a status", LIMIT, ask).await;
        assert_eq!(pass(cluster, status)["mode"], *mode);
    }
    let expected_acls: BTreeSet<String> = list("acls").map(Value::to_string).collect();
    let expected_quotas: Quotas = serde_json::from_value(contents["quotas"].clone()).unwrap();
    for broker in cluster.bootstrap() {
        assert_eq!(users(cluster, broker).await, contents["users"]);
        assert_eq!(acls(cluster, broker).await, expected_acls);
        assert_eq!(quotas(cluster, broker).await, expected_quotas);
    }
    for (login, address) in list("logins").zip(sasl.iter().cycle()) {
        let topics = visible_topics(*address, login).await;
        assert_eq!(topics, login["topics"], "{login}");
    }
}
