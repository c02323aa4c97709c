//! Shows each node by its name and its broker id.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::messages::DescribeClusterRequest;
use rivven_cluster::types::Gather as _;
use serde::{Deserialize, Serialize};

use super::kafka_client::Client;

const DESCRIBE_CLUSTER_VERSION: i16 = 0;
/// The tagged field of DescribeCluster that asks for the names and holds them.
const NODE_NAMES_TAG: i32 = 10_000;

/// The name of each broker.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeNames(BTreeMap<i32, String>);

impl NodeNames {
    /// Asks a Kafka port for the nodes' names. Older nodes and Apache Kafka do not report them.
    pub(crate) fn of(client: &mut Client) -> Self {
        let request = DescribeClusterRequest::default()
            .with_unknown_tagged_field(NODE_NAMES_TAG, Bytes::new());
        let response = client.any(DESCRIBE_CLUSTER_VERSION, &request).ok();
        let names = response.and_then(|mut r| r.unknown_tagged_fields.remove(&NODE_NAMES_TAG));
        let pair = |pair: &str| {
            let (id, name) = pair.split_once('=')?;
            Some((id.parse().ok()?, name.to_owned()))
        };
        let names = names.unwrap_or_default();
        Self(
            String::from_utf8_lossy(&names)
                .split(',')
                .filter_map(pair)
                .gather(),
        )
    }

    pub(crate) fn name(&self, id: i32) -> Option<&str> {
        self.0.get(&id).map(String::as_str)
    }

    /// Brokers as one cell of a table, such as `node-1(3),node-2(1)`.
    pub(crate) fn cell(&self, ids: &[i32]) -> String {
        let one = |id: &i32| match self.name(*id) {
            Some(name) => format!("{name}({id})"),
            None => id.to_string(),
        };
        super::console::or_dash(&ids.iter().map(one).collect::<Vec<_>>().join(","))
    }
}
