//! The requests of share groups (KIP-932).

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;
use rivven_core_types::TopicId;

use super::ANY_COUNT;
use crate::protocol::reader::{DecodeError, Reader};

type Decoded<T> = Result<T, DecodeError>;

/// A topic id and a partition index, as a client has sent them.
pub(crate) type NamedPartition = (TopicId, i32);
/// Topic names, each with some items.
pub(crate) type Topics<T> = Vec<(StrBytes, Vec<T>)>;

fn structs<T>(
    reader: &mut Reader,
    what: &'static str,
    mut fields: impl FnMut(&mut Reader) -> Decoded<T>,
) -> Decoded<Vec<T>> {
    reader.array(what, ANY_COUNT, 2, |r| {
        fields(r).and_then(|item| r.end(item))
    })
}

fn indexes(reader: &mut Reader) -> Decoded<Vec<i32>> {
    reader.array("partitions", ANY_COUNT, 4, |r| r.i32("partition"))
}

#[derive(Debug)]
pub(crate) struct HeartbeatRequest {
    pub(crate) client_id: StrBytes,
    pub(crate) group: StrBytes,
    pub(crate) member: StrBytes,
    pub(crate) epoch: i32,
    pub(crate) rack: Option<StrBytes>,
    pub(crate) topics: Option<Vec<StrBytes>>,
}

pub(crate) fn heartbeat(reader: &mut Reader, _version: i16) -> Decoded<HeartbeatRequest> {
    let request = HeartbeatRequest {
        client_id: reader.client_id().cloned().unwrap_or_default(),
        group: reader.string("group id")?,
        member: reader.string("member id")?,
        epoch: reader.i32("member epoch")?,
        rack: reader.nullable_string("rack id")?,
        topics: reader.nullable_array("topics", ANY_COUNT, 1, |r| r.string("topic"))?,
    };
    reader.end(request)
}

/// ShareFetch, or ShareAcknowledge, which has a part of its fields.
#[derive(Debug, Default)]
pub(crate) struct RecordsRequest {
    pub(crate) client_id: StrBytes,
    pub(crate) group: StrBytes,
    pub(crate) member: StrBytes,
    pub(crate) epoch: i32,
    pub(crate) max_wait_ms: i32,
    pub(crate) min_bytes: i32,
    pub(crate) max_bytes: i32,
    pub(crate) max_records: i32,
    /// Whether `max_records` is a strict limit (KIP-1206).
    pub(crate) is_strict: bool,
    /// Whether the request may renew locks (KIP-1222).
    pub(crate) renews: bool,
    pub(crate) partitions: Vec<(NamedPartition, Vec<AcknowledgementBatch>)>,
    pub(crate) forgotten: Vec<NamedPartition>,
}

#[derive(Debug)]
pub(crate) struct AcknowledgementBatch {
    pub(crate) first: i64,
    pub(crate) last: i64,
    /// One type for all offsets, or one for each.
    pub(crate) types: Bytes,
}

impl RecordsRequest {
    fn begin(reader: &mut Reader) -> Decoded<Self> {
        Ok(Self {
            client_id: reader.client_id().cloned().unwrap_or_default(),
            group: reader.nullable_string("group id")?.unwrap_or_default(),
            member: reader.nullable_string("member id")?.unwrap_or_default(),
            epoch: reader.i32("session epoch")?,
            ..Self::default()
        })
    }

    fn read_acknowledgements(&mut self, reader: &mut Reader, version: i16) -> Decoded<()> {
        self.renews = version >= 2 && reader.bool("is renew ack")?;
        let batch = |r: &mut Reader| {
            Ok(AcknowledgementBatch {
                first: r.i64("first offset")?,
                last: r.i64("last offset")?,
                types: r.nullable_bytes("acknowledge types")?.unwrap_or_default(),
            })
        };
        let topics = structs(reader, "topics", |r| {
            let topic = TopicId::from_bytes(r.uuid("topic id")?);
            structs(r, "partitions", |r| {
                Ok((
                    (topic, r.i32("partition")?),
                    structs(r, "acknowledgements", batch)?,
                ))
            })
        })?;
        self.partitions = topics.into_iter().flatten().collect();
        Ok(())
    }
}

pub(crate) fn fetch(reader: &mut Reader, version: i16) -> Decoded<RecordsRequest> {
    let mut request = RecordsRequest::begin(reader)?;
    request.max_wait_ms = reader.i32("max wait")?;
    request.min_bytes = reader.i32("min bytes")?;
    request.max_bytes = reader.i32("max bytes")?;
    request.max_records = reader.i32("max records")?;
    // Windows keep ranges of any size, so this hint has no use.
    reader.i32("batch size")?;
    request.is_strict = version >= 2 && reader.bool("acquire mode")?;
    request.read_acknowledgements(reader, version)?;
    structs(reader, "forgotten topics", |r| {
        let topic = TopicId::from_bytes(r.uuid("topic id")?);
        request
            .forgotten
            .extend(indexes(r)?.into_iter().map(|index| (topic, index)));
        Ok(())
    })?;
    reader.end(request)
}

pub(crate) fn acknowledge(reader: &mut Reader, version: i16) -> Decoded<RecordsRequest> {
    let mut request = RecordsRequest::begin(reader)?;
    request.read_acknowledgements(reader, version)?;
    reader.end(request)
}

/// Groups, each with its partitions or `None` for all.
pub(crate) type DescribeOffsetsRequest = Vec<(StrBytes, Option<Topics<i32>>)>;

pub(crate) fn describe_offsets(
    reader: &mut Reader,
    _version: i16,
) -> Decoded<DescribeOffsetsRequest> {
    let topic = |r: &mut Reader| {
        let topic = (r.string("topic")?, indexes(r)?);
        r.end(topic)
    };
    let groups = structs(reader, "groups", |r| {
        Ok((
            r.string("group id")?,
            r.nullable_array("topics", ANY_COUNT, 3, topic)?,
        ))
    })?;
    reader.end(groups)
}

/// A group, and partitions with their new start offsets.
pub(crate) type AlterOffsetsRequest = (StrBytes, Topics<(i32, i64)>);

pub(crate) fn alter_offsets(reader: &mut Reader, _version: i16) -> Decoded<AlterOffsetsRequest> {
    let group = reader.string("group id")?;
    let offset = |r: &mut Reader| Ok((r.i32("partition")?, r.i64("start offset")?));
    let topics = structs(reader, "topics", |r| {
        Ok((r.string("topic")?, structs(r, "partitions", offset)?))
    })?;
    reader.end((group, topics))
}

pub(crate) fn delete_offsets(
    reader: &mut Reader,
    _version: i16,
) -> Decoded<(StrBytes, Vec<StrBytes>)> {
    let group = reader.string("group id")?;
    let topics = structs(reader, "topics", |r| r.string("topic"))?;
    reader.end((group, topics))
}
