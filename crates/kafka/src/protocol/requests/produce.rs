use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;

use super::ANY_COUNT;
use crate::protocol::reader::{DecodeError, Reader};

/// The first version that names topics by id (KIP-516).
pub(crate) const FIRST_PRODUCE_WITH_IDS: i16 = 13;

/// One partition's records, as an unvalidated slice of the frame.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ProducePartition {
    pub(crate) index: i32,
    pub(crate) records: Option<Bytes>,
    /// The size of the records, if the server discarded all but their header as they arrived.
    pub(crate) discarded: Option<usize>,
}

/// One topic's partitions: by name up to version 12, by id from 13.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ProduceTopic {
    pub(crate) name: StrBytes,
    pub(crate) id: [u8; 16],
    pub(crate) partitions: Vec<ProducePartition>,
}

/// Produce.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ProduceRequest {
    /// From the header. Empty if it is null.
    pub(crate) client_id: StrBytes,
    pub(crate) transactional_id: Option<StrBytes>,
    pub(crate) acks: i16,
    pub(crate) timeout_ms: i32,
    pub(crate) topics: Vec<ProduceTopic>,
}

impl ProduceRequest {
    /// The size of all records, including those that were discarded.
    pub(crate) fn record_bytes(&self) -> usize {
        let kept = |p: &ProducePartition| p.records.as_ref().map_or(0, Bytes::len);
        let partitions = self.topics.iter().flat_map(|topic| &topic.partitions);
        partitions
            .map(|p| p.discarded.unwrap_or_else(|| kept(p)))
            .sum()
    }

    pub(crate) fn decode(reader: &mut Reader, version: i16) -> Result<Self, DecodeError> {
        let transactional_id = reader.nullable_string("transactional id")?;
        let acks = reader.i16("acks")?;
        let timeout_ms = reader.i32("timeout_ms")?;
        let topics = reader.array("topics", ANY_COUNT, 3, |reader| {
            let (name, id) = if version >= FIRST_PRODUCE_WITH_IDS {
                (StrBytes::default(), reader.uuid("topic id")?)
            } else {
                (reader.string("topic name")?, [0; 16])
            };
            let partitions = reader.array("partitions", ANY_COUNT, 6, |reader| {
                let index = reader.i32("partition")?;
                let records = reader.nullable_bytes("records")?;
                reader.skip_tags()?;
                Ok(ProducePartition {
                    index,
                    records,
                    discarded: None,
                })
            })?;
            reader.skip_tags()?;
            Ok(ProduceTopic {
                name,
                id,
                partitions,
            })
        })?;
        reader.skip_tags()?;
        Ok(Self {
            client_id: reader.client_id().cloned().unwrap_or_default(),
            transactional_id,
            acks,
            timeout_ms,
            topics,
        })
    }
}
