use kafka_protocol::protocol::StrBytes;

use super::ANY_COUNT;
use crate::protocol::reader::{DecodeError, Reader};

/// A partition index and its target replicas. `None` cancels the reassignment.
pub(crate) type TargetRequest = (i32, Option<Vec<i32>>);

/// AlterPartitionReassignments (KIP-455).
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AlterPartitionReassignmentsRequest {
    pub(crate) timeout_ms: i32,
    /// Whether a reassignment may change the replication factor (KIP-860). Always true in version
    /// 0.
    pub(crate) allow_replication_factor_change: bool,
    pub(crate) topics: Vec<(StrBytes, Vec<TargetRequest>)>,
}

impl AlterPartitionReassignmentsRequest {
    pub(crate) fn decode(reader: &mut Reader, version: i16) -> Result<Self, DecodeError> {
        let timeout_ms = reader.i32("timeout_ms")?;
        let allow_replication_factor_change =
            version < 1 || reader.bool("allow_replication_factor_change")?;
        let topics = reader.array("topics", ANY_COUNT, 2, |reader| {
            let name = reader.string("topic name")?;
            let partitions = reader.array("partitions", ANY_COUNT, 5, |reader| {
                let index = reader.i32("partition")?;
                let target = reader
                    .nullable_array("replicas", ANY_COUNT, 4, |reader| reader.i32("replica"))?;
                reader.skip_tags()?;
                Ok((index, target))
            })?;
            reader.skip_tags()?;
            Ok((name, partitions))
        })?;
        reader.skip_tags()?;
        Ok(Self {
            timeout_ms,
            allow_replication_factor_change,
            topics,
        })
    }
}

/// ListPartitionReassignments (KIP-455).
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ListPartitionReassignmentsRequest {
    /// Topics and their partitions; `None` for all.
    pub(crate) topics: Option<Vec<(StrBytes, Vec<i32>)>>,
}

impl ListPartitionReassignmentsRequest {
    pub(crate) fn decode(reader: &mut Reader, _version: i16) -> Result<Self, DecodeError> {
        // The timeout is ignored, because the response needs no waiting.
        reader.i32("timeout_ms")?;
        let topics = reader.nullable_array("topics", ANY_COUNT, 2, |reader| {
            let name = reader.string("topic name")?;
            let partitions =
                reader.array("partitions", ANY_COUNT, 4, |reader| reader.i32("partition"))?;
            reader.skip_tags()?;
            Ok((name, partitions))
        })?;
        reader.skip_tags()?;
        Ok(Self { topics })
    }
}
