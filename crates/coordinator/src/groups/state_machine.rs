//! The state machine of Raft group 1. It holds the consumer groups and the transactions, so that one
//! entry decides a transaction and publishes its offsets. It also holds the share groups, whose ids
//! must differ from those of the consumer groups.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use rivven_consumer_groups::{Batch, GroupId, GroupsStateMachine, GroupsWatch};
use rivven_core_types::{
    Admission, ApplyStop, CommittedEntry, FrozenState, LogIndex, RestoreError, StateMachine,
};
use rivven_share_groups::{GroupNames, ShareState, ShareWatch};
use rivven_transactions::{TransactionsState, TransactionsWatch};

use super::budget::Budget;

/// Where the state machine publishes.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedState {
    pub(crate) groups: GroupsWatch,
    pub(crate) transactions: TransactionsWatch,
    pub(crate) shares: ShareWatch,
    /// How much of the budget the consumer groups must leave to the other two kinds.
    pub(crate) other_bytes: Arc<AtomicUsize>,
    /// Held while the three states are published, so that a backup finds them at one index.
    pub(crate) publishing: Arc<std::sync::Mutex<()>>,
    budget: Budget,
}

impl SharedState {
    pub(crate) fn new(max_bytes: usize) -> Self {
        let budget = Budget(max_bytes);
        let shared = Self {
            budget,
            ..Self::default()
        };
        shared.divide_budget();
        shared
    }

    /// The limit on the consumer groups.
    pub(crate) fn room_of_groups(&self) -> usize {
        let transactions = self.transactions.current().size_bytes();
        (self.budget).room([transactions, self.shares.current().size_bytes()])
    }

    pub(crate) fn room_of_transactions(&self) -> usize {
        let groups = self.groups.current().size_bytes();
        (self.budget).room([groups, self.shares.current().size_bytes()])
    }

    pub(crate) fn room_of_shares(&self) -> usize {
        let groups = self.groups.current().size_bytes();
        (self.budget).room([groups, self.transactions.current().size_bytes()])
    }

    fn divide_budget(&self) {
        let others = self.budget.0 - self.room_of_groups();
        self.other_bytes.store(others, Ordering::Relaxed);
    }

    pub(crate) fn state_machine(&self) -> Box<dyn StateMachine> {
        Box::new(Machine {
            groups: GroupsStateMachine::new(self.groups.publisher()),
            transactions: TransactionsState::default(),
            shares: ShareState::default(),
            shared: self.clone(),
        })
    }
}

#[derive(Debug)]
struct Machine {
    groups: GroupsStateMachine,
    transactions: TransactionsState,
    shares: ShareState,
    shared: SharedState,
}

struct Names<'a>(&'a mut GroupsStateMachine);

impl GroupNames for Names<'_> {
    fn reserve(&mut self, group: &str) -> bool {
        GroupId::new(group).is_ok_and(|id| self.0.reserve_id(id))
    }

    fn release(&mut self, group: &str) {
        if let Ok(id) = GroupId::new(group) {
            self.0.release_id(&id);
        }
    }
}

impl Machine {
    fn apply_entry(&mut self, entry: &CommittedEntry) -> Result<Bytes, ApplyStop> {
        let result = if TransactionsState::owns(&entry.command) {
            self.transactions.apply(entry, &mut self.groups)?
        } else if ShareState::owns(&entry.command) {
            self.shares.apply(entry, &mut Names(&mut self.groups))?
        } else {
            return self.groups.apply_entry(entry);
        };
        self.groups.advance(entry.index);
        Ok(result)
    }

    fn others_applied(&self) -> [LogIndex; 2] {
        [self.transactions.applied(), self.shares.applied()]
    }

    fn publish_others(&self) {
        self.shared.transactions.publish(&self.transactions);
        self.shared.shares.publish(&self.shares);
        self.shared.divide_budget();
    }
}

/// Reads a part of the image, unless the image ends before it.
fn optional<T: Default>(
    image: &mut dyn Read,
    read: fn(&mut dyn Read) -> Result<T, RestoreError>,
) -> Result<T, RestoreError> {
    let mut first = Vec::new();
    match image.take(1).read_to_end(&mut first)? {
        0 => Ok(T::default()),
        _ => read(&mut first.as_slice().chain(image)),
    }
}

impl StateMachine for Machine {
    fn apply(&mut self, batch: &[CommittedEntry]) -> Result<Vec<Bytes>, ApplyStop> {
        let before = self.others_applied();
        let results = batch.iter().map(|entry| self.apply_entry(entry));
        let results = results.collect::<Result<_, _>>()?;
        let _together = crate::sync::lock(&self.shared.publishing);
        // Publish the offsets first, so that a reader that sees a transaction's decision also sees
        // its offsets.
        if !batch.is_empty() {
            self.groups.publish();
        }
        if self.others_applied() != before {
            self.publish_others();
        }
        Ok(results)
    }

