//! The texts of `rivven-node mirror`.

use std::cmp::Reverse;
use std::time::Duration;

use bytesize::ByteSize;
use rivven_cluster::types::Arrange as _;
use rivven_coordinator::mirroring::{
    LinkPlan, LinkSettings, LinkState, LinkStatus, MirroredTopic, PlannedTopic, Verification,
};

use crate::console::{counted, or_dash, short_table, some_of};

/// A list with one item in each line. It begins with a line break.
pub(super) fn items(lines: &[impl AsRef<str>]) -> String {
    lines
        .iter()
        .flat_map(|line| ["\n  - ", line.as_ref()])
        .collect()
}

fn section(title: &str, lines: &[String]) -> String {
    if lines.is_empty() {
        String::new()
    } else {
        format!("\n{title}:{}\n", items(lines))
    }
}

pub(super) fn records(count: u64) -> String {
    format!("{count} record{}", if count == 1 { "" } else { "s" })
}

fn time(seconds: u64) -> String {
    // Hours need no seconds.
    let rounded = if seconds > 600 {
        seconds - seconds % 60
    } else {
        seconds
    };
    humantime::format_duration(Duration::from_secs(rounded)).to_string()
}

fn or_unknown(text: Option<impl ToString>) -> String {
    text.map_or_else(|| "?".to_owned(), |text| text.to_string())
}

fn users(missing: &[String]) -> Option<String> {
    missing.first().map(|_| {
        format!(
            "passwords cannot be copied; create these users with `rivven-node security user create`: {}",
            or_dash(&some_of(missing))
        )
    })
}

pub(super) fn plan(plan: &LinkPlan, copies_acls: bool, copies_quotas: bool) -> String {
    let is_reverse = plan
        .topics
        .iter()
        .any(|topic| topic.stray_records.is_some());
    let header =
        &["TOPIC", "PARTITIONS", "SIZE", "RECORDS TO SET ASIDE"][..3 + usize::from(is_reverse)];
    let rows = plan.topics.iter().map(|topic| {
        let mut row = vec![
            topic.name.clone(),
            topic.partitions.to_string(),
            or_unknown(topic.bytes.map(ByteSize)),
        ];
        row.extend(topic.stray_records.map(|count| count.to_string()));
        row
    });
    let mut copied = vec![format!(
        "{} and all later ones that match, with their configs",
        counted(plan.topics.len(), "topic")
    )];
    for (names, noun, what) in [
        (&plan.groups, "consumer group", "offsets"),
        (&plan.share_groups, "share group", "start offsets"),
    ] {
        copied.extend(names.first().map(|_| {
            format!(
                "the {what} of {}: {}",
                counted(names.len(), noun),
                or_dash(&some_of(names))
            )
        }));
    }
    let mut left_out = vec!["transactional ids, delegation tokens, and the configs of brokers".to_owned(), "replication factors, min.insync.replicas and durability: the defaults of this cluster apply".to_owned(), "tiering: turn it on for the copies once they exist; their sizes above lack what the source has tiered".to_owned()];
    for (is_copied, count, noun, flag) in [
        (copies_acls, plan.acls, "ACL", "--acls"),
        (copies_quotas, plan.quotas, "quota", "--quotas"),
    ] {
        match is_copied {
            true => copied.push(counted(count, noun)),
            false => left_out.push(format!("{noun}s, unless you add {flag}")),
        }
    }
    left_out.extend(plan.share_groups.first().map(|_| {
        "acknowledgements behind a queue's first unfinished record: those records are delivered again"
            .to_owned()
    }));
    left_out.extend(users(&plan.missing_users));
    let room = plan.needed_bytes.map_or_else(String::new, |needed| {
        format!(
            "\nThe new replicas need {}, and {} are free.\n",
            ByteSize(needed),
            or_unknown(plan.free_bytes.map(ByteSize))
        )
    });
    [
        format!(
            "The source is the cluster {}.\n\n",
            or_dash(&plan.source_cluster)
        ),
        short_table(header, rows),
        room,
        section("Copied", &copied),
        section("Not copied", &left_out),
        section("Notes", &plan.notes),
    ]
    .concat()
}

/// What it means that writable topics become mirrors.
pub(super) fn adoption(plan: &LinkPlan) -> String {
    let strays = Vec::from_iter(plan.topics.iter().filter_map(|topic| topic.stray_records));
    format!(
        "this makes {} read-only, and sets aside {} that the source lacks{}",
        counted(strays.len(), "local topic"),
        records(strays.iter().sum()),
        if plan.notes.is_empty() {
            ""
        } else {
            ". The notes above say what else it changes or deletes"
        }
    )
}

