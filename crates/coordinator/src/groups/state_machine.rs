//! The state machine of Raft group 1. It holds the consumer groups and the transactions, so that one
//! entry decides a transaction and publishes its offsets.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use rivven_consumer_groups::{Batch, GroupsStateMachine, GroupsWatch};
use rivven_core_types::{
    Admission, ApplyStop, CommittedEntry, FrozenState, LogIndex, RestoreError, StateMachine,
};
use rivven_transactions::{TransactionsState, TransactionsWatch};

/// Where the state machine publishes.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedState {
    pub(crate) groups: GroupsWatch,
    pub(crate) transactions: TransactionsWatch,
    pub(crate) transaction_bytes: Arc<AtomicUsize>,
}

impl SharedState {
    pub(crate) fn state_machine(&self) -> Box<dyn StateMachine> {
        Box::new(Machine {
            groups: GroupsStateMachine::new(self.groups.publisher()),
            transactions: TransactionsState::default(),
            shared: self.clone(),
        })
    }
}

#[derive(Debug)]
struct Machine {
    groups: GroupsStateMachine,
    transactions: TransactionsState,
    shared: SharedState,
}

impl Machine {
    fn apply_entry(&mut self, entry: &CommittedEntry) -> Result<Bytes, ApplyStop> {
        if !TransactionsState::owns(&entry.command) {
            return self.groups.apply_entry(entry);
        }
        let result = self.transactions.apply(entry, &mut self.groups)?;
        self.groups.advance(entry.index);
        Ok(result)
    }

    fn publish_transactions(&self) {
        self.shared.transactions.publish(&self.transactions);
        let bytes = self.transactions.size_bytes();
        (self.shared.transaction_bytes).store(bytes, Ordering::Relaxed);
    }
}

impl StateMachine for Machine {
    fn apply(&mut self, batch: &[CommittedEntry]) -> Result<Vec<Bytes>, ApplyStop> {
        let before = self.transactions.applied();
        let results = batch.iter().map(|entry| self.apply_entry(entry));
        let results = results.collect::<Result<_, _>>()?;
        // The offsets come first, so that whoever sees a decision also sees them.
        if !batch.is_empty() {
            self.groups.publish();
        }
        if self.transactions.applied() != before {
            self.publish_transactions();
        }
        Ok(results)
    }

    fn admission(&self) -> Admission {
        |command| {
            if TransactionsState::owns(command) {
                return TransactionsState::check(command);
            }
            Batch::decode(command).map(drop).map_err(|e| e.to_string())
        }
    }

    fn freeze(&self) -> Arc<dyn FrozenState> {
        // Until the first transaction, builds without transactions can read the image.
        if self.transactions.applied() == LogIndex::default() {
            return self.groups.freeze();
        }
        Arc::new(Image(self.groups.freeze(), self.transactions.clone()))
    }

    fn restore(&self, image: &mut dyn Read) -> Result<Box<dyn StateMachine>, RestoreError> {
        let groups = self.groups.restored(image)?;
        let mut first = Vec::new();
        let transactions = match image.take(1).read_to_end(&mut first)? {
            0 => TransactionsState::default(),
            _ => TransactionsState::read_from(&mut first.as_slice().chain(image))?,
        };
        Ok(Box::new(Self {
            groups,
            transactions,
            shared: self.shared.clone(),
        }))
    }

    fn installed(&mut self) {
        self.groups.publish();
        self.publish_transactions();
    }

    fn hash(&self) -> u64 {
        self.groups.hash().wrapping_add(self.transactions.hash())
    }
}

/// The image of the groups, followed by that of the transactions.
struct Image(Arc<dyn FrozenState>, TransactionsState);

impl FrozenState for Image {
    fn write_to(&self, sink: &mut dyn io::Write) -> io::Result<()> {
        self.0.write_to(sink)?;
        self.1.write_to(sink)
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
}
