//! The frame reader on an in-memory stream.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncWriteExt, DuplexStream};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::KafkaConfig;
use crate::resources::memory::{Account, MemoryPool, STALL_TIMEOUT};
use crate::server::frame_reader::{FrameReader, ReadError};

const MIB: usize = 1 << 20;

fn connect(
    pool: &Arc<MemoryPool>,
    config: KafkaConfig,
) -> (DuplexStream, FrameReader<DuplexStream>) {
    let (client, server) = tokio::io::duplex(4 * MIB);
    (
        client,
        FrameReader::new(server, Arc::new(config), Account::new(pool)),
    )
}

fn reader(config: KafkaConfig) -> (DuplexStream, FrameReader<DuplexStream>, Arc<MemoryPool>) {
    let pool = MemoryPool::new(config.request_memory_bytes);
    let (client, reader) = connect(&pool, config);
    (client, reader, pool)
}

/// Announces a frame of `length` bytes and sends `sent` of them.
async fn send(client: &mut DuplexStream, length: usize, sent: usize) {
    client
        .write_i32(i32::try_from(length).unwrap())
        .await
        .unwrap();
    client.write_all(&vec![7; sent]).await.unwrap();
}

/// Spawns a task that reads a frame of `length` bytes, of which only `sent` arrive.
async fn spawn_frame(
    pool: &Arc<MemoryPool>,
    length: usize,
    sent: usize,
) -> JoinHandle<Result<usize, ReadError>> {
    let (mut client, mut reader) = connect(pool, KafkaConfig::default());
    send(&mut client, length, sent).await;
    tokio::spawn(async move {
        let _open = client;
        Ok(reader.next(|| false).await?.bytes.len())
    })
}

#[tokio::test]
async fn frames_are_split_and_their_memory_is_counted_while_they_live() {
    let config = KafkaConfig::default();
    let budget = config.request_memory_bytes;
    let (mut client, mut reader, memory) = reader(config);
    let big = vec![7u8; 100_000];
    client
        .write_all(&[0, 0, 0, 8, 1, 2, 3, 4, 5, 6, 7, 8])
        .await
        .unwrap();
    client.write_all(&100_000_i32.to_be_bytes()).await.unwrap();
    client.write_all(&big).await.unwrap();
    let first = reader.next(|| false).await.unwrap();
    assert_eq!(first.bytes.as_ref(), [1, 2, 3, 4, 5, 6, 7, 8]);
    let second = reader.next(|| false).await.unwrap();
    assert_eq!(second.bytes.as_ref(), big);
    assert_eq!(memory.free(), budget - 8 - 100_000);
    assert_eq!(
        reader.capacity(),
        0,
        "an idle connection keeps no long frame alive"
    );
    drop((first, second));
    assert_eq!(memory.free(), budget);
}

#[tokio::test]
async fn lengths_out_of_bounds_are_refused_without_memory() {
    for length in [i32::MAX, 100 << 20, (16 << 20) + 1, 7, 0, -1, i32::MIN] {
        let (mut client, mut reader, _memory) = reader(KafkaConfig::default());
        client.write_all(&length.to_be_bytes()).await.unwrap();
        let refused = reader.next(|| false).await.unwrap_err();
        assert!(matches!(refused, ReadError::Length { .. }), "{refused}");
        assert!(reader.capacity() < 100_000);
    }
}

#[tokio::test(start_paused = true)]
async fn a_promised_length_takes_memory_only_as_bytes_arrive_and_has_a_deadline() {
    let (mut client, mut reader, _memory) = reader(KafkaConfig::default());
    client
        .write_all(&(16_i32 << 20).to_be_bytes())
        .await
        .unwrap();
    client.write_all(&[0; 1000]).await.unwrap();
    let refused = reader.next(|| false).await.unwrap_err();
    assert!(matches!(refused, ReadError::Slow(_)), "{refused}");
    assert!(reader.capacity() < 100_000, "{}", reader.capacity());
}

