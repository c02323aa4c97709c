//! The snapshot format: a header, and then one record per id. Each is a little-endian `u32` length
//! followed by the versioned `wire` encoding. In a state that tracks starts, the header has a later
//! version, and each record is followed by its [`Starts`]. Once an id was removed early, the header
//! has the version after that, and the end of the fence follows it. While a transaction has anchors,
//! the header has a fourth version, and each record is followed by its [`Anchors`] too.

use std::io::{self, Read, Write};

use rivven_core_types::transaction::Producer;
use rivven_core_types::{FrozenState, LogIndex, RestoreError, wire};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::command::VERSION;
use crate::record::{Anchors, ProducerRecord, Starts};
use crate::state::TransactionsState;

/// The version of the header of a state that tracks starts.
const WITH_STARTS: u8 = VERSION + 1;
/// The version of the header of a state from which an id was removed early.
const WITH_FENCE: u8 = VERSION + 2;
/// The version of the header of a state in which a transaction has anchors.
const WITH_ANCHORS: u8 = VERSION + 3;
/// The maximum size of a record. It fits the three largest transactions that an id can have.
const MAX_RECORD_BYTES: u32 = 32 * 1024 * 1024;

#[derive(Serialize, Deserialize)]
struct Header {
    applied: LogIndex,
    generation: u64,
    records: u64,
    hash: u64,
}

impl FrozenState for TransactionsState {
    fn write_to(&self, sink: &mut dyn Write) -> io::Result<()> {
        let header = Header {
            applied: self.applied,
            generation: self.generation,
            records: self.records().len() as u64,
            hash: self.hash(),
        };
        let mut anchors = self.active().flat_map(ProducerRecord::anchors);
        let has_anchors = anchors.any(|anchors| anchors.bytes() > 0);
        let version = match (self.fenced_until, self.tracks_starts) {
            _ if has_anchors => WITH_ANCHORS,
            (Some(_), _) => WITH_FENCE,
            (None, true) => WITH_STARTS,
            (None, false) => VERSION,
        };
        write(sink, version, &header)?;
        if has_anchors {
            write(sink, VERSION, &(self.fenced_until, self.tracks_starts))?;
        } else if let Some(until) = self.fenced_until {
            write(sink, VERSION, &(until, self.tracks_starts))?;
        }
        for record in self.records() {
            write(sink, VERSION, record)?;
            if self.tracks_starts {
                let starts: Vec<&Starts> = record.starts().collect();
                write(sink, VERSION, &(record.aborted_by, starts))?;
            }
            if has_anchors {
                write(sink, VERSION, &Vec::from_iter(record.anchors()))?;
            }
        }
        Ok(())
    }
}

impl TransactionsState {
    /// Reads what [`FrozenState::write_to`] wrote, and nothing after it.
    ///
    /// # Errors
    /// The snapshot is truncated, corrupt, or from a later version.
    pub fn read_from(image: &mut dyn Read) -> Result<Self, RestoreError> {
        let bytes = read_bytes(image)?;
        let mut state = Self::default();
        let version = match bytes.first() {
            Some(&later @ (WITH_STARTS | WITH_FENCE | WITH_ANCHORS)) => later,
            _ => VERSION,
        };
        let header: Header = wire::decode(version, &bytes, bytes.len())?;
        state.tracks_starts = version == WITH_STARTS;
        if version == WITH_FENCE {
            let (until, tracks_starts) = read(image)?;
            (state.fenced_until, state.tracks_starts) = (Some(until), tracks_starts);
        } else if version == WITH_ANCHORS {
            (state.fenced_until, state.tracks_starts) = read(image)?;
        }
        (state.applied, state.generation) = (header.applied, header.generation);
        for _ in 0..header.records {
            let mut record: ProducerRecord = read(image)?;
            if state.tracks_starts {
                let (aborted_by, starts): (Option<Producer>, Vec<Starts>) = read(image)?;
                record.aborted_by = aborted_by;
                (record.starts_mut().zip(starts)).for_each(|(own, stored)| *own = stored);
            }
            if version == WITH_ANCHORS {
                let anchors: Vec<Anchors> = read(image)?;
                (record.anchors_mut().zip(anchors)).for_each(|(own, stored)| *own = stored);
            }
            state.put(record);
        }
        if state.hash() != header.hash {
            let reason = "the transactions do not match their hash";
            return Err(RestoreError::Malformed(reason.to_owned()));
        }
        Ok(state)
    }
}

fn write(sink: &mut dyn Write, version: u8, record: &impl Serialize) -> io::Result<()> {
    let bytes =
        wire::encode(version, record, MAX_RECORD_BYTES as usize).map_err(io::Error::other)?;
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    sink.write_all(&length.to_le_bytes())?;
    sink.write_all(&bytes)
}

fn read<T: DeserializeOwned>(image: &mut dyn Read) -> Result<T, RestoreError> {
    let bytes = read_bytes(image)?;
    Ok(wire::decode(VERSION, &bytes, bytes.len())?)
}

fn read_bytes(image: &mut dyn Read) -> Result<Vec<u8>, RestoreError> {
    let mut length = [0; 4];
    image.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length);
    // The buffer grows as bytes arrive, so a wrong length cannot force a large allocation.
    let mut bytes = Vec::new();
    let limit = length.min(MAX_RECORD_BYTES);
    image.take(limit.into()).read_to_end(&mut bytes)?;
    if bytes.len() != length as usize {
        let reason = "a record of the transactions is truncated or too long";
        return Err(RestoreError::Malformed(reason.to_owned()));
    }
    Ok(bytes)
}
