//! Random histories. A link and a copier run between the events of the source. Their calls fail, their
//! futures are dropped, and they restart. In the end a promotion must give equal clusters.

use rivven_core_types::Rng;
use rivven_core_types::test_util::hunt::assert_found;

use super::*;

const BUSY_EPISODES: usize = 80;
const MAX_EPISODES: usize = 2_000;
/// In some histories the copier rests during these episodes, so that it is still behind when the source has become quiet.
const STALLED_EPISODES: std::ops::Range<usize> = BUSY_EPISODES - 10..BUSY_EPISODES + 20;
/// In those histories the job ends in this episode. Otherwise its waiting offsets would prevent the promotion too.
const LAST_JOB_EPISODE: usize = BUSY_EPISODES - 30;

/// The source's clients and faults.
struct Story {
    world: World,
    rng: Rng,
    loses_records: bool,
    pauses: bool,
    ends: Offsets,
    /// An unclean election keeps the offsets below these, which were deleted or cleaned.
    settled: Offsets,
    /// For each offset that the job has committed, the end of its output at that time.
    outputs: BTreeMap<Offset, Offset>,
    committed: Option<Offset>,
    is_marker_due: bool,
    has_job_ended: bool,
    /// When a cleaning first saw each offset of the table.
    cleaned: BTreeMap<i64, Duration>,
}

impl Story {
    fn write(&mut self, id: PartitionId, batch: BatchBuilder) {
        self.ends.insert(id, self.world.write(id, batch));
    }

    /// One of the last few offsets.
    fn recent(&mut self, id: PartitionId) -> Offset {
        at((self.ends[&id].get() - self.rng.below(8).cast_signed()).max(0))
    }

    fn event(&mut self) {
        let (source, value) = (self.world.source.clone(), self.rng.next_u64().to_string());
        let [key, choice, ..] = self.rng.next_u64().to_le_bytes();
        let any = [INPUT, TABLE, OUTPUT][usize::from(choice % 3)];
        match self.rng.below(100) {
            0..25 => self.write(INPUT, records(1 + u64::from(key % 3), &value)),
            25..50 => self.write(TABLE, keyed(key % 12, (choice < 160).then_some(&value))),
            50..70 if !self.has_job_ended => self.advance_job(&value),
            70..82 => source.elect(any, Offset::MAX).unwrap(),
            82..86 if self.loses_records && any != OUTPUT => {
                let end = self.recent(any).max(self.settled[&any]);
                source.elect(any, end).unwrap();
                self.write(any, keyed(key % 12, Some(&value)));
            }
            86..88 => {
                source.delete_records(INPUT, self.recent(INPUT)).unwrap();
                self.settled.insert(INPUT, self.ends[&INPUT]);
            }
            88..94 => self.clean(),
            94..98 if self.pauses => {
                self.clean();
                self.world.clock.advance(DAY + SECOND);
                self.clean();
            }
            _ => {}
        }
    }

    /// As in Kafka, the job's offset becomes visible before the marker of its output.
    fn advance_job(&mut self, value: &str) {
        if self.is_marker_due {
            self.world.commit_transaction(OUTPUT);
        } else {
            self.write(OUTPUT, transactional(value));
            let offset = *self.committed.insert(self.ends[&INPUT]);
            self.outputs
                .entry(offset)
                .or_insert_with(|| self.ends[&OUTPUT]);
            self.world
                .source
                .put_group(group("job", INPUT, offset.get()));
        }
        self.is_marker_due = !self.is_marker_due;
    }

    fn clean(&mut self) {
        let (source, now) = (&self.world.source, self.world.clock.now().since_origin());
        let mut kept = Vec::new();
        for (offset, has_value) in latest(&source.batches(TABLE).unwrap()).into_values() {
            if has_value || now <= *self.cleaned.entry(offset).or_insert(now) + DAY {
                kept.push(offset);
            }
        }
        source
            .compact(TABLE, |batch| kept.contains(&batch.header().base_offset))
            .unwrap();
        self.settled.insert(TABLE, self.ends[&TABLE]);
    }

    /// A failover at this moment must lose no output of the job.
    fn check_offsets(&self) {
        if let Some(offset) = self.world.sink.committed("job", INPUT) {
            assert!(offset <= self.world.log(INPUT).end);
            assert!(self.loses_records || self.outputs[&offset] <= self.world.log(OUTPUT).stable);
        }
    }

    /// Polls the futures in a random order, and sometimes drops them.
    fn interleave(&mut self, mut tasks: Vec<BoxFuture<'_, ()>>, is_busy: bool) {
        while !tasks.is_empty() {
            self.rng.shuffle(&mut tasks);
            if self.rng.below(200) == 0 || poll(tasks[0].as_mut()).is_ready() {
                drop(tasks.swap_remove(0));
            }
            if is_busy && self.rng.below(8) == 0 {
                self.event();
            }
        }
        self.check_offsets();
    }
}

