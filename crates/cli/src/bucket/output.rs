//! The texts of `rivven-node bucket`.

use std::time::{Duration, UNIX_EPOCH};

use bytesize::ByteSize;
use rivven_coordinator::bucket::{BackupSchedule, BackupSummary, BucketStatus, TopicSize};

use crate::console::{counted, table};

/// A duration to the second, or from ten minutes on to the minute.
fn span(seconds: u64) -> humantime::FormattedDuration {
    humantime::format_duration(Duration::from_secs(if seconds < 600 {
        seconds
    } else {
        seconds / 60 * 60
    }))
}

fn time(backup: &BackupSummary) -> String {
    humantime::format_rfc3339_seconds(
        UNIX_EPOCH + Duration::from_millis(backup.time_ms.unsigned_abs()),
    )
    .to_string()
}

pub(super) fn schedule(schedule: Option<BackupSchedule>) -> String {
    match schedule {
        Some(schedule) => format!(
            "Schedule: a backup every {}, of which the newest {} stay",
            span(schedule.every_seconds.into()),
            schedule.keep
        ),
        None => "Schedule: none".to_owned(),
    }
}

/// How far a backup or a restore has come.
pub(super) fn progress(status: &BucketStatus) -> Option<String> {
    let backup = status.running_backup.map(|run| match run.partitions {
        0 => "Backing up: asking the leaders; retention and compaction wait".to_owned(),
        partitions => format!(
            "Backing up: {} of {}, {} uploaded; retention and compaction wait",
            run.done,
            counted(partitions, "partition"),
            ByteSize(run.added_bytes)
        ),
    });
    backup.or_else(|| {
        status.is_restoring.then(|| {
            format!(
                "Restoring: {} and {} left",
                counted(status.restoring_partitions, "partition"),
                ByteSize(status.restoring_bytes)
            )
        })
    })
}

/// A line for each use of the bucket.
pub(crate) fn activities(status: &BucketStatus) -> Vec<String> {
    let tiered = (!status.topics.is_empty()).then(|| {
        format!(
            "Tiered: {} in the bucket, {} to upload",
            ByteSize(status.tiered_bytes),
            ByteSize(status.pending_bytes)
        )
    });
    let newest = status
        .newest_backup
        .zip(status.newest_backup_age_seconds)
        .map(|(id, age)| format!("Newest backup: {id}, {} old", span(age)));
    [tiered, newest, progress(status)]
        .into_iter()
        .flatten()
        .collect()
}

pub(super) fn topics(topics: &[TopicSize]) -> String {
    table(
        &["TOPIC", "PARTITIONS", "SIZE"],
        topics.iter().map(|topic| {
            vec![
                topic.name.clone(),
                topic.partitions.to_string(),
                ByteSize(topic.bytes).to_string(),
            ]
        }),
    )
}

pub(super) fn status(status: &BucketStatus) -> String {
    let mut lines = vec![
        format!("Folder: {}", status.folder),
        schedule(status.schedule),
    ];
    lines.extend(activities(status));
    for (title, names) in [
        (
            "Twins, which keep this cluster from deleting",
            &status.twins,
        ),
        ("Borrowers, for which it keeps objects", &status.borrowers),
        ("Lenders, whose folders it still reads", &status.lenders),
    ] {
        lines.extend((!names.is_empty()).then(|| format!("{title}: {}", names.join(" "))));
    }
    for problem in &status.problems {
        let lasted = problem
            .seconds
            .map(|seconds| format!(" for {}", span(seconds)))
            .unwrap_or_default();
        lines.push(format!(
            "Problem on {}{lasted} ({:?}): {}",
            problem.node, problem.kind, problem.message
        ));
    }
    lines.extend(status.seconds_until_full.map(|seconds| {
        format!(
            "At the recent rate, the first disk is full in {}",
            span(seconds)
        )
    }));
    lines.extend((!status.topics.is_empty()).then(|| format!("\n{}", topics(&status.topics))));
    lines.join("\n")
}

pub(super) fn backups(backups: &[BackupSummary], own: Option<&str>) -> String {
    let row = |backup: &BackupSummary| {
        let cluster = if Some(&*backup.cluster) == own {
            "this one"
        } else {
            &backup.cluster
        };
        vec![
            backup.id.to_string(),
            time(backup),
            cluster.to_owned(),
            backup.topics.len().to_string(),
            ByteSize(backup.bytes).to_string(),
            ByteSize(backup.added_bytes).to_string(),
        ]
    };
    match backups {
        [] => "The bucket has no backups".to_owned(),
        _ => table(
            &["BACKUP", "TIME", "CLUSTER", "TOPICS", "SIZE", "ADDED"],
            backups.iter().map(row),
        ),
    }
}

pub(super) fn contents(backup: &BackupSummary) -> String {
    let others = [
        (backup.groups, "group"),
        (backup.users, "user"),
        (backup.acls, "ACL"),
    ]
    .into_iter()
    .filter(|(count, _)| *count > 0);
    let others: String = others
        .map(|(count, noun)| ", ".to_owned() + &counted(count, noun))
        .collect();
    format!(
        "backup {} of {}: {} with {}{others}",
        backup.id,
        time(backup),
        counted(backup.topics.len(), "topic"),
        ByteSize(backup.bytes)
    )
}
