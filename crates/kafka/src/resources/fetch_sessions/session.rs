//! The partitions of one fetch session, and what the client already knows of each.

use std::collections::BTreeMap;

use kafka_protocol::protocol::StrBytes;
use rivven_auth::Principal;

use crate::protocol::fetch_response::{FetchResponse, PartitionResponse};
use crate::protocol::requests::{FetchPartitionRequest, FetchRequest, FetchTopicRequest};

/// Estimated memory of a session without partitions, with its entries in the cache, in bytes.
const SESSION_BYTES: usize = 512;

#[derive(Debug)]
pub(crate) struct Session {
    /// Only this principal can use or close the session.
    pub(super) owner: Principal,
    /// The epoch of the next request.
    pub(super) epoch: i32,
    /// Whether the requests name topics by id.
    pub(super) by_id: bool,
    /// In the order in which they are read.
    partitions: Vec<Cached>,
}

#[derive(Debug)]
struct Cached {
    name: StrBytes,
    id: [u8; 16],
    asked: FetchPartitionRequest,
    /// The high watermark, the last stable offset and the log start in the last response, unless
    /// that had an error.
    sent: Option<[i64; 3]>,
}

impl Session {
    pub(super) const fn new(owner: Principal, by_id: bool) -> Self {
        Self {
            owner,
            epoch: 1,
            by_id,
            partitions: Vec::new(),
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.partitions.len()
    }

    /// The estimated memory, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let names: usize = self.partitions.iter().map(|p| p.name.len()).sum();
        SESSION_BYTES
            + self.partitions.capacity() * size_of::<Cached>()
            + names
            + self.owner.as_str().len()
    }

    /// Adds or changes the request's partitions, and removes those that it forgets.
    pub(super) fn update(&mut self, request: &FetchRequest) {
        let mut changes = BTreeMap::new();
        for topic in &request.topics {
            let key = |index| (index, topic.id, topic.name.clone());
            changes.extend(topic.partitions.iter().map(|p| (key(p.index), Some(p))));
        }
        for topic in &request.forgotten {
            let key = |index| (index, topic.id, topic.name.clone());
            changes.extend(topic.partitions.iter().map(|index| (key(*index), None)));
        }
        if changes.is_empty() {
            return;
        }
        self.partitions.retain_mut(|cached| {
            match changes.remove(&(cached.asked.index, cached.id, cached.name.clone())) {
                Some(Some(asked)) => cached.asked = asked.clone(),
                Some(None) => return false,
                None => {}
            }
            true
        });
        for topic in &request.topics {
            // Copy the name, which would otherwise keep the request's frame in memory.
            let name = StrBytes::from_string(topic.name.to_string());
            for partition in &topic.partitions {
                let key = (partition.index, topic.id, name.clone());
                let added = changes.remove(&key).flatten().map(|asked| Cached {
                    name: key.2,
                    id: topic.id,
                    asked: asked.clone(),
                    sent: None,
                });
                self.partitions.extend(added);
            }
        }
        self.partitions.shrink_to_fit();
    }

    /// The topics of the full request that the session stands for.
    pub(super) fn topics(&self) -> Vec<FetchTopicRequest> {
        let runs = self
            .partitions
            .chunk_by(|a, b| a.id == b.id && a.name == b.name);
        let topic = |run: &[Cached]| {
            Some(FetchTopicRequest {
                name: run.first()?.name.clone(),
                id: run.first()?.id,
                partitions: run.iter().map(|cached| cached.asked.clone()).collect(),
            })
        };
        runs.filter_map(topic).collect()
    }

    /// Takes the response to [`Self::topics`], and removes what the client already knows. The
    /// partitions that got records move to the end, so that each gets its turn at a full response.
    pub(super) fn respond(&mut self, response: &mut FetchResponse) {
        let mut next = Vec::with_capacity(self.partitions.len());
        let mut served = Vec::new();
        let mut partitions = std::mem::take(&mut self.partitions).into_iter();
        let mut is_news = |reply: &PartitionResponse| {
            let Some(mut cached) = partitions.next() else {
                return true;
            };
            let offsets = [
                reply.high_watermark,
                reply.last_stable_offset,
                reply.log_start,
            ];
            let state = (reply.error == 0).then_some(offsets);
            let is_changed = state.is_none() || state != cached.sent;
            cached.sent = state;
            if reply.record_bytes() == 0 {
                next.push(cached);
                return is_changed || reply.preferred_read_replica.is_some();
            }
            served.push(cached);
            true
        };
        response.topics.retain_mut(|topic| {
            topic.partitions.retain(&mut is_news);
            !topic.partitions.is_empty()
        });
        next.append(&mut served);
        self.partitions = next;
    }
}
