//! The entries for the journal's next frame.

use std::sync::Arc;

use rivven_core_types::PartitionId;

use super::Unsettled;

#[derive(Debug, Default)]
pub(super) struct Staged {
    frame: Vec<u8>,
    /// The log of each part of `frame`, with the length of that part.
    parts: Vec<(Arc<Unsettled>, usize)>,
}

impl Staged {
    pub(super) fn frame(&self) -> &[u8] {
        &self.frame
    }

    pub(super) fn logs(&self) -> impl ExactSizeIterator<Item = &Unsettled> {
        self.parts.iter().map(|(log, _)| &**log)
    }

    /// Adds the entries of one flush. They may repeat bytes of an earlier flush, which a replay then writes twice.
    pub(super) fn add(&mut self, entries: &[u8], log: &Arc<Unsettled>) {
        self.frame.extend_from_slice(entries);
        self.parts.push((Arc::clone(log), entries.len()));
    }

    pub(super) fn remove(&mut self, partition: PartitionId) {
        let mut position = 0;
        self.parts.retain(|(log, length)| {
            let stays = log.partition != partition;
            if stays {
                position += length;
            } else {
                self.frame.drain(position..position + length);
            }
            stays
        });
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rivven_core_types::TopicId;

    use super::*;
    use crate::disk::sync_gate::SyncGate;

    #[test]
    fn a_log_that_leaves_takes_all_its_entries_and_no_others() {
        let partition = |index| PartitionId::new(TopicId::from_bytes([1; 16]), index);
        let mut staged = Staged::default();
        for (index, entries) in [(0, "a"), (1, "bb"), (2, "ccc"), (1, "dddd"), (3, "e")] {
            let log = Unsettled {
                partition: partition(index),
                is_lazy: false,
                dir: Path::new("log").into(),
                files: Vec::new(),
                dir_entries: 0,
                gate: SyncGate::default(),
            };
            staged.add(entries.as_bytes(), &Arc::new(log));
        }
        staged.remove(partition(1));
        assert_eq!(staged.frame(), b"accce");
        assert!(
            staged
                .logs()
                .map(|log| log.partition)
                .eq([0, 2, 3].map(partition))
        );
    }
}
