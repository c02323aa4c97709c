//! Serves deltas in chunks.

use bytes::Bytes;

use super::store::Store;
use crate::micros::Micros;
use crate::protocol::context::{Context, Incoming};
use crate::wire::message::Message;
use crate::wire::profile::Endpoint;
use crate::wire::state_message::{CHUNK_BYTES, DeltaId, Fetch, StateMessage};

/// Maximum number of deltas kept for transfers in progress. Further ones are encoded again for each
/// fetch, and start over if the state changes.
const MAX_KEPT: usize = 32;
/// Protocol periods without a fetch after which a delta is dropped.
const KEPT_FOR_PERIODS: u64 = 20;

#[derive(Debug)]
struct Upload {
    to: Endpoint,
    delta: DeltaId,
    bytes: Bytes,
    /// Whether the last chunk was sent. The delta is then needed only if chunks were lost.
    is_sent: bool,
    expires_at: Micros,
}

/// The deltas being fetched from this node. Keeping them lets a transfer finish although the owner
/// writes faster than its state travels.
#[derive(Debug, Default)]
pub(super) struct Uploads {
    kept: Vec<Upload>,
}

impl Uploads {
    pub(super) fn on_fetch(
        &mut self,
        cx: &mut Context<'_>,
        incoming: &Incoming,
        store: &Store,
        fetch: Fetch<'_>,
    ) {
        let to = incoming.sender;
        let is_same = |kept: &Upload| kept.to == to && kept.delta.stamp.owner == fetch.owner;
        let at = self.kept.iter().position(is_same);
        let kept = at.map(|at| self.kept.remove(at)).filter(|kept| {
            kept.delta.stamp.version == fetch.version && [0, fetch.held].contains(&kept.delta.base)
        });
        let Some(mut upload) = kept.or_else(|| encode(to, store, fetch)) else {
            return;
        };
        let (delta, outgoing) = (upload.delta, cx.reply_to(incoming));
        // If the version differs from the requested one, send only the first chunk. The requested
        // indexes do not apply to another version's delta.
        let is_expected = delta.stamp.version == fetch.version;
        let indexes = if is_expected { fetch.indexes } else { &[0] };
        for &index in indexes {
            if let Some(bytes) = upload.bytes.chunks(CHUNK_BYTES).nth(index.into()) {
                upload.is_sent |= index + 1 == delta.chunks;
                let chunk = StateMessage::Chunk {
                    delta,
                    index,
                    bytes,
                };
                cx.send_alone(&outgoing, Message::State(chunk));
            }
        }
        if delta.chunks > 1 {
            upload.expires_at = cx.now + cx.interval().times(KEPT_FOR_PERIODS);
            self.keep(upload);
        }
    }

    fn keep(&mut self, upload: Upload) {
        if self.kept.len() >= MAX_KEPT {
            let Some(at) = self.kept.iter().position(|kept| kept.is_sent) else {
                return;
            };
            self.kept.remove(at);
        }
        self.kept.push(upload);
    }

    pub(super) fn expire(&mut self, now: Micros) {
        self.kept.retain(|kept| kept.expires_at > now);
    }

    #[cfg(test)]
    pub(super) const fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }
}

/// Encodes the delta to the newest version, if that is newer than the one that `to` holds.
fn encode(to: Endpoint, store: &Store, fetch: Fetch<'_>) -> Option<Upload> {
    let is_newer = |(stamp, _): &(super::Stamp, _)| stamp.version > fetch.held;
    let (stamp, state) = store.get(fetch.owner).filter(is_newer)?;
    let base = state.base_for(fetch.held);
    let bytes = Bytes::from(state.delta_from(base));
    let chunks = u8::try_from(bytes.len().div_ceil(CHUNK_BYTES)).ok()?;
    Some(Upload {
        to,
        delta: DeltaId {
            stamp,
            base,
            chunks,
        },
        bytes,
        is_sent: false,
        expires_at: Micros(0),
    })
}