pub(super) fn reopening(plan: &LinkPlan) -> String {
    let row = |topic: &PlannedTopic| vec![topic.name.clone(), or_unknown(topic.stray_records)];
    let table = short_table(
        &["TOPIC", "RECORDS TO SET ASIDE"],
        plan.topics.iter().map(row),
    );
    table
        + &section("Groups that get the source's offsets", &plan.groups)
        + &section("Notes", &plan.notes)
}

/// Whether a link can go back to a point at which its transactions are whole.
pub(crate) fn cut(link: &LinkStatus) -> String {
    let Some(cut) = link.cut else {
        return "the link has no point at which transactions are whole; it has given one up, or its source is no cluster of ours at metadata level 15"
            .to_owned();
    };
    let Some(age) = cut.age_seconds else {
        return "the copy has not reached a point at which transactions are whole".to_owned();
    };
    let after = cut
        .records_after
        .map(|count| format!(", and {} were copied beyond that", records(count)));
    format!(
        "transactions are whole as of {} ago{}",
        time(age),
        after.unwrap_or_default()
    )
}

/// The state and the progress in one line.
pub(crate) fn headline(link: &LinkStatus) -> String {
    let mut parts = vec![link.state.name().to_owned()];
    if let (LinkState::Copying, Some(lag @ 1..)) = (link.state, link.lag_records) {
        let copied = u128::from(link.copied_records);
        parts.push(format!(
            "{} % done at {}/s",
            copied * 100 / (copied + u128::from(lag)),
            ByteSize(link.bytes_per_second)
        ));
        parts.extend(
            link.seconds_left
                .map(|left| format!("about {} left", time(left))),
        );
    }
    if !link.state.has_ended() {
        let when = if matches!(link.state, LinkState::Paused | LinkState::Stalled) {
            " when last seen"
        } else {
            ""
        };
        parts.extend(
            link.lag_records
                .map(|lag| format!("{} behind{when}", records(lag))),
        );
        parts.extend(
            link.lag_seconds
                .map(|age| format!("complete as of {} ago", time(age))),
        );
    }
    parts.join(", ")
}

fn options(settings: &LinkSettings) -> String {
    let lists = [
        ("--topics", &settings.topics),
        ("--exclude-topics", &settings.excluded_topics),
        ("--exclude-groups", &settings.excluded_groups),
    ];
    let lists = lists.into_iter().filter(|(_, list)| !list.is_empty());
    let mut options: Vec<_> = lists
        .map(|(flag, list)| format!("{flag} '{}'", or_dash(&list.join(","))))
        .collect();
    options.extend(settings.acls.then(|| "--acls".to_owned()));
    options.extend(settings.quotas.then(|| "--quotas".to_owned()));
    options.extend(
        settings
            .max_rate
            .map(|rate| format!("--max-rate '{}'", ByteSize(rate.get()))),
    );
    options.join(" ")
}

pub(super) fn status(link: &LinkStatus) -> String {
    let mut text = format!("Link {}: {}\n", link.name, headline(link));
    text += &format!(
        "Source:  {} (cluster {})\n",
        link.settings.source,
        or_dash(&link.source_cluster)
    );
    text += &format!("Options: {}\n", options(&link.settings));
    text += &format!(
        "Topics:  {} with {}\n",
        link.topic_count,
        counted(link.partition_count, "partition")
    );
    if !link.state.has_ended() {
        let age = link.offsets_age_seconds.map_or_else(
            || "whose current offsets are not copied yet".to_owned(),
            |age| format!("with their offsets as of {} ago", time(age)),
        );
        let waits = link
            .offsets_wait_for
            .as_ref()
            .filter(|_| link.state != LinkState::CaughtUp);
        let waits = waits.map_or_else(String::new, |partition| {
            format!(
                "; newer ones wait for {}{partition}",
                if link.open_transactions.contains(partition) {
                    "a transaction in "
                } else {
                    ""
                }
            )
        });
        text += &format!("Groups:  {}, {age}{waits}\n", link.group_count);
        text.extend(link.cut.map(|_| format!("Cut:     {}\n", cut(link))));
    }
    if !link.topics.is_empty() {
        text += &format!("\n{}", topics(link));
    }
    let mut problems = Vec::from_iter(link.problems.iter().map(|problem| problem.message.clone()));
    if link
        .topics
        .iter()
        .any(|topic| topic.cut_over.contains(&None))
    {
        problems.push("a partition with ? takes writes once it has a leader and its min ISR; see `rivven-node status`".to_owned());
    }
    let notes = Vec::from_iter(link.notes.iter().cloned().chain(users(&link.missing_users)));
    text + &section("Problems", &problems) + &section("Notes", &notes)
}