    fn admission(&self) -> Admission {
        |command| {
            if TransactionsState::owns(command) {
                return TransactionsState::check(command);
            }
            if ShareState::owns(command) {
                return ShareState::check(command);
            }
            Batch::decode(command).map(drop).map_err(|e| e.to_string())
        }
    }

    fn freeze(&self) -> Arc<dyn FrozenState> {
        let (transactions, shares) = (self.transactions.clone(), self.shares.clone());
        let mut parts = vec![
            self.groups.freeze(),
            Arc::new(transactions),
            Arc::new(shares),
        ];
        // Unused parts at the end are left out, so that builds without them can read the image.
        let unused = self.others_applied().into_iter().rev();
        let unused = unused.take_while(|index| *index == LogIndex::default());
        parts.truncate(parts.len() - unused.count());
        Arc::new(Image(parts))
    }

    fn restore(&self, image: &mut dyn Read) -> Result<Box<dyn StateMachine>, RestoreError> {
        let mut groups = self.groups.restored(image)?;
        let transactions = optional(image, TransactionsState::read_from)?;
        let shares = optional(image, ShareState::read_from)?;
        for (id, _) in shares.groups() {
            Names(&mut groups).reserve(id);
        }
        Ok(Box::new(Self {
            groups,
            transactions,
            shares,
            shared: self.shared.clone(),
        }))
    }

    fn installed(&mut self) {
        self.groups.publish();
        self.publish_others();
    }

    /// Every offset commit passes through here, and changes only maps in memory.
    fn is_quick(&self) -> bool {
        true
    }

    fn hash(&self) -> u64 {
        let others = self.transactions.hash().wrapping_add(self.shares.hash());
        self.groups.hash().wrapping_add(others)
    }
}

/// The images of the consumer groups, the transactions and the share groups, in this order.
struct Image(Vec<Arc<dyn FrozenState>>);

impl FrozenState for Image {
    fn write_to(&self, sink: &mut dyn io::Write) -> io::Result<()> {
        self.0.iter().try_for_each(|part| part.write_to(sink))
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::Term;

    use super::*;

    fn image(machine: &dyn StateMachine) -> Vec<u8> {
        let mut image = Vec::new();
        machine.freeze().write_to(&mut image).unwrap();
        image
    }

    #[test]
    fn the_image_is_that_of_the_groups_until_the_first_transaction_command() {
        let older = GroupsStateMachine::new(GroupsWatch::default().publisher());
        let empty = SharedState::default().state_machine();
        let mut machine = empty.restore(&mut &image(&older)[..]).unwrap();
        assert_eq!(image(&*machine), image(&older));
        assert_eq!(machine.hash(), older.hash());

        let renew_to_generation_5 = CommittedEntry {
            index: LogIndex::new(1),
            term: Term::default(),
            command: Bytes::from_static(&[128, 0, 0, 1, 7, 5]),
        };
        machine.apply(&[renew_to_generation_5]).unwrap();
        let (shared, bytes) = (SharedState::default(), image(&*machine));
        let mut restored = shared.state_machine().restore(&mut &bytes[..]).unwrap();
        restored.installed();
        assert_eq!(shared.transactions.current().generation(), 5);
        assert_eq!(restored.hash(), machine.hash());
        assert!(empty.restore(&mut &bytes[..bytes.len() - 1]).is_err());
    }

    #[test]
    fn a_share_group_and_a_consumer_group_never_have_one_id_even_after_a_restore() {
        use rivven_consumer_groups::{Committer, Epoch, Op};

        let commit = |id| {
            let by = Committer {
                member: None,
                instance: None,
                epoch: Epoch::new(-1),
            };
            let op = Op::Commit {
                group: GroupId::new(id).unwrap(),
                by,
                offsets: Vec::new(),
            };
            Batch {
                at: Default::default(),
                ops: vec![op],
            }
            .encode()
            .unwrap()
        };
        let share = |id, action: &[u8]| [&[192, 255, 127, 0, 0, 1, 1, id], action].concat().into();
        let (create, delete) = ([4, 0], [7]);
        let steps = [
            (share(b'a', &create), (0, 1)),
            (commit("a"), (0, 1)),
            (commit("b"), (1, 1)),
            (share(b'b', &create), (1, 1)),
            (share(b'a', &delete), (1, 0)),
            (commit("a"), (2, 0)),
        ];
        for restores in [false, true] {
            let shared = SharedState::default();
            let mut machine = shared.state_machine();
            for (index, (command, counts)) in (1..).zip(steps.clone()) {
                let (index, term) = (LogIndex::new(index), Term::default());
                machine
                    .apply(&[CommittedEntry {
                        index,
                        term,
                        command,
                    }])
                    .unwrap();
                let shares = shared.shares.current().groups().len();
                assert_eq!((shared.groups.current().group_count(), shares), counts);
                if restores {
                    machine = machine.restore(&mut &image(&*machine)[..]).unwrap();
                }
            }
        }
    }
}
