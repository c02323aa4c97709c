//! The rules of a cleaning, on a list of batches.

use crate::batch::{BatchBuilder, BatchError, BatchHeader, RecordBatch};
use crate::cluster::epochs::LeaderEpoch;
use crate::cluster::ids::ProducerEpoch;
use crate::compaction::*;

fn o(offset: i64) -> Offset {
    Offset::new(offset).unwrap()
}

/// A codec that reverses the bytes.
#[derive(Debug)]
struct Reverse;

impl RecordCodecs for Reverse {
    fn decompress(&self, codec: Compression, payload: &[u8], _max: usize) -> Option<Vec<u8>> {
        self.compress(codec, payload)
    }

    fn compress(&self, _codec: Compression, plain: &[u8]) -> Option<Vec<u8>> {
        Some(plain.iter().rev().copied().collect())
    }
}

#[derive(Default)]
struct Log {
    batches: Vec<RecordBatch>,
    state: CompactionState,
}

impl Log {
    /// One batch per word and one record per letter. A capital is a tombstone, and `_` has no key.
    /// A batch that starts with `*` is compressed.
    fn of(words: &str) -> Self {
        let mut log = Self::default();
        for word in words.split(' ') {
            log.push(BatchBuilder::new(0), word);
        }
        log
    }

    fn push(&mut self, mut builder: BatchBuilder, word: &str) {
        for letter in word.trim_start_matches('*').bytes() {
            let key = [letter.to_ascii_lowercase()];
            let value = (!letter.is_ascii_uppercase()).then_some(&b"v"[..]);
            builder = builder.record(0, (letter != b'_').then_some(&key), value);
        }
        let mut bytes = builder.build().unwrap().bytes().to_vec();
        if word.starts_with('*') {
            bytes[22] = 1;
            bytes[61..].reverse();
            let crc = crc32c::crc32c(&bytes[21..]);
            bytes[17..21].copy_from_slice(&crc.to_be_bytes());
        }
        let batch = RecordBatch::split_from(&mut bytes.into()).unwrap();
        self.batches
            .push(batch.restamped(self.end(), LeaderEpoch::new(0)));
    }

    fn end(&self) -> Offset {
        let last = self.batches.last();
        last.map_or(Offset::ZERO, |batch| batch.header().end_offset().unwrap())
    }

    fn request(&self, now: i64) -> CleaningRequest {
        let mut config = CleanupConfig::compacted();
        config.delete_retention_ms = 100;
        CleaningRequest::new(config, UnixMillis(now), self.end())
    }

    fn clean(&mut self, request: &CleaningRequest) -> CleaningProgress {
        let mut cleaning = Cleaning::new(&self.state, request, o(0), self.end());
        let _all_fit = self.batches.iter().all(|batch| cleaning.map(batch));
        for batch in std::mem::take(&mut self.batches) {
            cleaning.filter(&batch, &mut self.batches);
        }
        cleaning.close_gap(&mut self.batches);
        cleaning.finish(&mut self.state, request.now)
    }