/// The topics that lag most come first.
fn topics(link: &LinkStatus) -> String {
    let mut topics: Vec<&MirroredTopic> = link.topics.iter().collect();
    topics.arrange_by_key(|topic| Reverse(topic.lag_records.unwrap_or(u64::MAX)));
    let header: &[&str] = if link.state.has_ended() {
        &["TOPIC", "PARTITIONS", "CUT-OVER OFFSETS"]
    } else {
        &["TOPIC", "PARTITIONS", "RECORDS BEHIND", "TIME BEHIND"]
    };
    let row = |topic: &MirroredTopic| {
        let mut row = vec![topic.name.clone(), topic.partitions.to_string()];
        match link.state.has_ended() {
            true => row.push(some_of(&Vec::from_iter(
                topic.cut_over.iter().copied().map(or_unknown),
            ))),
            false if !topic.cut_over.is_empty() => {
                row.extend(["promoted".to_owned(), "-".to_owned()])
            }
            false => row.extend([
                or_unknown(topic.lag_records),
                or_unknown(topic.lag_seconds.map(time)),
            ]),
        }
        row
    };
    short_table(header, topics.into_iter().map(row))
}

/// What a failover would lose.
pub(super) fn loss(link: &LinkStatus, is_whole: bool) -> String {
    let mut lines = vec![
        match link.lag_records {
            Some(lag) => format!("The copy lacked {} when the source last answered.", records(lag)),
            None => "It is not known how many records the copy lacks.".to_owned(),
        },
        match link.lag_seconds {
            Some(age) => format!("What the source has accepted in the last {} may be lost.", time(age + 1)),
            None => "It is not known since when records may be lost.".to_owned(),
        },
        match link.offsets_age_seconds {
            _ if is_whole => format!("The logs and the groups go back to the link's cut, and the later records are set aside: {}.", cut(link)),
            Some(age) => format!("Groups resume where they were {} ago, and may read records again.", time(age + 1)),
            None => "Groups resume from the last offsets that were copied.".to_owned(),
        },
        "Where a group had no offset then, it starts where its auto.offset.reset says.".to_owned(),
        "A group that has already run here keeps its own progress. If it could not write its output, reset it, or it skips that input.".to_owned(),
    ];
    if !is_whole {
        lines.push("Any transaction within the lag may be torn: it may survive in only some of its partitions, or without its offsets. An exactly-once job may then repeat or lack output.".to_owned());
        let has_cut = link.cut.is_some_and(|cut| cut.age_seconds.is_some());
        lines.extend(has_cut.then(|| format!("--whole-transactions avoids that: {}.", cut(link))));
    }
    let has_problem = |code: &str| link.problems.iter().any(|problem| problem.code == code);
    if has_problem("stale") {
        lines.push("No resync is possible after the failover. Repeat the missed deletions here before you reverse the link, or those keys return in the old cluster too.".to_owned());
    }
    if has_problem("left_behind") {
        lines.push("The source has written to promoted topics. An application that has gone back there does not repeat that output, unless you reset its group.".to_owned());
    }
    let open = &link.open_transactions;
    lines.extend(
        open.first()
            .map(|_| format!("The open transactions in {} are aborted.", some_of(open))),
    );
    lines.extend(link.problems.iter().map(|problem| problem.message.clone()));
    lines.extend(link.notes.iter().cloned().chain(users(&link.missing_users)));
    if link.state == LinkState::CaughtUp {
        lines.push(
            "The source still answers, so `rivven-node mirror promote` can switch without a loss."
                .to_owned(),
        );
    }
    format!(
        "A failover of {} gives up what was not copied:{}",
        link.name,
        items(&lines)
    )
}

/// What speaks against the source having all that the mirror topics have.
pub(super) fn last_copies(link: &LinkStatus) -> Option<String> {
    let problems = link.problems.iter().map(|problem| problem.message.clone());
    let mut lines = Vec::from_iter(problems.chain(link.notes.iter().cloned()));
    if link.state != LinkState::CaughtUp {
        lines.insert(0, headline(link));
    }
    (!lines.is_empty()).then(|| format!("warning: these topics may have the last copy of some records; a failover would keep them:{}", items(&lines)))
}

pub(super) fn verification(found: &Verification) -> String {
    let verdict = if found.differences.is_empty() {
        ", and found no difference"
    } else {
        ""
    };
    let mut text = format!(
        "Compared {} offsets in {}{verdict}.\n",
        found.compared_records,
        counted(found.partitions, "partition")
    );
    if found.missing_records > 0 {
        text += &format!(
            "The source has {} further offsets, which are not in the copy or wait for an open transaction.\n",
            found.missing_records
        );
    }
    text += &section("Differences", &found.differences);
    if !found.differences.is_empty() {
        text += "\nUntil the link ends, `mirror resync` repairs a stopped partition. To copy any other mirror topic again, delete it in this cluster. Do so only if the source serves those offsets: after `bucket skip` or another loss there, this may be the last copy. Never delete a promoted one: it may have records that the source lacks.\n";
    }
    text
}
