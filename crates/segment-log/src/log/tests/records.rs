//! The record-level API.

use rivven_core_types::limits::MAX_RECORD_BATCH_BYTES;
use rivven_core_types::test_util::DiskFault;
use rivven_core_types::{Bytes, Rng};

use crate::RecordError;
use crate::tests::*;

#[test]
fn flushed_records_survive_a_power_loss_and_are_read_from_any_offset() {
    let vfs = MemVfs::new();
    let (mut log, _) = open(&vfs);
    assert_eq!(log.append(Some(b"key"), b"").unwrap(), o(0));
    for _ in 0..9 {
        log.append_batch(&batch(3, b"value", 0)).unwrap();
    }
    assert_eq!(log.flush().unwrap(), o(28));
    assert!(segment_files(&vfs).len() > 1);

    let (log, _) = open(&vfs.lose_power(&mut Rng::new(0)));
    for from in 0..=28 {
        let offsets = log.records(o(from)).map(|r| r.unwrap().offset.get());
        assert!(offsets.eq(from..28), "from {from}");
    }
    let first = log.records(o(0)).next().unwrap().unwrap();
    assert_eq!(first.key.as_deref(), Some(&b"key"[..]));
    assert_eq!(first.value, Some(Bytes::new()));
    let beyond: Vec<_> = log.records(o(29)).collect();
    assert!(matches!(
        beyond[..],
        [Err(RecordError::Log(LogError::OutOfRange { .. }))]
    ));
}

#[test]
fn an_oversized_record_is_rejected_and_appends_continue_in_the_last_epoch() {
    let (mut log, _) = open(&MemVfs::new());
    fill(&mut log, 4, 1);
    let rejected = log.append(None, &vec![0; MAX_RECORD_BATCH_BYTES]);
    assert!(matches!(rejected, Err(RecordError::Batch(_))));
    assert_eq!(log.append(None, b"v").unwrap(), o(2));
    assert_eq!(log.last_epoch(), Some(e(4)));
}

#[test]
fn a_flush_after_a_failed_flush_fails_too() {
    let vfs = MemVfs::new();
    let (mut log, _) = open(&vfs);
    log.append(None, b"v").unwrap();
    vfs.inject("logs", DiskFault::FailSync);
    log.flush().unwrap_err();
    vfs.heal();
    log.flush().unwrap_err();
}

#[test]
fn reading_stops_with_an_error_at_a_compressed_batch() {
    let (mut log, _) = open(&MemVfs::new());
    log.append(None, b"plain").unwrap();
    let mut gzip = batch(1, b"v", 0).bytes().to_vec();
    gzip[22] = 1;
    let crc = crc32c::crc32c(&gzip[21..]);
    gzip[17..21].copy_from_slice(&crc.to_be_bytes());
    let gzip = RecordBatch::split_from(&mut gzip.into()).unwrap();
    log.append_batch(&gzip).unwrap();
    let read: Vec<_> = log.records(o(0)).collect();
    assert!(matches!(read[..], [Ok(_), Err(RecordError::Compressed { at, .. })] if at == o(1)));
}
