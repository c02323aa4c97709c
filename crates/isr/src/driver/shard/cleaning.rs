//! A shard's part in log compaction: it finds dirty logs, starts their cleaning and installs the
//! results. The cleaner (`manager::cleaner`) does the reading and writing.

use rivven_core_types::{CleaningProgress, CleaningRequest, PartitionId, ReplicaLog};

use super::replicas::Replicas;
use crate::driver::command::{CleaningCommand, CleaningWork, DirtyLogs};

/// Maximum compacted partitions that one command examines. Each may roll a segment.
const EXAMINED_PER_ROUND: usize = 64;

pub(super) fn handle(replicas: &mut Replicas, command: CleaningCommand) {
    match command {
        CleaningCommand::FindDirty { after, reply } => {
            let _gone = reply.send(find_dirty(replicas, after));
        }
        CleaningCommand::Begin { partition, reply } => {
            let _gone = reply.send(begin(replicas, partition));
        }
        CleaningCommand::Install { mut work, reply } => {
            let progress = install(replicas, &mut work);
            let _gone = reply.send((work, progress));
        }
    }
}

fn find_dirty(replicas: &mut Replicas, after: Option<PartitionId>) -> DirtyLogs {
    let cleanup = std::sync::Arc::clone(&replicas.context().cleanup);
    let all = replicas.logs_mut().iter_mut_after(after).map(|(p, _)| p);
    let compacted = all.filter(|partition| cleanup.of(partition.topic).compact);
    let partitions: Vec<_> = compacted.take(EXAMINED_PER_ROUND).collect();
    let ratio = |partition: &PartitionId| {
        let due = with_request(replicas, *partition, |log, r| log.cleaning_due(r));
        Some((due?, *partition))
    };
    DirtyLogs {
        due: partitions.iter().filter_map(ratio).collect(),
        resume_after: partitions.get(EXAMINED_PER_ROUND - 1).copied(),
    }
}

fn begin(replicas: &mut Replicas, partition: PartitionId) -> Option<CleaningWork> {
    Some(CleaningWork {
        partition,
        instance: replicas.logs().get(partition)?.instance(),
        job: with_request(replicas, partition, |log, r| log.begin_cleaning(r))?,
    })
}

fn with_request<T>(
    replicas: &mut Replicas,
    partition: PartitionId,
    act: impl FnOnce(&mut dyn ReplicaLog, &CleaningRequest) -> Option<T>,
) -> Option<T> {
    let context = replicas.context();
    if context.cleanup.is_held() {
        return None;
    }
    let (config, cleaner) = (
        context.cleanup.of(partition.topic),
        context.cleanup.cleaner(),
    );
    let (wall, is_disk_short) = (context.clock.wall(), context.cleanup.is_disk_short());
    let role = context.controller.mirror_role(partition);
    let limit = role
        .and_then(|role| role.cleans_below)
        .filter(|_| !is_disk_short);
    let done = replicas.drive(partition, |core, log, view, _now, _out| {
        let mut request = core.cleaning_request(config, wall, view, log)?;
        request.committed = request.committed.min(limit.unwrap_or(request.committed));
        request.key_map_bytes = cleaner.key_map_bytes;
        request.codecs = cleaner.codecs;
        request.is_disk_short = is_disk_short;
        act(log, &request)
    });
    done.ok()?
}

fn install(replicas: &mut Replicas, work: &mut CleaningWork) -> CleaningProgress {
    let (context, replica) = (replicas.context(), replicas.logs().get(work.partition));
    let is_current = replica.is_some_and(|r| r.instance() == work.instance && !r.core.is_offline());
    if !is_current || !context.cleanup.of(work.partition.topic).compact {
        return CleaningProgress::Outdated;
    }
    let wall = context.clock.wall();
    let progress = replicas.drive(work.partition, |core, log, _view, _now, out| {
        let before = log.size_bytes();
        let progress = log.install_cleaned(&mut *work.job, wall);
        let freed = before.saturating_sub(log.size_bytes());
        crate::metrics::CLEANER_FREED_BYTES.get().increment(freed);
        progress.unwrap_or_else(|error| {
            CleaningProgress::Failed(core.on_log_error(&error, out).to_string())
        })
    });
    progress.unwrap_or(CleaningProgress::Outdated)
}
