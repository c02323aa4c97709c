//! The only member of a consumer group with the classic protocol.

use crate::cluster::{Cluster, KeyType, retry};
use crate::connection::Connection;
use crate::wire::{Api, Reader, Writer};
use crate::{Result, TIMEOUT_MS};

const OFFSET_COMMIT: Api = (8, 5);
const OFFSET_FETCH: Api = (9, 3);
const JOIN_GROUP: Api = (11, 3);
const HEARTBEAT: Api = (12, 2);
const LEAVE_GROUP: Api = (13, 2);
const SYNC_GROUP: Api = (14, 2);
/// The default of Kafka's Java consumer.
const SESSION_TIMEOUT_MS: i32 = 45_000;

pub(super) struct Member<'a> {
    connection: Connection,
    topic: &'a str,
    group: String,
    generation: i32,
    id: String,
}

impl<'a> Member<'a> {
    /// Waits for the coordinator, joins, and assigns all partitions to itself.
    pub(super) fn join(
        cluster: &Cluster,
        group: &str,
        topic: &'a str,
        partitions: usize,
    ) -> Result<Self> {
        // Both have version 0, and no user data.
        let (mut subscription, mut assignment) = (Vec::new(), Vec::new());
        Writer(&mut subscription)
            .i16(0)
            .size(1)
            .string(topic)
            .i32(-1);
        all_partitions(Writer(&mut assignment).i16(0), topic, partitions);
        Writer(&mut assignment).i32(-1);
        let mut member = retry(|| {
            let coordinator = cluster.coordinator(KeyType::Group, group)?;
            let mut connection = cluster.connector.open(coordinator)?;
            let mut response = connection.call(JOIN_GROUP, |out| {
                out.string(group).i32(SESSION_TIMEOUT_MS).i32(TIMEOUT_MS);
                out.string("").string("consumer").size(1).string("range");
                out.size(subscription.len()).raw(&subscription);
            })?;
            response.i32()?;
            check("JoinGroup", &mut response)?;
            let generation = response.i32()?;
            let (_assignor, _leader) = (response.string()?, response.string()?);
            let id = response.string()?.to_owned();
            Ok(Self {
                connection,
                topic,
                group: group.to_owned(),
                generation,
                id,
            })
        })?;
        let id = member.id.clone();
        let mut response = member.call(SYNC_GROUP, |out| {
            out.size(1).string(&id);
            out.size(assignment.len()).raw(&assignment);
        })?;
        check("SyncGroup", &mut response)?;
        Ok(member)
    }

    pub(super) fn heartbeat(&mut self) -> Result<()> {
        check("Heartbeat", &mut self.call(HEARTBEAT, |_| ())?)
    }

    pub(super) fn commit(&mut self, offsets: &[i64]) -> Result<()> {
        let topic = self.topic;
        let mut response = self.call(OFFSET_COMMIT, |out| {
            out.size(1).string(topic).size(offsets.len());
            for (partition, offset) in offsets.iter().enumerate() {
                out.size(partition).i64(*offset).string("");
            }
        })?;
        response.only_topic()?;
        for _ in 0..response.size()? {
            response.i32()?;
            check("OffsetCommit", &mut response)?;
        }
        Ok(())
    }

    /// The offsets that the coordinator has, by partition.
    pub(super) fn committed(&mut self, partitions: usize) -> Result<Vec<i64>> {
        let mut response = self.connection.call(OFFSET_FETCH, |out| {
            all_partitions(out.string(&self.group), self.topic, partitions);
        })?;
        response.i32()?;
        response.only_topic()?;
        let mut offsets = vec![-1; partitions];
        for _ in 0..response.size()? {
            let offset = offsets.get_mut(response.size()?);
            *offset.ok_or("an unknown partition")? = response.i64()?;
            response.string()?;
            check("OffsetFetch", &mut response)?;
        }
        Ok(offsets)
    }

    pub(super) fn leave(mut self) -> Result<()> {
        let mut response = self.connection.call(LEAVE_GROUP, |out| {
            out.string(&self.group).string(&self.id);
        })?;
        response.i32()?;
        check("LeaveGroup", &mut response)
    }

    /// `rest` writes the fields after the member id. Returns those after the throttle time.
    fn call(&mut self, api: Api, rest: impl FnOnce(&mut Writer<'_>)) -> Result<Reader<'_>> {
        let mut response = self.connection.call(api, |out| {
            out.string(&self.group).i32(self.generation);
            rest(out.string(&self.id));
        })?;
        response.i32()?;
        Ok(response)
    }
}

fn all_partitions(out: &mut Writer<'_>, topic: &str, partitions: usize) {
    out.size(1).string(topic).size(partitions);
    for partition in 0..partitions {
        out.size(partition);
    }
}

/// Reads an error code.
fn check(request: &str, response: &mut Reader<'_>) -> Result<()> {
    match response.i16()? {
        0 => Ok(()),
        code => Err(format!("{request}: error code {code}").into()),
    }
}
