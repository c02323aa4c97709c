//! The log entries that move a group to another `STATE_VERSION`, and the image of a state that waits
//! for them.
//!
//! ```text
//! entry:  3 | postcard Entry
//! image:  3 | length u64 | wire record Interim | record of the state
//! ```
//!
//! A build that knows only the records of [`record`](super::record) stops at either.

use bytes::Bytes;
use rivven_core_types::wire::{self, WireError};
use serde::{Deserialize, Serialize};

use super::record::PLAIN;

const TAG: u8 = 3;

/// One step of a switch, and the versions of the build that wrote it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) state_version: u32,
    pub(crate) command_version: u32,
    pub(crate) step: Step,
}

/// A switch is one `Begin`, the parts of a record of the state, and one `End`. `begin` is the log
/// index of its `Begin`. A command or another `Begin` in between abandons it on every member.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Its result is the header of the record: the sessions at this entry.
    Begin,
    Part {
        begin: u64,
        offset: u64,
        bytes: Bytes,
    },
    /// Its result is [`SWITCHED`], or empty if the switch was abandoned.
    End { begin: u64, length: u64 },
}

pub(crate) const SWITCHED: Bytes = Bytes::from_static(&[PLAIN]);

impl Entry {
    pub(crate) fn is(command: &[u8]) -> bool {
        command.first() == Some(&TAG)
    }

    pub(crate) fn encode(&self) -> Result<Bytes, WireError> {
        wire::encode(TAG, self, usize::MAX)
    }

    pub(crate) fn decode(command: &[u8]) -> Result<Self, WireError> {
        wire::decode(TAG, command, usize::MAX)
    }
}

/// The parts of a switch that has begun.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Parts {
    begin: u64,
    length: u64,
    parts: Vec<Bytes>,
}

/// The switch in progress, if any. It depends only on the log, so it is the same on every member.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Staged(Option<Parts>);

impl Staged {
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn abandon(&mut self) {
        self.0 = None;
    }

    /// Applies the step at `index`, and returns the record of the state if that completes it.
    pub(crate) fn apply(&mut self, index: u64, step: Step) -> Option<Vec<u8>> {
        let continues = |parts: &Parts, at| (parts.begin, parts.length) == at;
        match step {
            Step::Begin => {
                self.0 = Some(Parts {
                    begin: index,
                    length: 0,
                    parts: Vec::new(),
                });
                None
            }
            Step::Part {
                begin,
                offset,
                bytes,
            } => {
                let staged = self
                    .0
                    .as_mut()
                    .filter(|it| continues(it, (begin, offset)))?;
                staged.length += bytes.len() as u64;
                staged.parts.push(bytes);
                None
            }
            Step::End { begin, length } => {
                let staged = self.0.take_if(|it| continues(it, (begin, length)))?;
                Some(staged.parts.concat())
            }
        }
    }
}

/// What a member's state is built on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Basis {
    /// This version's initial state. It is the group's state if the log began at this version.
    Initial,
    /// A state that this member has migrated by itself. Others may have another.
    Migrated,
    /// A state of this version that all members share.
    Shared,
}

/// What precedes the record in the image of a provisional state, or of one during a switch.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Interim {
    pub(crate) basis: Basis,
    pub(crate) staged: Staged,
}

impl Interim {
    pub(crate) fn encode(&self) -> Result<Vec<u8>, WireError> {
        let body = wire::encode(PLAIN, self, usize::MAX)?;
        Ok([&[TAG][..], &(body.len() as u64).to_le_bytes(), &body].concat())
    }

    /// Splits an image into its interim part, if it has one, and the record of the state.
    pub(crate) fn split(image: &[u8]) -> Result<(Option<Self>, &[u8]), WireError> {
        let Some((&TAG, rest)) = image.split_first() else {
            return Ok((None, image));
        };
        let parts = rest.split_first_chunk().and_then(|(length, rest)| {
            rest.split_at_checked(usize::try_from(u64::from_le_bytes(*length)).ok()?)
        });
        let cut = || WireError::Malformed("the image is cut short".to_owned());
        let (body, record) = parts.ok_or_else(cut)?;
        Ok((Some(wire::decode(PLAIN, body, usize::MAX)?), record))
    }
}
