use super::*;
use crate::planner::{Pins, Verdict};
use crate::sim::Faults;

#[tokio::test(start_paused = true)]
async fn retention_keeps_the_size_and_the_age_and_counts_implausible_times_from_the_upload() {
    let size = batch(at(0), 0).len() as u64;
    let retention = |ms, bytes| Retention { ms, bytes };
    for (odd_time, retention, now, start) in [
        (9, retention(None, None), 0, 0),
        (9, retention(None, Some(8 * size)), 0, 92),
        (9, retention(None, Some(8 * size + 1)), 0, 88),
        (9, retention(Some(10), None), 61, 48),
        (9, retention(Some(10), None), 62, 52),
        (-1, retention(Some(10), None), NOW.0, 8),
        (-1, retention(Some(10), Some(80 * size)), 62, 52),
        (i64::MAX, retention(Some(10), None), NOW.0, 8),
        (i64::MAX, retention(Some(10), None), NOW.0 + 11, 100),
    ] {
        let mut bucket =
            Bucket::with((0..100).map(|time| if time == 9 { odd_time } else { time })).await;
        let retained = bucket
            .reader()
            .retained(&bucket.log, retention, UnixMillis(now))
            .await
            .unwrap();
        bucket.log.trim(retained.start, retained.expired_bytes);
        assert_eq!(
            (bucket.log.start, bucket.log.bytes()),
            (at(start), at(100).since(at(start)) * size)
        );
        assert_eq!(
            retained.still_holds(&bucket.log, retention, UnixMillis(now)),
            start < 100
        );
        assert!(!retained.still_holds(
            &bucket.log,
            Retention {
                bytes: Some(4 * size),
                ..retention
            },
            UnixMillis(now)
        ));
    }
}

#[tokio::test(start_paused = true)]
async fn of_two_uploading_leaders_one_commits_and_only_the_other_is_garbage() {
    let mut bucket = Bucket::with(0..4).await;
    let (reader, before) = (bucket.reader(), bucket.log.chains[0]);
    let winner = bucket
        .upload(&mut reader.resume(&before).await.unwrap(), &[4, 5])
        .await
        .unwrap();
    let loser = bucket
        .upload(&mut reader.resume(&before).await.unwrap(), &[4, 5, 6])
        .await
        .unwrap();
    let (objects, mut pins) = (bucket.objects().await, Pins::default());
    pins.keep(before);
    pins.keep_uploads(PARTITION, before.end);
    assert_eq!(
        pins.judge(&objects),
        [Verdict::Keep, Verdict::Keep, Verdict::Keep]
    );

    assert!(bucket.log.extend(before.head, winner));
    assert!(!bucket.log.extend(before.head, loser));
    let later = bucket
        .upload(&mut reader.resume(&winner).await.unwrap(), &[6, 7])
        .await
        .unwrap();
    pins.keep(later);
    pins.keep_uploads(PARTITION, later.end);
    assert_eq!(pins.judge(&objects)[2], Verdict::Contested(vec![later]));
    assert_eq!(reader.locate(&later, at(4)).await, Ok(objects[1]));
    // Metadata that has gone back finds the line that was continued.
    assert_eq!(reader.recover(&before, at(8)).await, Ok(Some(later)));
    assert_eq!(reader.recover(&before, at(9)).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn an_upload_brings_back_no_deleted_record() {
    for (start, is_taken) in [(2, true), (5, true), (6, false)] {
        let mut bucket = Bucket::with(0..4).await;
        let (reader, before) = (bucket.reader(), bucket.log.chains[0]);
        let longer = bucket
            .upload(&mut reader.resume(&before).await.unwrap(), &[4, 5])
            .await
            .unwrap();
        bucket.log.trim(at(start), 0);
        assert_eq!(bucket.log.extend(before.head, longer), is_taken);
        assert_eq!((bucket.log.start, bucket.log.end()), (at(start), at(6)));
        assert!(
            reader
                .read(&bucket.log.chains, at(start - 1), 1)
                .await
                .is_err()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_upload_that_the_store_has_garbled_fails_and_leaves_nothing() {
    let bucket = Bucket::with([]).await;
    bucket.store.set_faults(Faults {
        garbled_percent: 100,
        ..Faults::default()
    });
    let uploaded = bucket
        .upload(
            &mut Writer::new(CLUSTER, PARTITION, at(0), &bucket.entropy),
            &[0],
        )
        .await;
    assert!(matches!(uploaded, Err(BlobError::Damaged(_))));
    assert!(bucket.store.objects().is_empty());
}
