//! `/api/records`: a page of a topic's records, from whichever nodes lead its partitions.
//!
//! The node keeps nothing between requests. A response has the cursors for the pages around it.

mod cursor;
mod query;
mod row;
mod scan;

use std::ops::Range;
use std::time::{Duration, Instant};

use axum::Extension;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use rivven_cluster::coordinator::{ClusterCoordinator, TopicReader};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use self::query::{Query, Start};
use self::scan::{Bounds, Budget, Scan};
use super::Admin;
use super::access::Caller;
use super::reply::{Refusal, Reply, internal, json, render};

pub(super) const PATH: &str = "/api/records";

/// Maximum number of requests that read at once, and how long a further one waits for its turn.
const MAX_SCANS: usize = 4;
const MAX_QUEUED: Duration = Duration::from_secs(1);
/// How long a leader may take to respond.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// A request stops reading after this time, or after so many bytes, read or decompressed.
const MAX_SCAN_TIME: Duration = Duration::from_secs(2);
const MAX_SCAN_BYTES: usize = 256 << 20;
/// A request reads from so many partitions at once, or from as many as their largest batches fit
/// into the bytes.
const MAX_READS: u32 = 16;
const MAX_BYTES_IN_FLIGHT: u32 = 32 << 20;

pub(super) async fn show(
    State(admin): State<Admin>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Reply {
    static SCANS: Semaphore = Semaphore::const_new(MAX_SCANS);
    let query = Query::parse(&uri)?;
    caller.may_read(&query.topic)?;
    let busy = "too many requests are reading records; try again";
    let permit = timeout(MAX_QUEUED, SCANS.acquire()).await;
    let permit = permit.map_err(|_| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, busy))?;
    // The control runtime must not copy records. The task keeps its turn even if the client leaves.
    let task = admin.data.spawn(async move {
        let _permit = permit;
        read(&admin.coordinator, query).await
    });
    task.await.map_err(internal)?
}

async fn read(node: &ClusterCoordinator, query: Query) -> Reply {
    /// One request decodes at a time, which takes at most one core and one decompressed batch.
    static DECODER: Semaphore = Semaphore::const_new(1);
    let unknown = Refusal::not_found(format!("there is no topic {:?}", query.topic));
    let client = node.client().with_timeout(LEADER_TIMEOUT);
    let client = client.with_isolation(query.isolation);
    let Ok(reader) = client.topic_reader(&query.topic) else {
        return Err(unknown);
    };
    let (id, count) = (reader.topic().id, reader.topic().partitions);
    let partitions = query.partitions_of(id, count)?;
    let bounds = bounds(&reader, partitions.clone(), query.start).await;
    let largest = node.cluster_state().topic_options(&id).max_message_bytes;
    let width = (MAX_BYTES_IN_FLIGHT / largest.max(1)).clamp(1, MAX_READS);
    let budget = Budget {
        bytes: MAX_SCAN_BYTES,
        until: Instant::now() + MAX_SCAN_TIME,
    };
    let mut scan = Scan::new(query, partitions.zip(bounds), budget);
    loop {
        let reads = scan.next_reads(width as usize);
        if reads.is_empty() {
            break;
        }
        let results = reader.batches(&reads).await;
        let _turn = DECODER.acquire().await.map_err(internal)?;
        let decode = tokio::task::spawn_blocking(move || {
            for (read, result) in reads.into_iter().zip(results) {
                scan.take(read, result.map_err(|error| error.to_string()));
            }
            scan
        });
        scan = decode.await.map_err(internal)?;
    }
    if node.cluster_state().topic_by_id(&id).is_none() {
        return Err(unknown);
    }
    render(move || json(&scan.into_page(id, count))).await
}

