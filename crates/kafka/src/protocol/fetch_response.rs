//! Encodes the Fetch response without copying records.
//!
//! The encoder of the `kafka-protocol` crate copies every record into its buffer. Fetch is the only
//! response where that matters, so it has this separate encoder. The tests compare the two outputs.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::protocol::StrBytes;
use rivven_core_types::transaction::AbortedTransaction;
use rivven_core_types::{BrokerId, LogRegion};

use crate::broker::error::CurrentLeader;
use crate::broker::snapshot::BrokerInfo;
use crate::protocol::api::Call;
use crate::protocol::frame::{EncodeError, Frame, put_header};

/// The value of an unknown offset.
const NO_OFFSET: i64 = -1;
/// The broker id that means "none".
const NO_BROKER: i32 = -1;
/// The first version that can carry the address of a new leader (KIP-951). Versions 12 to 15 could
/// name the leader alone, but kafka-python raises an error if its metadata lacks that broker.
const FIRST_WITH_LEADER: i16 = 16;

/// The response for one partition.
#[derive(Debug, Clone)]
pub(crate) struct PartitionResponse {
    pub(crate) index: i32,
    pub(crate) error: i16,
    pub(crate) high_watermark: i64,
    pub(crate) last_stable_offset: i64,
    /// The aborted transactions that have batches in `records`.
    pub(crate) aborted: Vec<AbortedTransaction>,
    pub(crate) log_start: i64,
    pub(crate) leader: Option<CurrentLeader>,
    /// The replica to read from instead (KIP-392).
    pub(crate) preferred_read_replica: Option<BrokerId>,
    pub(crate) records: Bytes,
    /// The batches, if they are not in `records`.
    pub(crate) region: Option<LogRegion>,
}

impl PartitionResponse {
    pub(crate) fn record_bytes(&self) -> usize {
        self.records.len() + self.region.as_ref().map_or(0, LogRegion::remaining)
    }

    /// The response for a partition that could not be read.
    pub(crate) const fn failed(index: i32, error: i16, leader: Option<CurrentLeader>) -> Self {
        Self {
            index,
            error,
            high_watermark: NO_OFFSET,
            last_stable_offset: NO_OFFSET,
            aborted: Vec::new(),
            log_start: NO_OFFSET,
            leader,
            preferred_read_replica: None,
            records: Bytes::new(),
            region: None,
        }
    }
}

/// The response for one topic, identified by name up to version 12 and by id from version 13.
#[derive(Debug, Clone)]
pub(crate) struct TopicResponse {
    pub(crate) name: StrBytes,
    pub(crate) id: [u8; 16],
    pub(crate) partitions: Vec<PartitionResponse>,
}

/// A Fetch response.
#[derive(Debug, Clone, Default)]
pub(crate) struct FetchResponse {
    pub(crate) throttle_time_ms: i32,
    pub(crate) error: i16,
    /// The client's fetch session (KIP-227), or 0 if it has none.
    pub(crate) session_id: i32,
    pub(crate) read_committed: bool,
    pub(crate) topics: Vec<TopicResponse>,
    /// The addresses of the leaders named in `topics` (KIP-951).
    pub(crate) endpoints: Vec<BrokerInfo>,
}

impl FetchResponse {
    /// Encodes the response. Each partition's records become a separate slice of the frame.
    pub(crate) fn write(self, call: Call) -> Result<Frame, EncodeError> {
        let mut writer = Writer {
            parts: VecDeque::new(),
            regions: Vec::new(),
            head: BytesMut::with_capacity(256),
            version: call.version,
            flexible: call.api.is_flexible(call.version),
        };
        put_header(&mut writer.head, call);
        writer.response(self)?;
        let Writer {
            mut parts,
            head,
            regions,
            ..
        } = writer;
        parts.push_back(head.freeze());
        Frame::with_regions(parts, regions)
    }
}

struct Writer {
    parts: VecDeque<Bytes>,
    /// Each region, with the number of parts before it.
    regions: Vec<(usize, LogRegion)>,
    head: BytesMut,
    version: i16,
    flexible: bool,
}

