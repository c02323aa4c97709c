//! The transactions in a producer table: which are open, and each producer's last marker.

use std::collections::VecDeque;

use rivven_core_types::transaction::{Marker, Producer, Protocol, TransactionNumber};
use rivven_core_types::{MonoTime, Offset, ProducerEpoch, ProducerId};

use super::encoding::take;
use crate::core::sorted_deque::SortedDeque;

/// A transaction that has records in the log and no marker.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Open {
    pub(crate) producer: Producer,
    pub(crate) first: Offset,
    /// The last stable offset that it allows. That is `first`, or the end of the salvaged gap
    /// inside which it begins. Reads and uploads cannot stop inside a batch.
    pub(crate) unstable_from: Offset,
    /// The transaction's number. The log does not hold it, so only a replica that has asked the
    /// coordinator knows it.
    pub(crate) number: Option<TransactionNumber>,
    /// When this replica first saw the transaction.
    pub(crate) seen: Option<MonoTime>,
    /// When the leader last asked the coordinator about it.
    pub(crate) asked: Option<MonoTime>,
}

impl Open {
    /// Whether a batch of `producer` is known to belong to this transaction. In protocol V1 only
    /// the coordinator can say so, because the log may have lost a marker between the transaction's
    /// records and that batch.
    pub(crate) fn is_continued_by(&self, producer: Producer, protocol: Protocol) -> bool {
        self.producer == producer && (protocol != Protocol::V1 || self.number.is_some())
    }
}

/// A producer's last marker.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LastMarker {
    /// Its epoch and number, by which the markers of a producer are ordered.
    pub(crate) rank: (ProducerEpoch, TransactionNumber),
    pub(crate) offset: Offset,
}