async fn bounds(
    reader: &TopicReader,
    partitions: Range<u32>,
    start: Start,
) -> Vec<Result<Bounds, String>> {
    let time = match start {
        Start::Time(time) => Some(time),
        _ => None,
    };
    let results = reader.offsets(partitions, time).await.into_iter();
    let results = results.map(|result| result.map_err(|error| error.to_string()));
    let bounds = results.map(|result| {
        result.map(|offsets| Bounds {
            log_start: offsets.log_start.get(),
            end: offsets.end.get(),
            at_time: offsets.at_timestamp.map(|offset| offset.get()),
        })
    });
    bounds.collect()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use rivven_cluster::types::{
        BatchBuilder, Compression, LeaderEpoch, Offset, RecordBatch, TopicId,
    };
    use rivven_coordinator::codecs::compress;
    use serde_json::{Value, json};

    use super::query::{Query, Start};
    use super::scan::{Bounds, Budget, MAX_PLAIN_BYTES, Page, Scan};

    const TOPIC: TopicId = TopicId::from_bytes([1; 16]);

    /// Compaction has removed the offsets between its batches.
    #[derive(Default)]
    struct Log {
        batches: Vec<RecordBatch>,
        start: i64,
        end: i64,
        is_down: bool,
    }

    impl Log {
        fn append(&mut self, builder: &BatchBuilder, codec: Compression) {
            let pack = |plain: &[u8]| compress(codec, plain, &Default::default());
            let batch = builder.build_compressed(usize::MAX, codec, pack).unwrap();
            let batch = batch.restamped(Offset::new(self.end).unwrap(), LeaderEpoch::new(0));
            self.end = batch.header().end_offset().unwrap().get();
            self.batches.push(batch);
        }

        /// Appends one batch, with a record `at-TIME-...` for each time.
        fn write(&mut self, times: impl IntoIterator<Item = i64>, codec: Compression) {
            let add = |builder: BatchBuilder, time| {
                let value = format!("At-{time}-{}", "x".repeat(700));
                builder.record(time, None, Some(value.as_bytes()))
            };
            self.append(&times.into_iter().fold(BatchBuilder::new(0), add), codec);
        }

        fn bounds(&self, start: Start) -> Result<Bounds, String> {
            let has_time = |batch: &&RecordBatch| match start {
                Start::Time(time) => batch.header().max_timestamp >= time,
                _ => false,
            };
            let found = self.batches.iter().find(has_time);
            let bounds = Bounds {
                log_start: self.start,
                end: self.end,
                at_time: found.map(|batch| batch.header().base_offset),
            };
            (!self.is_down)
                .then_some(bounds)
                .ok_or_else(|| "down".into())
        }

        fn read(&self, offset: i64, max_bytes: u32) -> Vec<u8> {
            let mut bytes = Vec::new();
            let is_wanted =
                |batch: &&RecordBatch| batch.header().end_offset().unwrap().get() > offset;
            for batch in self.batches.iter().filter(is_wanted) {
                if !bytes.is_empty() && bytes.len() + batch.bytes().len() > max_bytes as usize {
                    break;
                }
                bytes.extend_from_slice(batch.bytes());
            }
            bytes
        }
    }

    fn parse(query: &str) -> Result<Query, String> {
        let uri = format!("/api/records?topic=t&{query}").parse().unwrap();
        Query::parse(&uri).map_err(|refusal| refusal.text)
    }

    /// The page, and the number of reads that it took.
    fn get_within(logs: &[Log], query: &str, bytes: usize) -> (Page, usize) {
        let query = parse(query).unwrap();
        let (start, count) = (query.start, logs.len().try_into().unwrap());
        let partitions = query.partitions_of(TOPIC, count).unwrap();
        let bounds = partitions.map(|p| (p, logs[p as usize].bounds(start)));
        let until = Instant::now() + Duration::from_secs(3600);
        let (mut scan, mut total) = (Scan::new(query, bounds, Budget { bytes, until }), 0);
        while let reads @ [_, ..] = scan.next_reads(2).as_slice() {
            for read @ (partition, offset, max_bytes) in reads {
                let bytes = logs[*partition as usize].read(*offset, *max_bytes);
                scan.take(*read, Ok(bytes.into()));
                total += 1;
            }
        }
        (scan.into_page(TOPIC, count), total)
    }

    fn get(logs: &[Log], query: &str) -> Page {
        get_within(logs, query, usize::MAX).0
    }

    fn times(page: &Page) -> Vec<i64> {
        page.records.iter().map(|r| r.time_ms.unwrap()).collect()
    }

    /// The times 0 to 299 in three partitions, with several batch sizes, codecs and wide gaps, and an
    /// empty partition.
    fn logs() -> Vec<Log> {
        let mut logs: Vec<_> = (0..4).map(|_| Log::default()).collect();
        let shapes = [
            (1, Compression::None),
            (7, Compression::Zstd),
            (40, Compression::None),
        ];
        for ((first, log), (size, codec)) in (0..).zip(&mut logs).zip(shapes) {
            let times: Vec<_> = (first..300).step_by(3).collect();
            for (index, times) in times.chunks(size).enumerate() {
                log.end += if index % 9 == 8 { 1_000_000_000 } else { 0 };
                log.write(times.iter().copied(), codec);
            }
        }
        logs
    }

    /// The times on all pages from `first` on.
    fn walk(logs: &[Log], first: &str, bytes: usize) -> Vec<i64> {
        let (mut all, mut cursor) = (Vec::new(), String::new());
        for _ in 0..1_000 {
            let (page, _) = get_within(logs, &format!("{first}&{cursor}"), bytes);
            all.extend(times(&page));
            cursor = match first.contains("newest") {
                true if page.has_older => format!("before={}", page.older),
                false if page.has_newer => format!("after={}", page.newer),
                _ => return all,
            };
        }
        panic!("the pages of {first} do not end");
    }

    #[test]
    fn pages_hold_every_record_once_in_the_order_of_time() {
        let (logs, all) = (logs(), usize::MAX);
        let ascending: Vec<_> = (0..300).collect();
        let descending: Vec<_> = (0..300).rev().collect();
        for limit in [7, 50, 500] {
            let walk = |start| walk(&logs, &format!("{start}&limit={limit}"), all);
            assert_eq!(walk("from=newest"), descending);
            assert_eq!(walk("from=oldest"), ascending);
            assert_eq!(walk("time=101"), ascending[101..]);
        }
        let found: Vec<_> = (290..300).rev().chain([29]).collect();
        assert_eq!(walk(&logs, "from=newest&filter=aT-29&limit=3", all), found);
        assert_eq!(times(&get(&logs, "partition=2&offset=98")), [296, 299]);
        assert_eq!(times(&get(&logs, "partition=2&offset=5000")), [0; 0]);
        assert_eq!(times(&get(&logs, "time=300")), [0; 0]);
        let before = format!("before={}&limit=3", get(&logs, "time=101").older);
        assert_eq!(times(&get(&logs, &before)), [100, 99, 98]);
        let reads = |query| get_within(&logs, query, all).1;
        assert_eq!(reads("limit=10&partition=1-2"), 3);
        let across_a_gap = reads("limit=10&partition=0");
        assert!(across_a_gap <= 60, "{across_a_gap}");
    }

    #[test]
    fn a_spent_budget_or_disordered_times_lose_no_record() {
        let mut logs = logs();
        logs[3].write([400, 302, 399, 301], Compression::Gzip);
        // DeleteRecords has cut into the first batch.
        logs[3].start = 1;
        let expected: Vec<_> = (0..300).chain([301, 302, 399]).collect();
        for start in ["from=newest&limit=9", "from=oldest&limit=9"] {
            for bytes in [1, 40_000, usize::MAX] {
                let mut all = walk(&logs, start, bytes);
                all.sort_unstable();
                assert_eq!(all, expected, "{start} within {bytes}");
            }
        }
        let (page, reads) = get_within(&logs, "filter=nowhere", 1);
        assert!(!page.is_complete && page.searched > 0 && reads == 2);
        assert!(get(&logs, "filter=nowhere").is_complete);
    }

    #[test]
    fn a_tail_counts_what_it_skips_and_catches_up_with_a_leader_that_was_down() {
        let mut logs = logs();
        let mut page = get(&logs, "limit=3");
        let mut follow = |logs: &[Log]| {
            page = get(logs, &format!("limit=3&since={}", page.newer));
            let errors = page.partitions.iter().filter(|p| p.error.is_some());
            (times(&page), page.skipped, errors.count())
        };
        assert_eq!(follow(&logs), (vec![], 0, 0));
        logs[0].write(300..310, Compression::Lz4);
        logs[1].write([310], Compression::None);
        logs[1].is_down = true;
        assert_eq!(follow(&logs), (vec![309, 308, 307], 7, 1));
        logs[1].is_down = false;
        logs.push(Log::default());
        logs[4].write([311], Compression::Snappy);
        assert_eq!(follow(&logs), (vec![311, 310], 0, 0));
    }

    #[test]
    fn any_content_is_shown_within_its_limits() {
        let long = format!("{}NÉEDLE", "é".repeat(32_767));
        let headers: [(&[u8], _); 3] =
            [(b"h", None), (b"trace", Some(&b"abcdef"[..])), (b"z", None)];
        let batch = BatchBuilder::new(0)
            .record(-1, Some(b"gone"), None)
            .record(1, Some(b""), Some(b"\0\x01\xff"))
            .record_with_headers(2, None, Some(long.as_bytes()), &headers);
        let mut logs = [Log::default()];
        logs[0].append(&batch, Compression::None);
        let bomb = BatchBuilder::new(0).record(3, None, Some(&vec![0; MAX_PLAIN_BYTES]));
        logs[0].append(&bomb, Compression::Zstd);

        let page = get(&logs, "from=oldest&bytes=7");
        let rows = serde_json::to_value(page.records).unwrap();
        let text = |size, is_cut, text| json!({"size": size, "is_cut": is_cut, "text": text});
        assert_eq!(rows[0]["key"], text(4, false, "gone"));
        assert_eq!([&rows[0]["value"], &rows[0]["time_ms"]], [&Value::Null; 2]);
        assert_eq!(rows[1]["key"], text(0, false, ""));
        assert_eq!(rows[1]["value"]["base64"], "AAH/");
        assert_eq!(rows[2]["value"], text(long.len(), true, "ééé"));
        assert_eq!(rows[2]["headers"][1]["value"], text(6, true, "a"));
        assert!(rows[2]["headers"][2].is_null() && rows[2]["header_count"] == 3);
        assert!(rows[3]["error"].as_str().unwrap().contains("exceed"));

        logs[0].end = 3;
        for (filter, offset) in [("n%C3%A9edle", 2), ("GONE", 0), ("cde", 2), ("trace", 2)] {
            let page = get(&logs, &format!("filter={filter}&bytes=1"));
            let offsets: Vec<_> = page.records.iter().map(|r| r.offset).collect();
            assert_eq!(offsets, [offset], "{filter}");
        }
    }

    #[test]
    fn a_bad_request_for_records_is_explained() {
        let other = TopicId::from_bytes([2; 16]);
        let partitions = |query: &str| {
            let range = parse(query)?.partitions_of(TOPIC, 1_200);
            range.map_err(|refusal| refusal.text)
        };
        assert_eq!(partitions(""), Ok(0..500));
        assert_eq!(partitions("partition=1000-4294967295"), Ok(1_000..1_200));
        for (query, expected) in [
            ("offset=1&time=2", "only one of from, offset, time"),
            ("offset=-1", "offset=\"-1\""),
            ("limit=0", "expected 1 to 500"),
            ("limit=4&bytes=1048576", "expected 1 to 524288"),
            ("partition=3-1", "a range such as"),
            ("partition=1200", "has 0 to 1199"),
            ("before=x", "from an earlier response"),
            (&format!("since={other}.0.5"), "an earlier topic"),
            (&format!("filter={}", "x".repeat(257)), "longer than 256"),
        ] {
            let text = partitions(query).unwrap_err();
            assert!(text.contains(expected), "{text}");
        }
    }
}
