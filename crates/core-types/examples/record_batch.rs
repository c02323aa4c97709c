//! Builds a Kafka record batch, assigns its offsets as a leader does, and decodes it again.

use rivven_core_types::{BatchBuilder, BatchError, Bytes, LeaderEpoch, Offset, split_batches};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let now = 1_700_000_000_000; // Timestamps are Unix milliseconds.
    let batch = BatchBuilder::new(now)
        .record(now, Some(b"order-1"), Some(b"created"))
        .record(now + 5, None, Some(b"paid"))
        .build()?;
    let stored = batch.restamped(Offset::new(42)?, LeaderEpoch::new(1));
    assert_eq!(stored.header().end_offset(), Some(Offset::new(44)?));

    // These are the bytes that Kafka sends and stores. Splitting them checks each batch's CRC.
    let bytes: Bytes = stored.bytes().clone();
    let mut read = Vec::new();
    for batch in split_batches(bytes.clone())? {
        for record in batch.records() {
            let record = record?;
            let value = String::from_utf8_lossy(record.value.unwrap_or_default());
            read.push(format!("{}: {value}", record.offset));
        }
    }
    println!("{read:?}");
    assert_eq!(read, ["42: created", "43: paid"]);

    let mut corrupt = bytes.to_vec();
    corrupt[70] ^= 1;
    let rejected = split_batches(corrupt.into());
    assert!(matches!(rejected, Err(BatchError::Crc { .. })));
    Ok(())
}
