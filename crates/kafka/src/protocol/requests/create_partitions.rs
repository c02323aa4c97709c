use kafka_protocol::protocol::StrBytes;

use super::ANY_COUNT;
use crate::protocol::reader::{DecodeError, Reader};

/// One topic to add partitions to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PartitionsRequest {
    pub(crate) name: StrBytes,
    /// The new total number of partitions.
    pub(crate) count: i32,
    /// The replicas of each new partition, or `None` if the cluster should choose.
    pub(crate) assignments: Option<Vec<Vec<i32>>>,
}

/// CreatePartitions (KIP-195).
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CreatePartitionsRequest {
    pub(crate) client_id: StrBytes,
    pub(crate) topics: Vec<PartitionsRequest>,
    pub(crate) timeout_ms: i32,
    pub(crate) validate_only: bool,
}

impl CreatePartitionsRequest {
    pub(crate) fn decode(reader: &mut Reader, _version: i16) -> Result<Self, DecodeError> {
        let topics = reader.array("topics", ANY_COUNT, 6, |reader| {
            let name = reader.string("topic name")?;
            let count = reader.i32("count")?;
            let assignments = reader.nullable_array("assignments", ANY_COUNT, 1, |reader| {
                let brokers =
                    reader.array("brokers", ANY_COUNT, 4, |reader| reader.i32("broker"))?;
                reader.skip_tags()?;
                Ok(brokers)
            })?;
            reader.skip_tags()?;
            Ok(PartitionsRequest {
                name,
                count,
                assignments,
            })
        })?;
        let timeout_ms = reader.i32("timeout_ms")?;
        let validate_only = reader.bool("validate_only")?;
        reader.skip_tags()?;
        Ok(Self {
            client_id: reader.client_id().cloned().unwrap_or_default(),
            topics,
            timeout_ms,
            validate_only,
        })
    }
}