fn lacks_copy(world: &World, topic: &TopicName) -> bool {
    let all = [("input", INPUT), ("output", OUTPUT), ("table", TABLE)];
    all.iter()
        .any(|(name, id)| *name == topic.as_str() && world.sink.batches(*id).is_err())
}

/// Returns how often a partition was resynced.
fn play(seed: u64) -> u64 {
    let (world, mut rng) = (World::new(), Rng::new(seed));
    let zeros: Offsets = [INPUT, OUTPUT, TABLE].map(|id| (id, Offset::ZERO)).into();
    let [faults, size, ..] = rng.next_u64().to_le_bytes();
    world.source.fail(faults % 4, rng.next_u64());
    world.sink.fail(faults / 32, rng.next_u64());
    if seed & 4 == 4 {
        world.source.offer_cuts();
    }
    let limits = CopierConfig {
        max_bytes: 10 * usize::from(size),
        max_rate: None,
    };
    let (loses_records, pauses) = (seed & 1 == 1, seed & 2 == 2);
    let stalls = seed & 8 == 8;
    let mut story = Story {
        world: world.clone(),
        rng,
        loses_records,
        pauses,
        ends: zeros.clone(),
        settled: zeros,
        outputs: BTreeMap::new(),
        committed: None,
        is_marker_due: false,
        has_job_ended: false,
        cleaned: BTreeMap::new(),
    };
    // No partition here is stuck for good, so the offsets must wait for each one, however the clock jumps.
    let config = LinkConfig {
        stuck_after: Duration::MAX,
        ..LinkConfig::default()
    };
    let start = || world.start_with(config.clone(), limits);
    let (mut running, mut report, mut resyncs) = (start(), Report::default(), 0);
    for episode in 0..MAX_EPISODES {
        let is_busy = episode < BUSY_EPISODES;
        story.has_job_ended = !is_busy || stalls && episode > LAST_JOB_EPISODE;
        if story.has_job_ended && story.is_marker_due {
            story.advance_job("");
        }
        if story.rng.below(20) == 0 {
            running = start();
        }
        world.clock.advance(SECOND);
        let Running { link, copier, .. } = &mut running;
        copier.assign(&report.topics, |_| true);
        let operator = async {
            report = link.sync().await.clone();
            // The link cannot know whether a commit that failed was stored.
            let has_failed = report
                .notices
                .iter()
                .any(|it| matches!(it, Notice::Failed { .. }));
            for notice in &report.notices {
                let topic = match notice {
                    Notice::Diverged { topic, .. } if loses_records => topic,
                    Notice::Stale { topic, .. } if pauses => topic,
                    Notice::OffsetBeyondEnd { .. } if loses_records => continue,
                    Notice::NoCopy { topic } if lacks_copy(&world, topic) => continue,
                    Notice::FirstOffsetsWaiting { group, .. }
                        if has_failed || world.sink.committed(group, INPUT).is_none() =>
                    {
                        continue;
                    }
                    Notice::Failed { .. }
                    | Notice::CutFailed { .. }
                    | Notice::Resyncing { .. }
                    | Notice::Unchecked { .. }
                    | Notice::Overtaken { .. } => {
                        continue;
                    }
                    _ => panic!("false alarm: {notice}"),
                };
                resyncs += u64::from(matches!(link.resync(topic.as_str(), 0).await, Ok(Some(_))));
            }
            if !is_busy {
                drop(link.promote().await);
            }
        };
        let mut tasks: Vec<BoxFuture<'_, ()>> = vec![Box::pin(operator)];
        let is_stalled = stalls && STALLED_EPISODES.contains(&episode);
        if !is_stalled {
            tasks.push(Box::pin(async { _ = copier.round().await }));
        }
        story.interleave(tasks, is_busy);
        if report.cut_over.is_some() {
            world.source.fail(0, 0);
            for id in [INPUT, OUTPUT, TABLE] {
                world.assert_equal(id);
            }
            let committed = story.committed.map(|offset| offset.min(story.ends[&INPUT]));
            assert_eq!(world.sink.committed("job", INPUT), committed);
            return resyncs;
        }
    }
    panic!("no promotion: {report:?}");
}

#[test]
fn a_promotion_after_any_faults_gives_equal_clusters() {
    let seeds = std::env::var("RIVVEN_MIRROR_SEEDS").map_or(100, |n| n.parse().unwrap());
    let played = (0..seeds).map(|seed| {
        std::panic::catch_unwind(|| play(seed)).unwrap_or_else(|_| panic!("seed {seed}"))
    });
    assert!(
        played.sum::<u64>() >= seeds / 2,
        "too few partitions have stopped"
    );
}

#[test]
#[ignore = "runs in cargo xtask soak planted"]
fn the_planted_bugs_are_found() {
    let bugs = [
        "mirror.ignores-a-rewritten-log",
        "mirror.misses-tombstones",
        "mirror.offsets-before-records",
        "mirror.promotes-behind-the-source",
        "mirror.records-before-their-epoch",
    ];
    assert_found(&bugs, 0..200, play);
}
