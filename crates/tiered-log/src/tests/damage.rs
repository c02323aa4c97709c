//! Lost objects, against a plain list of the records that are left.

use super::*;
use crate::folder::Folder;
use crate::sim::Faults;

/// Removes objects, or damages their headers. Returns whether each offset is lost.
async fn lose(bucket: &Bucket, rng: &mut Rng, percent: u64) -> Vec<bool> {
    let mut lost = Vec::new();
    for object in bucket.objects().await {
        let is_lost = rng.below(100) < percent;
        if is_lost {
            let damaged = (rng.below(2) == 0).then(|| "damaged".into());
            bucket.store.tamper(&object.name(), damaged);
        }
        lost.extend([is_lost; 4]);
    }
    lost
}

#[tokio::test(start_paused = true)]
async fn a_lost_object_hides_no_other_and_a_check_names_exactly_its_offsets() {
    for seed in 0..20 {
        let bucket = Bucket::with(0..300).await;
        let lost = lose(&bucket, &mut Rng::new(seed), 5 + 4 * seed).await;
        let reader = bucket.reader();
        let chains = &bucket.log.chains;
        for (offset, is_lost) in (0..).zip(&lost) {
            let read = reader
                .read(chains, at(offset), 1)
                .await
                .map(|slice| slice.bytes);
            assert_eq!(
                read.ok(),
                (!is_lost).then(|| batch(at(offset), offset)),
                "seed {seed}"
            );
            if *is_lost {
                let reported = reader.damaged(|_| true);
                let has_it = |(object, _): &(StoredObject, _)| {
                    (object.id.start..object.id.end).contains(&at(offset))
                };
                assert!(
                    reported.iter().any(has_it),
                    "seed {seed}: {offset} is not reported"
                );
            }
        }
        let folder = Folder::new(&reader, CLUSTER);
        let mut named = vec![false; lost.len()];
        let mut next = Some(Default::default());
        while let Some(position) = next {
            let checked = folder.verify(&[chains], position, 4).await.unwrap();
            for (_, hole) in checked.holes {
                (hole.offsets.start.get()..hole.offsets.end.get())
                    .for_each(|offset| named[usize::try_from(offset).unwrap()] = true);
            }
            next = checked.next;
        }
        assert_eq!(named, lost, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_listing_finds_the_missing_objects() {
    let bucket = Bucket::with(0..20).await;
    let objects = bucket.objects().await;
    for index in [0, 2, 4] {
        bucket.store.tamper(&objects[index].name(), None);
    }
    let reader = bucket.reader();
    let chain = bucket.log.chains[0].from(at(2)).unwrap();
    let missing = Folder::new(&reader, CLUSTER)
        .missing(vec![chain])
        .await
        .unwrap();
    let offsets = missing.into_iter().map(|(_, offsets)| offsets);
    assert_eq!(
        Vec::from_iter(offsets),
        [at(2)..at(4), at(8)..at(12), at(16)..at(20)]
    );
}

#[tokio::test(start_paused = true)]
async fn skipped_records_expire_only_with_the_next_object() {
    for (ms, now, start) in [(None, 100, 0), (Some(0), 7, 0), (Some(0), 8, 8)] {
        let mut bucket = Bucket::with(0..20).await;
        let mut rest = bucket.log.chains[0];
        rest.start = at(4);
        let mut skipped = Chain::new(rest.cluster, rest.partition, 0, at(0));
        skipped.end = rest.start;
        bucket.log.chains = vec![skipped, rest];
        let retention = Retention { ms, bytes: None };
        let now = UnixMillis(now);
        let retained = bucket
            .reader()
            .retained(&bucket.log, retention, now)
            .await
            .unwrap();
        assert_eq!(retained.start, at(start));
        assert_eq!(
            retained.still_holds(&bucket.log, retention, now),
            start == 0
        );
    }
}

#[tokio::test(start_paused = true)]
async fn retention_passes_lost_objects_and_keeps_one_whose_age_is_unknown() {
    for (now, start) in [(0, 0), (4, 4), (9, 8), (12, 12), (100, 16)] {
        let bucket = Bucket::with(0..20).await;
        let objects = bucket.objects().await;
        for index in [1, 4] {
            bucket.store.tamper(&objects[index].name(), None);
        }
        let retention = Retention {
            ms: Some(0),
            bytes: None,
        };
        let reader = bucket.reader();
        let retained = reader
            .retained(&bucket.log, retention, UnixMillis(now))
            .await;
        assert_eq!(retained.unwrap().start, at(start), "{now}");
    }
}

#[tokio::test(start_paused = true)]
async fn bytes_that_were_garbled_on_the_way_are_no_damage_and_a_refusal_is_reported_while_it_lasts()
{
    let bucket = Bucket::with(0..4).await;
    let reader = bucket.reader();
    for faults in [
        Faults {
            garbled_percent: 100,
            ..Faults::default()
        },
        Faults {
            failing_percent: 100,
            ..Faults::default()
        },
    ] {
        bucket.store.set_faults(faults);
        let checked = reader.inspect(&bucket.log.chains[0], at(0)).await;
        assert!(matches!(checked, Err(BlobError::Unavailable(_))));
        assert_eq!(reader.damaged(|_| true), []);
        assert!(reader.retry_unreadable(|_| true).await.is_some());
    }
    bucket.store.set_faults(Faults::default());
    assert_eq!(reader.retry_unreadable(|_| true).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_twins_uploads_never_stand_in_for_a_lost_object() {
    for (twins_epoch, is_served) in [(0, false), (1, true)] {
        let bucket = Bucket::with(0..4).await;
        let reader = bucket.reader();
        let mut own = reader.resume(&bucket.log.chains[0]).await.unwrap();
        let mut twin = reader.resume(&bucket.log.chains[0]).await.unwrap();
        let mut chain = bucket.log.chains[0];
        for offset in [4, 5] {
            chain = bucket.upload(&mut own, &[offset]).await.unwrap();
            let other = BatchBuilder::new(offset).record(offset, None, Some(&[8; 32]));
            let other = other
                .build()
                .unwrap()
                .restamped(at(offset), LeaderEpoch::new(twins_epoch));
            twin.push(other.bytes().clone(), Vec::new()).unwrap();
            bucket.upload(&mut twin, &[]).await.unwrap();
        }
        bucket
            .store
            .tamper(&StoredObject::of(&chain, chain.head).name(), None);

        let read = bucket.reader().read(&[chain], at(4), 1).await;
        assert_eq!(
            read.ok().map(|it| it.bytes),
            is_served.then(|| batch(at(4), 4))
        );
        let missing = planner::missing(&chain, &bucket.objects().await);
        assert_eq!(missing.first(), Some(&(at(5)..at(6))));
    }
}
