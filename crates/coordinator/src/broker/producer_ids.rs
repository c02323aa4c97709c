//! Producer ids (KIP-98). Brokers allocate them in blocks through Raft (KIP-730), so a cluster
//! never issues an id twice.

use std::ops::Range;
use std::time::Duration;

use rivven_core_types::{ProducerId, ProposeError};
use rivven_isr::LocalBroker;
use rivven_metadata::{Command, CommandResult};
use tokio::sync::Mutex;

use crate::error::CoordinatorError;
use crate::raft::proposals::MetadataProposer;

/// This broker's block of unused producer ids.
pub(crate) struct ProducerIds {
    // The lock is deliberately held during the proposal: one block is allocated at a time, and
    // concurrent callers take their ids from it.
    block: Mutex<Range<i64>>,
    /// Whether a recovery from a lost quorum has yet to move the producer ids past those that may
    /// have been issued.
    is_recovering: Box<dyn Fn() -> bool + Send + Sync>,
}

impl ProducerIds {
    pub(crate) fn new(is_recovering: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self {
            block: Mutex::default(),
            is_recovering: Box::new(is_recovering),
        }
    }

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
        let allocated = proposer.commit(&command, deadline).await?;
        if (self.is_recovering)() {
            let reason = "a recovery has yet to move the producer ids".to_owned();
            return Err(ProposeError::Unavailable { reason }.into());
        }
        match allocated.result {
            CommandResult::ProducerIdBlock { first, len } => {
                let first = first.get();
                *block = first.saturating_add(1)..first.saturating_add(i64::from(len));
                Ok(ProducerId::new(first))
            }
            other => Err(CoordinatorError::UnexpectedAnswer(format!("{other:?}"))),
        }
    }
}