#[tokio::test(start_paused = true)]
async fn a_connection_is_idle_only_without_requests_in_flight() {
    let config = KafkaConfig {
        idle_timeout: Duration::from_secs(10),
        ..KafkaConfig::default()
    };
    let (_client, mut reader, _memory) = reader(config);
    let start = Instant::now();
    let busy = || start.elapsed() < Duration::from_secs(25);
    let refused = reader.next(busy).await.unwrap_err();
    assert!(matches!(refused, ReadError::Idle(_)), "{refused}");
    assert_eq!(start.elapsed().as_secs(), 30);
}

#[tokio::test(start_paused = true)]
async fn a_long_frame_waits_for_memory_and_is_refused_when_none_comes() {
    let pool = MemoryPool::new(MIB);
    let mut held = Account::new(&pool).charge(MIB);
    // This frame also takes the overdraft permit.
    held.grow(1).await;
    let refused = spawn_frame(&pool, MIB, MIB)
        .await
        .await
        .unwrap()
        .unwrap_err();
    assert!(matches!(refused, ReadError::Memory), "{refused}");
    let start = Instant::now();
    assert_eq!(
        spawn_frame(&pool, 100, 100).await.await.unwrap().unwrap(),
        100
    );
    assert_eq!(
        start.elapsed(),
        Duration::ZERO,
        "a short frame does not wait"
    );
}

#[tokio::test(start_paused = true)]
async fn announced_lengths_keep_no_other_client_waiting() {
    let pool = MemoryPool::new(16 * MIB);
    for _ in 0..17 {
        drop(spawn_frame(&pool, 16 * MIB, 0).await);
    }
    sleep(Duration::from_millis(1)).await;
    let start = Instant::now();
    assert_eq!(
        spawn_frame(&pool, MIB, MIB).await.await.unwrap().unwrap(),
        MIB
    );
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_frame_is_evicted_only_when_others_wait_for_its_memory() {
    let pool = MemoryPool::new(2 * MIB);
    let mut stalled = Vec::new();
    for _ in 0..2 {
        stalled.push(spawn_frame(&pool, 2 * MIB, 2 * MIB - 1).await);
        sleep(STALL_TIMEOUT * 2).await;
        assert!(stalled.iter().all(|frame| !frame.is_finished()));
    }
    let served = timeout(STALL_TIMEOUT, spawn_frame(&pool, MIB, MIB).await).await;
    assert_eq!(served.unwrap().unwrap().unwrap(), MIB);
    let evicted = stalled.into_iter().find(JoinHandle::is_finished).unwrap();
    assert!(matches!(evicted.await.unwrap(), Err(ReadError::Evicted)));
}

#[tokio::test(start_paused = true)]
async fn partly_received_frames_that_fill_the_pool_all_complete() {
    let pool = MemoryPool::new(MIB);
    let frames = (0..8).map(|_| {
        let (mut client, mut reader) = connect(&pool, KafkaConfig::default());
        tokio::spawn(async move {
            send(&mut client, MIB, MIB / 2).await;
            sleep(Duration::from_millis(100)).await;
            client.write_all(&vec![7; MIB / 2]).await.unwrap();
        });
        tokio::spawn(async move { reader.next(|| false).await.map(|frame| frame.bytes.len()) })
    });
    let mut running = Vec::new();
    running.extend(frames);
    for frame in running {
        assert_eq!(frame.await.unwrap().unwrap(), MIB);
    }
}

#[tokio::test(start_paused = true)]
async fn a_pipelining_connection_leaves_half_of_the_pool_to_others() {
    let pool = MemoryPool::new(MIB);
    let (mut client, mut reader) = connect(&pool, KafkaConfig::default());
    for _ in 0..32 {
        send(&mut client, MIB / 16, MIB / 16).await;
    }
    let mut in_flight = Vec::new();
    while let Ok(frame) = timeout(STALL_TIMEOUT, reader.next(|| true)).await {
        in_flight.push(frame.unwrap());
    }
    assert_eq!(in_flight.len(), 9);
    in_flight.pop();
    reader.next(|| true).await.unwrap();
}
