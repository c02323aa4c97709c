//! Members whose offsets are committed by transactions, against a running coordinator.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::transaction::{Outcome, Participant as _};
use rivven_core_types::{
    BoxFuture, CommittedEntry, LogIndex, ProducerId, ProposeError, Proposed, Proposer, RaftGroupId,
    Term, UnixMillis,
};

use super::world::group;
use crate::{
    ConsumerCoordinator, GroupError, GroupOffsets, GroupsStateMachine, LeaveRequest, Leaving,
    MemberError, OpResult, Request, StaticCatalog, TopicPartition,
};

const WAIT: Duration = Duration::from_secs(20);
const PRODUCER: ProducerId = ProducerId::new(7);

/// A log that the groups share with transactions.
#[derive(Clone)]
struct SharedLog(Arc<Mutex<GroupsStateMachine>>);

impl SharedLog {
    fn append<T>(&self, apply: impl FnOnce(&mut GroupsStateMachine, LogIndex) -> T) -> T {
        let mut machine = self.0.lock().unwrap();
        let index = LogIndex::new(machine.state().applied().get() + 1);
        let result = apply(&mut machine, index);
        machine.advance(index);
        machine.publish();
        result
    }

    fn stage(&self, coordinator: &ConsumerCoordinator, request: GroupOffsets) -> OpResult {
        let prepared = coordinator.prepare_offsets(request)?;
        let data = prepared.payload().unwrap();
        let staged = self.append(|machine, _| machine.stage(PRODUCER, "g", &data, UnixMillis(0)));
        prepared.results(&staged).into_iter().collect()
    }
}

impl Proposer for SharedLog {
    fn propose(
        &self,
        _: RaftGroupId,
        command: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Proposed, ProposeError>> {
        let proposed = self.append(|machine, index| {
            let term = Term::default();
            let entry = CommittedEntry {
                index,
                term,
                command,
            };
            let result = machine.apply_entry(&entry).unwrap();
            Proposed { index, result }
        });
        Box::pin(std::future::ready(Ok(proposed)))
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_rebalance_the_zombie_is_fenced_and_the_new_owner_waits() {
    for (outcome, resumes_at) in [(Outcome::Commit, 5), (Outcome::Abort, 1)] {
        let builder = ConsumerCoordinator::builder(StaticCatalog::new([("orders", 1)]));
        let log = SharedLog(Arc::new(Mutex::new(builder.state_machine())));
        let leads = || Some(Term::default());
        let coordinator = builder.start_on_raft(log.clone(), RaftGroupId::GROUPS, leads);
        let partition = TopicPartition::new("orders", 0).unwrap();
        let zombie = coordinator.join("g", ["orders"]).await.unwrap();
        let _held = zombie.wait_for(WAIT, |p| p.len() == 1).await.unwrap();
        zombie.commit(&partition, 1).await.unwrap();
        let at = |offset| zombie.offsets_for_transaction([(partition.clone(), offset)]);
        let (early, late) = (at(5).unwrap(), at(9).unwrap());
        assert_eq!(log.stage(&coordinator, early), Ok(()));

        let owner = coordinator.join("g", ["orders"]).await.unwrap();
        let members = vec![Leaving {
            member: Some(zombie.id().clone()),
            instance: None,
        }];
        let group = group("g");
        coordinator
            .call(Request::Leave(LeaveRequest { group, members }))
            .await;
        let _owned = owner.wait_for(WAIT, |p| p.len() == 1).await.unwrap();
        assert_eq!(
            log.stage(&coordinator, late),
            Err(GroupError::UnknownMember)
        );

        let error = owner.committed(&partition).await.unwrap_err();
        assert!(matches!(error, MemberError::Timeout { .. }), "{error}");
        assert!(error.to_string().contains("an open transaction"), "{error}");
        assert_eq!(at(9), Err(MemberError::NotOwned(partition.clone())));
        let mut waiting = Box::pin(owner.committed(&partition));
        tokio::time::timeout(WAIT, &mut waiting).await.unwrap_err();
        log.append(|machine, _| machine.resolve(PRODUCER, "g", outcome, UnixMillis(0)));
        assert_eq!(waiting.await, Ok(Some(resumes_at)));
    }
}
