//! The snapshot format: a sequence of entries, each a little-endian `u32` length followed by the
//! versioned `wire` encoding.

use std::borrow::Cow;
use std::io::{self, Read, Write};

use rivven_core_types::limits::MAX_COMMAND_BYTES;
use rivven_core_types::{FrozenState, LogIndex, PartitionId, RestoreError, TopicId};
use serde::{Deserialize, Serialize};

use super::ShareState;
use crate::command;
use crate::counts::Tally;
use crate::group::{Member, PartitionRecord};

#[derive(Serialize, Deserialize)]
enum Entry<'a> {
    /// A group's id and epoch. Its members and partitions follow.
    Group(Cow<'a, str>, i32),
    Member(Cow<'a, Member>),
    Partition(PartitionId, Cow<'a, PartitionRecord>),
    End {
        applied: LogIndex,
        claims: u64,
        hash: u64,
    },
    /// A partition that has counts. Version 0.1.4 cannot decode this entry or the next one.
    PartitionWithCounts(PartitionId, Cow<'a, PartitionRecord>, Tally),
    /// How many partitions a topic had when the group subscribed.
    Topic(TopicId, u32),
}

impl FrozenState for ShareState {
    fn write_to(&self, sink: &mut dyn Write) -> io::Result<()> {
        let mut write = |entry: Entry<'_>| {
            let bytes = command::encode(&entry).map_err(io::Error::other)?;
            let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
            sink.write_all(&length.to_le_bytes())?;
            sink.write_all(&bytes)
        };
        for (id, group) in self.groups() {
            write(Entry::Group(id.into(), group.epoch))?;
            for member in group.members() {
                write(Entry::Member(Cow::Borrowed(member)))?;
            }
            for (partition, record) in &group.partitions {
                let (tally, record) = (record.tally, Cow::Borrowed(record));
                write(if tally == Tally::default() {
                    Entry::Partition(*partition, record)
                } else {
                    Entry::PartitionWithCounts(*partition, record, tally)
                })?;
            }
            for (topic, count) in &group.topics {
                write(Entry::Topic(*topic, *count))?;
            }
        }
        write(Entry::End {
            applied: self.applied,
            claims: self.claims,
            hash: self.hash(),
        })
    }
}

impl ShareState {
    /// Reads what [`FrozenState::write_to`] wrote, and nothing after it.
    ///
    /// # Errors
    /// The snapshot is truncated, corrupt, or from a later version.
    pub fn read_from(image: &mut dyn Read) -> Result<Self, RestoreError> {
        let (mut state, mut group, mut bytes) = (Self::default(), Cow::default(), Vec::new());
        loop {
            let mut length = [0; 4];
            image.read_exact(&mut length)?;
            let length = u64::from(u32::from_le_bytes(length)).min(MAX_COMMAND_BYTES as u64);
            bytes.clear();
            image.take(length).read_to_end(&mut bytes)?;
            match command::decode(&bytes)? {
                Entry::Group(id, epoch) => {
                    group = id;
                    state.set_epoch(&group, Some(epoch));
                }
                Entry::Member(m) => state.set_member(&group, &m.id.clone(), Some(m.into_owned())),
                Entry::Partition(id, r) => state.set_record(&group, id, Some(r.into_owned())),
                Entry::PartitionWithCounts(id, record, tally) => {
                    let mut record = record.into_owned();
                    record.tally = tally;
                    state.set_record(&group, id, Some(record));
                }
                Entry::Topic(topic, count) => state.set_topic(&group, topic, Some(count)),
                Entry::End {
                    applied,
                    claims,
                    hash,
                } => {
                    (state.applied, state.claims) = (applied, claims);
                    let reason = "the share groups do not match their hash";
                    let intact = (state.hash() == hash).then_some(state);
                    return intact.ok_or_else(|| RestoreError::Malformed(reason.to_owned()));
                }
            }
        }
    }
}
