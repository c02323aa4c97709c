//! Producer ids (KIP-98). Brokers allocate them in blocks through Raft (KIP-730), so a cluster
//! never issues an id twice.

use std::ops::Range;
use std::time::Duration;

use rivven_core_types::ProducerId;
use rivven_isr::LocalBroker;
use rivven_metadata::{Command, CommandResult};
use tokio::sync::Mutex;

use crate::error::CoordinatorError;
use crate::raft::proposals::MetadataProposer;

/// This broker's block of unused producer ids.
#[derive(Debug, Default)]
pub(crate) struct ProducerIds {
    // The lock is deliberately held during the proposal: one block is allocated at a time, and
    // concurrent callers take their ids from it.
    block: Mutex<Range<i64>>,
}

impl ProducerIds {
    /// Returns the next id. Allocates a new block if the current one is used up.
    pub(crate) async fn next(
        &self,
        local: LocalBroker,
        proposer: &MetadataProposer,
        deadline: Duration,
    ) -> Result<ProducerId, CoordinatorError> {
        let mut block = self.block.lock().await;
        if let Some(id) = block.next() {
            return Ok(ProducerId::new(id));
        }
        let command = Command::AllocateProducerIds {
            broker: local.id,
            node_epoch: local.node_epoch,
        };
        match proposer.commit(&command, deadline).await?.result {
            CommandResult::ProducerIdBlock { first, len } => {
                let first = first.get();
                *block = first.saturating_add(1)..first.saturating_add(i64::from(len));
                Ok(ProducerId::new(first))
            }
            other => Err(CoordinatorError::UnexpectedAnswer(format!("{other:?}"))),
        }
    }
}
