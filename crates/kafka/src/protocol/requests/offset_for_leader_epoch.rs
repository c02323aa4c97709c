use kafka_protocol::protocol::StrBytes;

use super::ANY_COUNT;
use crate::protocol::reader::{DecodeError, Reader};

/// One requested partition.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct EpochPartition {
    pub(crate) index: i32,
    /// The leader epoch that the client knows, or -1.
    pub(crate) current_leader_epoch: i32,
    /// The epoch whose end offset is requested.
    pub(crate) asked: i32,
}

/// OffsetForLeaderEpoch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OffsetForLeaderEpochRequest {
    pub(crate) topics: Vec<(StrBytes, Vec<EpochPartition>)>,
}

impl OffsetForLeaderEpochRequest {
    pub(crate) fn decode(reader: &mut Reader, version: i16) -> Result<Self, DecodeError> {
        if version >= 3 {
            // Rivven followers do not use this API, so the caller is always a client.
            let _replica_id = reader.i32("replica id")?;
        }
        let topics = reader.array("topics", ANY_COUNT, 2, |reader| {
            let name = reader.string("topic name")?;
            let partitions = reader.array("partitions", ANY_COUNT, 12, |reader| {
                let partition = EpochPartition {
                    index: reader.i32("partition")?,
                    current_leader_epoch: reader.i32("current leader epoch")?,
                    asked: reader.i32("leader epoch")?,
                };
                reader.skip_tags()?;
                Ok(partition)
            })?;
            reader.skip_tags()?;
            Ok((name, partitions))
        })?;
        reader.skip_tags()?;
        Ok(Self { topics })
    }
}
