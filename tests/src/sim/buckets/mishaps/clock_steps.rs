//! A schedule runs while the wall clocks step by days, and nodes restart.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rivven_coordinator::bucket::{BackupSchedule, Bucket};
use tokio::time::{Instant, sleep};

use super::{NODES, Stage, on_any, require};
use crate::compacted::Broken;

const SCHEDULE: BackupSchedule = BackupSchedule::new(10, 2);
const PERIOD: Duration = Duration::from_secs(SCHEDULE.every_seconds as u64);
const DAY_MILLIS: i64 = 24 * 60 * 60 * 1_000;
const STEP: Duration = Duration::from_secs(4);

impl Stage<'_> {
    async fn backups(&self) -> Vec<u64> {
        let all = on_any(&self.cluster, async |node| {
            Bucket::of(node).backups().await.ok()
        })
        .await;
        all.into_iter().map(|(id, _)| id).collect()
    }

    async fn schedule(&self, schedule: Option<BackupSchedule>) {
        on_any(&self.cluster, async |node| {
            Bucket::of(node).schedule(schedule).await.ok()
        })
        .await;
    }

    pub(super) async fn step_clocks(&mut self) -> Result<(), Broken> {
        // No backup can have begun before the time that stands beside it.
        let mut looked_at = Instant::now();
        let mut known = BTreeMap::from([(self.back_up().await?, looked_at)]);
        let earlier = self.backups().await;
        self.schedule(Some(SCHEDULE)).await;
        let mut error = 0;
        for round in 0..9 {
            // The last rounds have a clock that has gone back.
            error = match round {
                0..4 => error + DAY_MILLIS * [1, 1, 1, -2][self.below(4)],
                _ => 0,
            };
            self.ctx
                .log(format!("the wall clocks are wrong by {error} ms"));
            self.cluster.wall_error.store(error, Ordering::Relaxed);
            if round < 4 && self.below(4) == 0 {
                let victim = self.below(NODES);
                self.restart(victim).await?;
            }
            sleep(STEP).await;
            let asked_at = Instant::now();
            let kept = self.backups().await;
            for id in kept.iter().filter(|id| !earlier.contains(id)) {
                known.entry(*id).or_insert(looked_at - STEP);
            }
            looked_at = asked_at;
            let pruned: BTreeMap<_, _>;
            (known, pruned) = known.into_iter().partition(|(id, _)| kept.contains(id));
            for (id, begun) in pruned {
                let age = begun.elapsed();
                let least = PERIOD * SCHEDULE.keep - PERIOD / 10;
                require(
                    age >= least,
                    "no step of a clock shortens the history",
                    || format!("the backup {id} was pruned after at most {age:?}"),
                )?;
            }
        }
        let age = known
            .values()
            .map(Instant::elapsed)
            .min()
            .unwrap_or(Duration::MAX);
        require(
            age <= PERIOD * 2 + STEP * 2,
            "a schedule goes on after a step of the clock",
            || format!("the newest backup may be {age:?} old"),
        )?;
        self.schedule(None).await;
        Ok(())
    }
}