    /// The notation of [`Log::of`], with `.` for an offset without a record.
    fn text(&self) -> String {
        let word = |batch: &RecordBatch| {
            let batch = RecordBatch::split_stored(&mut batch.bytes().clone()).unwrap();
            let (header, mut plain) = (batch.header(), batch.payload().to_vec());
            let mut word = vec![b'.'; usize::try_from(header.last_offset_delta).unwrap() + 1];
            let is_compressed = header.compression() != Compression::None;
            if is_compressed {
                plain.reverse();
            }
            for record in batch.records_of(&plain).map(Result::unwrap) {
                let letter = record.key.map_or(b'_', |key| key[0]);
                word[usize::try_from(record.offset - header.base_offset).unwrap()] = record
                    .value
                    .map_or_else(|| letter.to_ascii_uppercase(), |_| letter);
            }
            "*".repeat(is_compressed.into()) + &String::from_utf8(word).unwrap()
        };
        self.batches.iter().map(word).collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn superseded_records_go_and_removed_batches_become_one_gap() {
    let mut log = Log::of("a_bc a b ab b");
    log.clean(&log.request(0));
    assert_eq!(log.text(), "._.c .. a. b");
    let gap = &log.batches[1];
    assert_eq!(gap.gap_from(o(5)).unwrap().header().base_offset, 5);
    assert_eq!(
        (gap.gap_from(o(6)), log.batches[0].gap_from(o(2))),
        (None, None)
    );
    for batch in &log.batches[..3] {
        let as_produced = RecordBatch::split_from(&mut batch.bytes().clone());
        assert!(matches!(as_produced, Err(BatchError::Inconsistent(_))));
    }
}

#[test]
fn salvaged_and_lost_offsets_do_not_become_ordinary_gaps() {
    for hole in [RecordBatch::salvaged, RecordBatch::lost] {
        let hole = hole(o(1), o(3)).unwrap();
        let hole = hole.restamped(o(1), LeaderEpoch::new(0));
        let mut log = Log::of("a");
        log.batches.push(hole.clone());
        log.push(BatchBuilder::new(0), "a");
        log.push(BatchBuilder::new(0), "a");
        log.clean(&log.request(0));
        assert_eq!(log.text(), ". .. . a");
        assert_eq!(log.batches[1].bytes(), hole.bytes());
    }
}

#[test]
fn a_gap_has_one_epoch_and_fits_its_header() {
    let gap = |base: i64, last_offset_delta, leader_epoch| {
        RecordBatch::empty(&BatchHeader {
            base_offset: base,
            last_offset_delta,
            leader_epoch,
            ..*Log::of("a").batches[0].header()
        })
    };
    let (half, most) = (1 << 30, i32::MAX / 2);
    let mut log = Log::default();
    log.batches.extend([gap(0, most, 0), gap(half, most, 0)]);
    log.batches
        .extend([gap(2 * half, 0, 0), gap(2 * half + 1, 0, 1)]);
    let expected = [&[gap(0, i32::MAX, 0)], &log.batches[2..]].concat();
    let mut request = log.request(0);
    request.key_map_bytes = 0;
    log.clean(&request);
    assert_eq!(log.batches, expected);
}

#[test]
fn a_tombstone_stays_for_its_retention_and_for_followers_and_as_the_last_record() {
    let mut log = Log::of("abc A B C");
    for now in [1_000, 1_099] {
        log.clean(&log.request(now));
        assert_eq!(log.text(), "... A B C");
    }
    let mut request = log.request(1_100);
    request.tombstone_limit = o(4);
    log.clean(&request);
    assert_eq!(
        (log.text().as_str(), log.state.horizon()),
        (".... B C", o(4))
    );
    log.clean(&log.request(1_100));
    assert_eq!(
        (log.text().as_str(), log.state.horizon()),
        ("..... C", o(5))
    );
    assert!(log.state.is_settled(log.end()));
    log.push(BatchBuilder::new(0), "d");
    log.clean(&log.request(1_100));
    assert_eq!(log.text(), "...... d");
}

#[test]
fn no_tombstone_is_dropped_behind_a_batch_that_was_undecodable() {
    let mut log = Log::of("B *ac A d");
    for now in [0, 500] {
        log.clean(&log.request(now));
    }
    assert_eq!(log.text(), ". *ac A d");
    for (now, text) in [(600, ". *ac A d"), (700, ". *.c A d"), (800, ". *.c . d")] {
        let mut request = log.request(now);
        request.codecs = Some(Arc::new(Reverse));
        log.clean(&request);
        assert_eq!(log.text(), text);
    }
}

#[test]
fn a_key_map_smaller_than_one_batch_finishes_in_several_cleanings() {
    let mut log = Log::of("abcdefgh abcdefgh");
    let mut request = log.request(0);
    request.key_map_bytes = 0;
    let full = (0..20).take_while(|_| log.clean(&request) == CleaningProgress::KeyMapFull);
    assert_eq!(full.count(), 5);
    assert_eq!(log.text(), "........ abcdefgh");
}

#[test]
fn only_the_last_batches_of_live_producers_keep_their_headers() {
    let mut log = Log::default();
    for (id, sequence) in [(1, 0), (1, 1), (2, 0), (2, 1), (3, 0), (4, 0)] {
        let (id, epoch) = (ProducerId::new(id), ProducerEpoch::new(0));
        log.push(BatchBuilder::new(0).producer(id, epoch, sequence), "a");
    }
    let mut request = log.request(0);
    request.producers = [(ProducerId::new(1), Some(o(1))), (ProducerId::new(2), None)].into();
    log.clean(&request);
    let headers = log.batches.iter().map(RecordBatch::header);
    let producers: Vec<_> = headers.map(|h| (h.producer_id, h.base_sequence)).collect();
    let gap = (-1, -1);
    assert_eq!(producers, [gap, (1, 1), gap, (2, 1), gap, (4, 0)]);
}

#[test]
fn a_batch_of_hundreds_of_records_is_filtered_to_its_end() {
    let mut log = Log::of(&format!("x{}y", "ab".repeat(100)));
    log.clean(&log.request(0));
    assert_eq!(log.text(), format!("x{}aby", ".".repeat(198)));
}
