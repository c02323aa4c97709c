//! Adapts the node's parts to the traits of the transaction coordinator and of replication.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{BoxFuture, ProducerId, Term, watch};
use rivven_transactions::{
    Enlistment, Inquiry, Resolution, TransactionAuthority, TransactionCoordinator,
    TransactionError, TransactionNumber,
};

use super::TransactionService;
use super::messages::{Answer, Call};
use crate::broker::producer_ids::ProducerIds;
use crate::broker::session::SessionStatus;
use crate::groups::Role;
use crate::raft::proposals::MetadataProposer;

/// Timeout of the allocation of a producer id.
const ALLOCATION_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct NewProducerIds {
    pub(super) ids: Arc<ProducerIds>,
    pub(super) session: watch::Receiver<SessionStatus>,
    pub(super) proposer: MetadataProposer,
}

impl rivven_transactions::ProducerIds for NewProducerIds {
    fn next(&self) -> BoxFuture<'static, Option<ProducerId>> {
        let (this, local) = (self.clone(), self.session.borrow().local);
        Box::pin(async move {
            let next = this.ids.next(local?, &this.proposer, ALLOCATION_TIMEOUT);
            // Bound the whole wait. Callers allocate one at a time, so their timeouts would
            // otherwise add up.
            let next = tokio::time::timeout(ALLOCATION_TIMEOUT, next);
            next.await.ok()?.ok()
        })
    }
}

impl Role for TransactionCoordinator {
    fn lead(&self, _: Term) {
        Self::lead(self);
    }

    fn resign(&self) {
        Self::resign(self);
    }

    fn is_leading(&self) -> bool {
        Self::is_leading(self)
    }
}

/// The calls work on any node.
impl TransactionAuthority for TransactionService {
    fn enlist(
        &self,
        mut enlistment: Enlistment,
    ) -> BoxFuture<'static, Result<TransactionNumber, TransactionError>> {
        let log_ends = std::mem::take(&mut enlistment.log_ends);
        let call = self.call(match self.may_track_starts() {
            true => Call::EnlistAt(enlistment, log_ends),
            false => Call::Enlist(enlistment),
        });
        Box::pin(async move {
            match call.await? {
                Answer::Enlisted(number) => Ok(number),
                _ => Err(TransactionError::Unavailable),
            }
        })
    }

    fn resolve(
        &self,
        inquiry: Inquiry,
    ) -> BoxFuture<'static, Result<Resolution, TransactionError>> {
        let call = self.call(match inquiry.first_record {
            first_record if self.may_report_gaps() => Call::ResolveAt {
                inquiry,
                first_record,
                log_end: inquiry.log_end,
                whole_from: inquiry.whole_from,
            },
            Some(first) if self.may_track_starts() => Call::ResolveFrom(inquiry, first),
            _ => Call::Resolve(inquiry),
        });
        Box::pin(async move {
            match call.await? {
                Answer::Resolved(resolution) => Ok(resolution),
                _ => Err(TransactionError::Unavailable),
            }
        })
    }
}
