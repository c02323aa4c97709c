//! A partition's steps, against a leader whose log changes meanwhile.

use super::*;
use crate::backup::{Base, Cut, Draft, LedLog, Next, Step};

fn draft(start: i64, end: i64, base: &mut Base) -> Draft {
    let mut draft = Draft::new(NOW, Bytes::new());
    let cut = Cut {
        start: at(start),
        stable: at(end),
        end: at(end),
        leader_epoch: LeaderEpoch::new(100),
        local_bytes: 1 << 20,
    };
    for index in 0..=PARTITION.index.get() {
        let id = PartitionId::new(PARTITION.topic, index);
        let cut = if id == PARTITION { cut } else { Cut::default() };
        draft.add(&TopicName::new("t").unwrap(), id, cut, base);
    }
    draft
}

/// Takes one step, which uploads up to four records.
async fn step(
    bucket: &Bucket,
    reader: &Reader,
    step: &mut Step,
    led: &LedLog,
) -> Result<(), Obstacle> {
    if let Next::Upload(from) = step.advance(led, reader).await? {
        let mut writer = match &step.log.copy {
            Some(copy) => reader.resume(copy).await?,
            None => Writer::new(CLUSTER, PARTITION, from, &bucket.entropy),
        };
        let count = step.log.cut.end.since(writer.end()).min(4);
        let chain = bucket
            .upload(&mut writer, &vec![0; usize::try_from(count).unwrap()])
            .await?;
        step.uploaded(chain, count)?;
    }
    Ok(())
}

async fn complete(
    bucket: &Bucket,
    mut draft: Draft,
    mut led: impl FnMut() -> LedLog,
) -> Result<Draft, Obstacle> {
    let reader = bucket.reader();
    while let Some((_, mut next)) = draft.pending().pop() {
        assert_eq!(draft.manifest(), None);
        step(bucket, &reader, &mut next, &led()).await?;
        draft.record(&mut next);
        // Another coordinator goes on.
        draft = document::decode("", &document::encode(&draft).unwrap()).unwrap();
    }
    Ok(draft)
}

#[tokio::test(start_paused = true)]
async fn a_backup_has_every_offset_of_its_cut_or_fails_for_good() {
    let mut completed = 0;
    for seed in 0..100 {
        let mut rng = Rng::new(seed);
        let bucket = Bucket::with(0..rng.below(30).cast_signed()).await;
        let mut led = LedLog {
            remote: bucket.log.clone(),
            ..LedLog::default()
        };
        let mut is_harmed = false;
        let changing = || {
            match rng.below(12) {
                0 => led.local_start = at(rng.below(40).cast_signed()).max(led.local_start),
                1 => led.remote.trim(at(rng.below(8).cast_signed()), 0),
                2 => led.last_unclean = Some(LeaderEpoch::new(101)),
                _ => return led.clone(),
            }
            is_harmed = true;
            led.clone()
        };
        let Ok(draft) = complete(&bucket, draft(3, 37, &mut Base::default()), changing)
            .await
            .inspect_err(|it| assert!(it.is_lasting))
        else {
            assert!(is_harmed, "seed {seed}");
            continue;
        };
        let chains = Vec::from_iter(draft.manifest().unwrap().chains().copied());
        let reader = bucket.reader();
        for offset in 0..40 {
            let read = reader.read(&chains, at(offset), 1).await;
            assert_eq!(
                read.is_ok(),
                (3..37).contains(&offset),
                "seed {seed} at {offset}"
            );
        }
        completed += 1;
    }
    assert!((30..90).contains(&completed), "{completed}");
}

#[tokio::test(start_paused = true)]
async fn a_copy_is_continued_until_compaction_has_dropped_a_tombstone() {
    let bucket = Bucket::with([]).await;
    let mut last = None;
    for (end, horizon, added) in [(8, 0, 8), (12, 0, 4), (16, 10, 16), (20, 10, 4)] {
        let led = LedLog {
            is_compacted: true,
            horizon: at(horizon),
            ..LedLog::default()
        };
        let draft = draft(0, end, &mut Base::new(last.as_ref(), None));
        last = complete(&bucket, draft, || led.clone())
            .await
            .unwrap()
            .manifest();
        assert_eq!(last.as_ref().unwrap().added_bytes, added);
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_whose_replaced_values_would_do_harm_is_copied_anew() {
    for (is_compacted, has_size_limit) in [(true, true), (false, false)] {
        let bucket = Bucket::with([]).await;
        let mut last = None;
        for end in [8, 12] {
            let led = LedLog {
                is_compacted,
                has_size_limit,
                cleaned_to: at(4),
                ..LedLog::default()
            };
            let draft = draft(0, end, &mut Base::new(last.as_ref(), None));
            last = complete(&bucket, draft, || led.clone())
                .await
                .unwrap()
                .manifest();
            assert_eq!(last.as_ref().unwrap().added_bytes, end.try_into().unwrap());
        }
    }
}