impl Writer {
    fn response(&mut self, response: FetchResponse) -> Result<(), EncodeError> {
        self.head.put_i32(response.throttle_time_ms);
        if self.version >= 7 {
            self.head.put_i16(response.error);
            self.head.put_i32(response.session_id);
        }
        self.array_length(response.topics.len())?;
        for topic in response.topics {
            if self.version >= 13 {
                self.head.put_slice(&topic.id);
            } else {
                self.string(&topic.name)?;
            }
            self.array_length(topic.partitions.len())?;
            for partition in topic.partitions {
                self.partition(partition, response.read_committed)?;
            }
            self.no_tags();
        }
        if self.version >= FIRST_WITH_LEADER && !response.endpoints.is_empty() {
            let mut endpoints = self.nested();
            endpoints.array_length(response.endpoints.len())?;
            for broker in &response.endpoints {
                endpoints.endpoint(broker)?;
            }
            put_varint(&mut self.head, 1);
            self.tag(0, &endpoints.head)?;
        } else {
            self.no_tags();
        }
        Ok(())
    }

    fn partition(
        &mut self,
        response: PartitionResponse,
        committed: bool,
    ) -> Result<(), EncodeError> {
        self.head.put_i32(response.index);
        self.head.put_i16(response.error);
        self.head.put_i64(response.high_watermark);
        self.head.put_i64(response.last_stable_offset);
        if self.version >= 5 {
            self.head.put_i64(response.log_start);
        }
        // Aborted transactions: an array for `read_committed`, and null otherwise.
        match (committed, self.flexible) {
            (true, _) => {
                self.array_length(response.aborted.len())?;
                for aborted in &response.aborted {
                    self.head.put_i64(aborted.producer_id.get());
                    self.head.put_i64(aborted.first_offset.get());
                    self.no_tags();
                }
            }
            (false, true) => self.head.put_u8(0),
            (false, false) => self.head.put_i32(-1),
        }
        if self.version >= 11 {
            let replica = response.preferred_read_replica;
            self.head.put_i32(replica.map_or(NO_BROKER, BrokerId::get));
        }
        self.array_length(response.record_bytes())?;
        if !response.records.is_empty() {
            self.parts.push_back(self.head.split().freeze());
            self.parts.push_back(response.records);
        }
        if let Some(region) = response.region {
            self.parts.push_back(self.head.split().freeze());
            self.regions.push((self.parts.len(), region));
        }
        match response
            .leader
            .filter(|_| self.version >= FIRST_WITH_LEADER)
        {
            Some(leader) => {
                let mut tagged = self.nested();
                tagged.head.put_i32(leader.broker.get());
                tagged.head.put_i32(leader.epoch.get());
                tagged.no_tags();
                put_varint(&mut self.head, 1);
                self.tag(1, &tagged.head)?;
            }
            None => self.no_tags(),
        }
        Ok(())
    }

    fn endpoint(&mut self, broker: &BrokerInfo) -> Result<(), EncodeError> {
        self.head.put_i32(broker.id.get());
        self.string(&broker.host)?;
        self.head.put_i32(i32::from(broker.port));
        match &broker.rack {
            Some(rack) => self.string(rack.as_str())?,
            None => put_varint(&mut self.head, 0),
        }
        self.no_tags();
        Ok(())
    }

    fn nested(&self) -> Self {
        Self {
            parts: VecDeque::new(),
            regions: Vec::new(),
            head: BytesMut::new(),
            version: self.version,
            flexible: self.flexible,
        }
    }

    fn tag(&mut self, tag: u32, content: &[u8]) -> Result<(), EncodeError> {
        put_varint(&mut self.head, tag);
        let length = content.len();
        put_varint(
            &mut self.head,
            u32::try_from(length).map_err(|_| EncodeError::TooLong(length))?,
        );
        self.head.put_slice(content);
        Ok(())
    }

    fn no_tags(&mut self) {
        if self.flexible {
            self.head.put_u8(0);
        }
    }

    /// Writes the length of an array or a byte string.
    fn array_length(&mut self, length: usize) -> Result<(), EncodeError> {
        let wide = i32::try_from(length).map_err(|_| EncodeError::TooLong(length))?;
        if self.flexible {
            put_varint(&mut self.head, wide.cast_unsigned() + 1);
        } else {
            self.head.put_i32(wide);
        }
        Ok(())
    }

    fn string(&mut self, text: &str) -> Result<(), EncodeError> {
        let length = text.len();
        let narrow = i16::try_from(length).map_err(|_| EncodeError::TooLong(length))?;
        if self.flexible {
            put_varint(&mut self.head, u32::from(narrow.cast_unsigned()) + 1);
        } else {
            self.head.put_i16(narrow);
        }
        self.head.put_slice(text.as_bytes());
        Ok(())
    }
}

fn put_varint(bytes: &mut BytesMut, mut value: u32) {
    while value >= 0x80 {
        bytes.put_u8(u8::try_from(value & 0x7f).unwrap_or(0x7f) | 0x80);
        value >>= 7;
    }
    bytes.put_u8(u8::try_from(value).unwrap_or(0x7f));
}