impl LastMarker {
    pub(crate) fn end(&self) -> Offset {
        self.offset.checked_add(1).unwrap_or(Offset::MAX)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Transactions {
    /// The open transactions by first offset.
    open: SortedDeque<Offset, Open>,
    first_offsets: SortedDeque<ProducerId, Offset>,
    markers: SortedDeque<ProducerId, LastMarker>,
    /// The transactions whose marker may be uncommitted, each as its first offset and its marker's
    /// offset. Both offsets ascend, because a transaction that lies inside another one never
    /// determines the last stable offset and is left out.
    ending: VecDeque<(Offset, Offset)>,
    /// The offset after the last transactional batch or marker.
    pub(crate) end: Offset,
    /// The offset after the last marker whose producer was evicted.
    pub(crate) forgotten_to: Offset,
    /// The end of the last offsets that a salvage has given up. They may have had markers.
    pub(crate) salvaged_to: Offset,
}

pub(super) static NONE: Transactions = Transactions {
    open: SortedDeque::new(),
    first_offsets: SortedDeque::new(),
    markers: SortedDeque::new(),
    ending: VecDeque::new(),
    end: Offset::ZERO,
    forgotten_to: Offset::ZERO,
    salvaged_to: Offset::ZERO,
};

impl Transactions {
    pub(crate) fn open_count(&self) -> usize {
        self.open.len()
    }

    pub(crate) fn open_of(&self, id: ProducerId) -> Option<&Open> {
        self.open.get(self.first_offsets.get(&id)?)
    }

    pub(crate) fn open_mut(&mut self, id: ProducerId) -> Option<&mut Open> {
        self.open.get_mut(self.first_offsets.get(&id)?)
    }

    /// The open transactions, oldest first.
    pub(crate) fn all_open(&self) -> impl Iterator<Item = &Open> {
        self.open.iter().map(|(_, open)| open)
    }

    pub(crate) fn all_open_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut Open> {
        self.open.values_mut()
    }

    pub(crate) fn last_marker(&self, id: ProducerId) -> Option<&LastMarker> {
        self.markers.get(&id)
    }

    /// The first offset of the oldest transaction that has no marker below `high_watermark`.
    pub(crate) fn first_unstable(&self, high_watermark: Offset) -> Option<Offset> {
        let ending = self.ending.get(self.settled(high_watermark));
        let open = self.all_open().next().map(|open| open.unstable_from);
        open.into_iter()
            .chain(ending.map(|(first, _)| *first))
            .min()
    }

    fn settled(&self, high_watermark: Offset) -> usize {
        self.ending
            .partition_point(|(_, marker)| *marker < high_watermark)
    }

    /// Frees the transactions whose markers are committed.
    pub(crate) fn settle(&mut self, high_watermark: Offset) {
        self.ending.drain(..self.settled(high_watermark));
        if self.ending.len() < self.ending.capacity() / 8 {
            self.ending.shrink_to_fit();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        let entries = self.open.len() + self.markers.len() + self.ending.len();
        entries == 0 && self.salvaged_to == Offset::ZERO
    }

    /// Opens a transaction at `first`, unless the producer has one.
    pub(super) fn begin(&mut self, producer: Producer, first: Offset) {
        if self.first_offsets.get(&producer.id).is_none() {
            self.first_offsets.insert(producer.id, first);
            let open = Open {
                producer,
                first,
                unstable_from: first,
                number: None,
                seen: None,
                asked: None,
            };
            self.open.insert(first, open);
        }
    }

    /// Records a marker at `offset`. It ends its producer's open transaction, if there is one.
    pub(super) fn finish(&mut self, marker: &Marker, offset: Offset) {
        let id = marker.producer.id;
        let rank = (marker.producer.epoch, marker.number);
        let new = LastMarker { rank, offset };
        let last = self.markers.get_or_insert_with(id, || new);
        (last.rank, last.offset) = (last.rank.max(rank), offset);
        self.end = new.end();
        if let Some((_, first)) = self.first_offsets.remove(&id) {
            let ended = self.open.remove(&first);
            let first = ended.map_or(first, |(_, open)| open.unstable_from);
            let outer = self.ending.partition_point(|(other, _)| *other < first);
            self.ending.truncate(outer);
            self.ending.push_back((first, offset));
        }
    }

    pub(super) fn forget(&mut self, id: ProducerId) {
        if let Some((_, marker)) = self.markers.remove(&id) {
            self.forgotten_to = self.forgotten_to.max(marker.end());
        }
    }

    /// Drops the open transactions, which are known to have ended.
    pub(super) fn close_all(&mut self) {
        (self.open, self.first_offsets) = (SortedDeque::new(), SortedDeque::new());
    }

    /// Drops a producer's open transaction without a marker.
    pub(super) fn close(&mut self, id: ProducerId) {
        if let Some((_, first)) = self.first_offsets.remove(&id) {
            let _ended = self.open.remove(&first);
        }
    }

    /// Drops all that names a producer.
    pub(super) fn forget_all(&mut self) {
        self.close_all();
        self.markers = SortedDeque::new();
    }

    /// The format is in docs/internals/formats.md.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX).to_be_bytes();
        out.extend(self.end.get().to_be_bytes());
        out.extend(count(self.open.len()));
        for open in self.all_open() {
            out.extend(open.producer.id.get().to_be_bytes());
            out.extend(open.producer.epoch.get().to_be_bytes());
            out.extend(open.first.get().to_be_bytes());
        }
        out.extend(count(self.markers.len()));
        for (id, LastMarker { rank, offset }) in self.markers.iter() {
            out.extend(id.get().to_be_bytes());
            out.extend(rank.0.get().to_be_bytes());
            out.extend(rank.1.get().to_be_bytes());
            out.extend(offset.get().to_be_bytes());
        }
        out.extend(count(self.ending.len()));
        for (first, marker) in &self.ending {
            out.extend(first.get().to_be_bytes());
            out.extend(marker.get().to_be_bytes());
        }
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let offset = |bytes: &mut &[u8]| Offset::new(i64::from_be_bytes(take(bytes)?)).ok();
        let producer = |bytes: &mut &[u8]| {
            let id = ProducerId::new(i64::from_be_bytes(take(bytes)?));
            let epoch = ProducerEpoch::new(i16::from_be_bytes(take(bytes)?));
            Some(Producer::new(id, epoch))
        };
        let mut all = NONE.clone();
        all.end = offset(bytes)?;
        for _ in 0..u32::from_be_bytes(take(bytes)?) {
            all.begin(producer(bytes)?, offset(bytes)?);
        }
        for _ in 0..u32::from_be_bytes(take(bytes)?) {
            let producer = producer(bytes)?;
            let number = TransactionNumber::new(i32::from_be_bytes(take(bytes)?));
            let (rank, offset) = ((producer.epoch, number), offset(bytes)?);
            all.markers.insert(producer.id, LastMarker { rank, offset });
        }
        for _ in 0..u32::from_be_bytes(take(bytes)?) {
            all.ending.push_back((offset(bytes)?, offset(bytes)?));
        }
        Some(all)
    }
}
