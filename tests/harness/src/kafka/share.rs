//! A member of a share group with a session for one partition. It retries nothing.

use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    FindCoordinatorRequest, IncrementalAlterConfigsRequest, ShareAcknowledgeRequest,
    ShareFetchRequest, ShareGroupHeartbeatRequest,
};
use rivven_core_types::split_stored_batches;
use rivven_kafka_client::Connection;
use rivven_kafka_client::requests::{self, FIND_COORDINATOR_VERSION, METADATA_VERSION, text};

use super::client::topic_name;
use super::connection::connect;
use super::{ClientError, KafkaClient, ReadRecord};

const VERSION: i16 = 1;
const GROUP_RESOURCE: i8 = 32;

/// An acquired record with its delivery count.
pub type SharedRecord = (ReadRecord, i16);

/// A member of a share group. Dropping it closes its connection.
#[derive(Debug)]
pub struct ShareMember {
    connection: Connection,
    /// The next fetch. It names the group, the member, the session epoch and the partition.
    fetch: ShareFetchRequest,
}

impl KafkaClient {
    /// Sets configs of a group.
    pub async fn configure_group(
        &self,
        group: &str,
        configs: &[(&str, &str)],
    ) -> Result<(), ClientError> {
        let one = |(key, value): &(&str, &str)| {
            AlterableConfig::default()
                .with_name(text(key))
                .with_value(Some(text(value)))
        };
        let resource = AlterConfigsResource::default()
            .with_resource_type(GROUP_RESOURCE)
            .with_resource_name(text(group))
            .with_configs(configs.iter().map(one).collect());
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        self.ask(&request, VERSION, |response| {
            response
                .responses
                .iter()
                .try_for_each(|r| ClientError::check(r.error_code, || group.to_owned()))
        })
        .await
    }
}

impl ShareMember {
    /// Joins the group, and connects to the partition's leader.
    pub async fn join(
        client: &KafkaClient,
        (group, member): (&str, &str),
        (topic, index): (&str, u32),
    ) -> Result<Self, ClientError> {
        let find = FindCoordinatorRequest::default().with_key(text(group));
        let coordinator = client.ask(&find, FIND_COORDINATOR_VERSION, |found| {
            ClientError::check(found.error_code, || "FindCoordinator".to_owned())?;
            format!("{}:{}", found.host.as_str(), found.port)
                .parse()
                .map_err(ClientError::malformed)
        });
        let join = ShareGroupHeartbeatRequest::default()
            .with_group_id(text(group).into())
            .with_member_id(text(member))
            .with_subscribed_topic_names(Some(vec![topic_name(topic)]));
        let joined = connect(coordinator.await?)
            .await?
            .call(VERSION, &join)
            .await?;
        ClientError::check(joined.error_code, || "ShareGroupHeartbeat".to_owned())?;
        let mut connection = connect(client.leader(topic, index).await?.1).await?;
        let mut metadata = connection
            .call(METADATA_VERSION, &requests::metadata([topic]))
            .await?;
        let wanted = FetchTopic::default()
            .with_topic_id(metadata.topics.pop().unwrap_or_default().topic_id)
            .with_partitions(vec![
                FetchPartition::default().with_partition_index(index.cast_signed()),
            ]);
        let fetch = ShareFetchRequest::default()
            .with_group_id(Some(join.group_id))
            .with_member_id(Some(join.member_id))
            .with_max_wait_ms(500)
            .with_max_records(100)
            .with_topics(vec![wanted]);
        Ok(Self { connection, fetch })
    }

    /// Acquires records, and waits briefly for some.
    pub async fn fetch(&mut self) -> Result<Vec<SharedRecord>, ClientError> {
        let response = self.connection.call(VERSION, &self.fetch).await?;
        self.fetch.share_session_epoch += 1;
        ClientError::check(response.error_code, || "ShareFetch".to_owned())?;
        let mut acquired = Vec::new();
        for found in response
            .responses
            .into_iter()
            .flat_map(|topic| topic.partitions)
        {
            ClientError::check(found.error_code, || "ShareFetch".to_owned())?;
            for batch in split_stored_batches(found.records.unwrap_or_default())
                .map_err(ClientError::malformed)?
            {
                for record in batch.records() {
                    let record = record.map_err(ClientError::malformed)?;
                    let range = found
                        .acquired_records
                        .iter()
                        .find(|r| (r.first_offset..=r.last_offset).contains(&record.offset));
                    acquired.extend(range.map(|range| (record.into(), range.delivery_count)));
                }
            }
        }
        Ok(acquired)
    }

    /// Acknowledges each offset with its type of the protocol.
    pub async fn acknowledge(&mut self, offsets: &[(i64, i8)]) -> Result<(), ClientError> {
        let one = |&(offset, kind)| {
            AcknowledgementBatch::default()
                .with_first_offset(offset)
                .with_last_offset(offset)
                .with_acknowledge_types(vec![kind])
        };
        let (fetch, topic) = (&self.fetch, &self.fetch.topics[0]);
        let partition = AcknowledgePartition::default()
            .with_partition_index(topic.partitions[0].partition_index)
            .with_acknowledgement_batches(offsets.iter().map(one).collect());
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(fetch.group_id.clone())
            .with_member_id(fetch.member_id.clone())
            .with_share_session_epoch(fetch.share_session_epoch)
            .with_topics(vec![
                AcknowledgeTopic::default()
                    .with_topic_id(topic.topic_id)
                    .with_partitions(vec![partition]),
            ]);
        self.fetch.share_session_epoch += 1;
        let response = self.connection.call(VERSION, &request).await?;
        ClientError::check(response.error_code, || "ShareAcknowledge".to_owned())?;
        let result = response
            .responses
            .first()
            .and_then(|topic| topic.partitions.first());
        let result = result.ok_or_else(|| ClientError::malformed("the partition is missing"))?;
        ClientError::check(result.error_code, || "ShareAcknowledge".to_owned())
    }
}
