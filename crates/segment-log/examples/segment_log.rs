//! Appends records to a log, makes them durable, reopens the log and reads them back.

use rivven_segment_log::{Offset, PartitionId, ReplicaLog, SegmentLogStore, TopicId};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    // A log is named by any 16 bytes and a partition index.
    let partition = PartitionId::new(TopicId::from_bytes([1; 16]), 0);

    let store = SegmentLogStore::open_dir(dir.path())?;
    let (mut log, _) = store.open_log(partition)?;
    log.append(Some(b"order-1"), b"created")?;
    log.append(None, b"paid")?;
    log.flush()?; // Both records now survive a power loss.
    drop((log, store)); // Unlocks the directory.

    let store = SegmentLogStore::open_dir(dir.path())?;
    let (log, truncated_bytes) = store.open_log(partition)?;
    assert_eq!((log.log_end(), truncated_bytes), (Offset::new(2)?, 0));
    let mut values = Vec::new();
    for record in log.records(log.log_start()) {
        let record = record?;
        println!("{}: {:?} = {:?}", record.offset, record.key, record.value);
        values.extend(record.value);
    }
    assert_eq!(values, ["created", "paid"]);
    Ok(())
}
