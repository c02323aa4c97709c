use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::ProducerId;

use super::*;
use crate::sim::Faults;

#[tokio::test(start_paused = true)]
async fn every_lookup_agrees_with_a_list_after_both_ends_were_deleted() {
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        let mut draw = |bound| rng.below(bound).cast_signed();
        let times = Vec::from_iter((0..400).map(|offset| offset + draw(3) * draw(200)));
        let (bucket, start, end) = (
            Bucket::with(times.clone()).await,
            draw(200),
            201 + draw(200),
        );
        let chains = bucket
            .reader()
            .part(&bucket.log.chains, at(start)..at(end))
            .await
            .unwrap();
        assert_eq!(
            i64::try_from(bucket.sweep(&chains).await),
            Ok((end + 3) / 4 - start / 4)
        );
        let (reader, kept) = (
            bucket.reader(),
            Vec::from_iter(
                (0..)
                    .zip(times)
                    .filter(|(offset, _)| (start..end).contains(offset)),
            ),
        );
        for (offset, time) in &kept {
            assert_eq!(
                reader.read(&chains, at(*offset), 1).await.unwrap().bytes,
                batch(at(*offset), *time)
            );
        }
        assert_eq!(
            reader
                .read(&chains, at(end - 1), 1 << 20)
                .await
                .unwrap()
                .next,
            at(end)
        );
        assert!(reader.read(&chains, at(end), 1).await.is_err());
        let plain = |found: Option<TimestampedOffset>| {
            found.map(|found| (found.offset.get(), found.timestamp))
        };
        for time in (0..900).step_by(7) {
            assert_eq!(
                plain(reader.find_time(&chains, time).await.unwrap()),
                kept.iter().copied().find(|(_, its)| *its >= time)
            );
        }
        assert_eq!(
            plain(reader.find_newest(&chains, 0).await.unwrap()),
            kept.iter().copied().min_by_key(|(_, time)| -time)
        );
        for asked in 0..82 {
            let found = reader
                .epoch_end(&chains, LeaderEpoch::new(asked))
                .await
                .unwrap();
            let next = i64::from(asked / 2 + 1) * 10;
            assert_eq!(
                found.map(|found| found.end),
                (next < end).then(|| at(next.max(start)))
            );
            assert!(next <= start || found.is_none_or(|found| found.epoch.get() == asked / 2 * 2));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_read_takes_one_request_for_each_level_and_a_recent_time_takes_none() {
    let bucket = Bucket::with(0..4 * 1024).await;
    let (reader, before) = (bucket.reader(), bucket.store.requests());
    assert_eq!(reader.find_time(&bucket.log.chains, 5000).await, Ok(None));
    assert_eq!(bucket.store.requests(), before);
    reader.read(&bucket.log.chains, at(0), 1).await.unwrap();
    assert_eq!(bucket.store.requests() - before, 1 + 5 + 1);
}

#[tokio::test(start_paused = true)]
async fn no_flipped_or_missing_byte_is_served() {
    let bucket = Bucket::with(0..2).await;
    let (object, (name, whole)) = (
        bucket.objects().await[0],
        bucket.store.objects().pop_first().unwrap(),
    );
    for position in 0..whole.len() {
        let mut flipped = whole.to_vec();
        flipped[position] ^= 0x10;
        for bytes in [flipped.into(), whole.slice(..position)] {
            bucket.store.delete(&name).await.unwrap();
            bucket.store.create(&name, vec![bytes]).await.unwrap();
            let (reader, damaged) = (bucket.reader(), BlobError::Damaged(name.clone()));
            assert_eq!(
                reader.read(&bucket.log.chains, at(0), 1).await,
                Err(damaged.clone())
            );
            assert_eq!(reader.damaged(|_| true), [(object, damaged.clone())]);
            assert_eq!(reader.verify(object).await, Err(damaged));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn more_readers_than_memory_finish_despite_faults_and_cancellations() {
    let bucket = Bucket::with(0..4000).await;
    bucket.store.set_faults(Faults {
        max_delay_millis: 60,
        failing_percent: 5,
        garbled_percent: 5,
    });
    let (reader, chains) = (&bucket.reader(), &bucket.log.chains);
    let read = |number: i64| async move {
        for offset in number * 40..(number + 1) * 40 {
            loop {
                if let Ok(Ok(slice)) = tokio::time::timeout(
                    Duration::from_millis(50),
                    reader.read(chains, at(offset), 1),
                )
                .await
                {
                    break assert_eq!(slice.bytes, batch(at(offset), offset));
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(600), join_all((0..100).map(read)))
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_read_names_only_the_aborted_transactions_that_reach_into_it() {
    let bucket = Bucket::with([]).await;
    let mut writer = Writer::new(CLUSTER, PARTITION, at(0), &bucket.entropy);
    let aborted = [(0, 1), (2, 9)]
        .map(|(first, last)| AbortedTransaction::new(ProducerId::new(1), at(first), at(last)));
    assert!(writer.push(batch(at(1), 0), Vec::new()).is_err());
    writer
        .push(
            (0..4).flat_map(|offset| batch(at(offset), 0)).collect(),
            aborted.into(),
        )
        .unwrap();
    assert!(writer.push(batch(at(3), 0), Vec::new()).is_err());
    let chains = [bucket.upload(&mut writer, &[]).await.unwrap()];
    for (offset, expected) in [(0, 0), (1, 0), (2, 1), (3, 1)] {
        assert_eq!(
            bucket
                .reader()
                .read(&chains, at(offset), 1)
                .await
                .unwrap()
                .aborted,
            [aborted[expected]]
        );
    }
}

/// If this fails, stored objects and manifests may no longer open.
#[tokio::test]
async fn the_formats_are_those_of_version_1() {
    let (bucket, mut manifest) = (Bucket::with(0..12).await, backup::Manifest::default());
    let log = backup::SavedLog {
        history: bucket.log.chains.clone(),
        horizon: at(5),
        ..Default::default()
    };
    manifest.topics.push(backup::SavedTopic::new(
        PARTITION.topic,
        TopicName::new("t").unwrap(),
        vec![log],
    ));
    let name = Layout::of(CLUSTER).backup(7);
    save(&*bucket.store, &name, &manifest).await.unwrap();
    assert_eq!(load(&*bucket.store, &name).await, Ok(manifest));
    assert_eq!(
        rivven_core_types::wire::hash(0, &bucket.store.objects()),
        13_772_546_620_272_413_863
    );
}

#[tokio::test(start_paused = true)]
async fn readers_in_lockstep_finish_with_any_amount_of_memory() {
    let bucket = Bucket::with(0..4000).await;
    for (memory, max_delay_millis) in [(0, 0), (0, 30), (1 << 19, 0), (1 << 19, 30)] {
        bucket.store.set_faults(Faults {
            max_delay_millis,
            ..Faults::default()
        });
        let reader = Reader::new(bucket.store.clone(), memory);
        let reads =
            join_all((0..40).map(|number| reader.read(&bucket.log.chains, at(number * 100), 1)));
        tokio::select! {
            biased;
            all = tokio::time::timeout(Duration::from_secs(60), reads) => assert!(all.unwrap().iter().all(Result::is_ok)),
            () = reader.run() => unreachable!(),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_chunk_does_not_wait_for_the_memory_of_those_behind_it() {
    let bucket = Bucket::with([]).await;
    let mut writer = Writer::new(CLUSTER, PARTITION, Offset::ZERO, &bucket.entropy);
    for bytes in [10, 800_000, 10] {
        let batch = BatchBuilder::new(0).record(0, None, Some(&vec![7; bytes]));
        let batch = batch.build().unwrap();
        let batch = batch.restamped(writer.end(), LeaderEpoch::new(0));
        writer.push(batch.bytes().clone(), Vec::new()).unwrap();
    }
    let sealed = writer.seal(NOW, &bucket.entropy).unwrap();
    let chains = [sealed.store(&*bucket.store).await.unwrap()];
    let reader = Arc::new(Reader::new(bucket.store.clone(), 1 << 20));
    let running = reader.clone();
    tokio::spawn(async move { running.run().await });

    let began = tokio::time::Instant::now();
    for offset in 0..3 {
        let slice = reader.read(&chains, at(offset), 1 << 20).await.unwrap();
        assert_eq!(slice.next, at(offset + 1));
    }
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_steady_reader_does_not_starve_the_reader_of_a_large_chunk() {
    let bucket = Bucket::with([]).await;
    let store = async |sizes: &[usize]| {
        let mut writer = Writer::new(CLUSTER, PARTITION, Offset::ZERO, &bucket.entropy);
        for bytes in sizes {
            let batch = BatchBuilder::new(0).record(0, None, Some(&vec![7; *bytes]));
            let batch = batch.build_within(8 << 20).unwrap();
            let batch = batch.restamped(writer.end(), LeaderEpoch::new(0));
            writer.push(batch.bytes().clone(), Vec::new()).unwrap();
        }
        let sealed = writer.seal(NOW, &bucket.entropy).unwrap();
        [sealed.store(&*bucket.store).await.unwrap()]
    };
    let small = store(&[300_000; 60]).await;
    let large = store(&[4 << 20]).await;
    // The clock is paused, so the sleeps only set the pace in simulated time.
    for max_bytes in [1 << 20, 8 << 20] {
        let reader = Arc::new(Reader::new(bucket.store.clone(), 8 << 20));
        let running = reader.clone();
        tokio::spawn(async move { running.run().await });
        let steady = async {
            for offset in 0..60 {
                reader.read(&small, at(offset), 1 << 20).await.unwrap();
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
        };
        let other = async {
            tokio::time::sleep(Duration::from_secs(3)).await;
            let began = tokio::time::Instant::now();
            reader.read(&large, at(0), max_bytes).await.unwrap();
            began.elapsed()
        };
        let ((), waited) = tokio::join!(steady, other);
        assert!(waited <= Duration::from_secs(3), "{waited:?}");
    }
}
