//! Stores a log in a bucket, and reads it by offset and by time.

use std::sync::Arc;

use rivven_tiered_log::sim::MemoryStore;
use rivven_tiered_log::*;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let store = Arc::new(MemoryStore::new(1));
    let cluster = ClusterId::random(&OsEntropy);
    let partition = PartitionId::new(TopicId::random(&OsEntropy), 0);

    // `log` is all that you have to store elsewhere. It does not grow.
    let (mut log, mut head) = (RemoteLog::default(), ObjectId::default());
    let mut writer = Writer::new(cluster, partition, Offset::ZERO, &OsEntropy);
    for time in (0..1_000).map(|second| second * 1_000) {
        let batch = BatchBuilder::new(time).record(time, None, Some(b"tick"));
        let batch = batch.build()?.restamped(writer.end(), LeaderEpoch::new(0));
        writer.push(batch.bytes().clone(), Vec::new())?;
        let upload = writer.seal(UnixMillis(time), &OsEntropy)?;
        let chain = upload.store(&*store).await?;
        assert!(log.extend(head, chain));
        head = chain.head;
    }

    let reader = Arc::new(Reader::new(store, 16 << 20));
    let downloader = Arc::clone(&reader);
    tokio::spawn(async move { downloader.run().await });
    let found = reader.find_time(&log.chains, 41_500).await?;
    let offset = found.ok_or("no record is that new")?.offset;
    let slice = reader.read(&log.chains, offset, 1 << 20).await?;
    assert_eq!((offset.get(), slice.next.get()), (42, 43));
    println!("read {} bytes at offset {offset}", slice.bytes.len());
    Ok(())
}
