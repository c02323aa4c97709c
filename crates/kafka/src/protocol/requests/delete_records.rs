use kafka_protocol::protocol::StrBytes;

use super::ANY_COUNT;
use crate::protocol::reader::{DecodeError, Reader};

/// One topic's partitions, each with the first offset to keep. `-1` means the high watermark.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DeleteRecordsTopic {
    pub(crate) name: StrBytes,
    pub(crate) partitions: Vec<(i32, i64)>,
}

/// DeleteRecords.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DeleteRecordsRequest {
    pub(crate) topics: Vec<DeleteRecordsTopic>,
    pub(crate) timeout_ms: i32,
}

impl DeleteRecordsRequest {
    pub(crate) fn decode(reader: &mut Reader, _version: i16) -> Result<Self, DecodeError> {
        let topics = reader.array("topics", ANY_COUNT, 2, |reader| {
            let name = reader.string("topic name")?;
            let partitions = reader.array("partitions", ANY_COUNT, 12, |reader| {
                let partition = (reader.i32("partition")?, reader.i64("offset")?);
                reader.skip_tags()?;
                Ok(partition)
            })?;
            reader.skip_tags()?;
            Ok(DeleteRecordsTopic { name, partitions })
        })?;
        let timeout_ms = reader.i32("timeout_ms")?;
        reader.skip_tags()?;
        Ok(Self { topics, timeout_ms })
    }
}
