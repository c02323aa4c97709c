//! The callers that wait for the result of a write or a deletion.

use rustc_hash::FxHashMap;

use crate::core::{AckId, Acked};
use crate::driver::api::Produced;
use crate::driver::api::write_order::WriteTurn;
use crate::driver::command::Responder;
use crate::error::ReplicationError;

#[derive(Default)]
pub(crate) struct PendingAcks {
    replies: FxHashMap<AckId, (Responder<Produced>, Option<WriteTurn>)>,
    next_id: AckId,
}

impl PendingAcks {
    /// Registers a caller, and returns the id under which the replica's state machine reports its
    /// result.
    pub(crate) fn register(&mut self, reply: Responder<Produced>) -> AckId {
        self.register_in_turn(reply, None)
    }

    /// Like [`Self::register`]. A refusal of the write stops those of later turns.
    pub(crate) fn register_in_turn(
        &mut self,
        reply: Responder<Produced>,
        turn: Option<WriteTurn>,
    ) -> AckId {
        let id = self.next_id;
        self.next_id += 1;
        let _previous = self.replies.insert(id, (reply, turn));
        id
    }

    pub(super) fn shrink(&mut self) {
        self.replies.shrink_to_fit();
    }

    /// Sends a caller its result, unless it already has one.
    pub(crate) fn complete(&mut self, id: AckId, result: Result<Acked, ReplicationError>) {
        if let Some((reply, turn)) = self.replies.remove(&id) {
            if let (Err(error), Some(turn)) = (&result, turn) {
                turn.failed(error);
            }
            let _gone = reply.send(result.map(|acked| Produced {
                base_offset: acked.base,
                log_start: acked.log_start,
            }));
        }
    }
}
