//! Moves a topic and a group over a connection that fails, and keeps their offsets.

use std::sync::Arc;

use rivven_mirror::sim::{MemorySink, MemorySource};
use rivven_mirror::{
    BatchBuilder, Copier, CopierConfig, Group, GroupKind, Link, LinkConfig, Offset, PartitionId,
    Ports, Topic, TopicId,
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let source = Arc::new(MemorySource::new("old-cluster"));
    let orders = PartitionId::new(TopicId::from_bytes([1; 16]), 0);
    source.put_topic(Topic::new(orders.topic, "orders".parse()?, 1));
    let batch = BatchBuilder::new(0).record(0, None, Some(b"tea")).build()?;
    for _ in 0..1_000 {
        source.produce(orders, &batch)?;
    }
    source.delete_records(orders, Offset::new(300)?)?;
    let offsets = [(orders, Offset::new(400)?)].into();
    source.put_group(Group::new("billing", GroupKind::Consumer, offsets));
    source.fail(10, 1);

    let sink = Arc::new(MemorySink::default());
    let ports = Ports::new(source, sink.clone());
    let mut link = Link::new(LinkConfig::default(), ports.clone());
    let mut copier = Copier::new(CopierConfig::default(), ports);
    let cut_over = loop {
        copier.assign(&link.sync().await.topics, |_| true);
        tokio::time::sleep(copier.round().await).await;
        match link.promote().await {
            Ok(cut_over) => break cut_over,
            Err(refusal) => println!("not yet: {refusal}"),
        }
    };
    assert_eq!(sink.committed("billing", orders), Some(Offset::new(400)?));
    println!("producers continue at offset {}", cut_over[&orders]);
    Ok(())
}
