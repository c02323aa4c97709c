//! `rivven-node mirror`: the links that copy topics from another cluster.

mod args;
mod ending;
mod link;
pub(crate) mod output;

use std::time::{Duration, Instant};

use rivven_coordinator::mirroring::{LinkPlan, LinkState, LinkStatus, Verification};

use serde_json::{Value, json};

pub(crate) use self::args::MirrorArgs;
use self::args::{Action, NewLink};
use self::link::{Link, explain};
use crate::admin_client::AdminClient;
use crate::confirm::Confirm;
use crate::console::{Console, counted, some_of};
use crate::failure::Failure;

/// How long a command that waits bears with errors or a stalled link, as during an election.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long `verify` waits for a link to catch up.
const SETTLING: Duration = Duration::from_secs(10);
/// The time between two lines about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn run(args: MirrorArgs, console: Console) -> Result<(), Failure> {
    match args.action {
        Action::Add(new) => add(&new, None, console),
        Action::Reverse { new, confirm } => add(&new, Some(confirm), console),
        Action::Status {
            name: None, admin, ..
        } => list(&admin.client()?, console),
        Action::Status {
            name: Some(name),
            wait,
            admin,
        } => status(
            &Link {
                client: admin.client()?,
                name,
            },
            wait,
            console,
        ),
        Action::Verify(link) => verify(&Link::of(&link)?, console),
        Action::Promote {
            link,
            topics,
            timeout,
        } => ending::promote(&Link::of(&link)?, &topics, timeout, console),
        Action::Failover {
            link,
            whole_transactions,
            confirm,
        } => ending::fail_over(&Link::of(&link)?, whole_transactions, confirm, console),
        Action::Reopen {
            link,
            topics,
            groups,
            confirm,
        } => ending::reopen(&Link::of(&link)?, &topics, &groups, confirm, console),
        Action::Resync {
            link,
            topic,
            partition,
            confirm,
        } => resync(
            &Link::of(&link)?,
            topic.as_deref(),
            partition,
            confirm,
            console,
        ),
        Action::Change { link, settings } => match &settings.parameters()?[..] {
            [] => Err(Failure::BadInput(
                "name a setting to change, such as --max-rate".to_owned(),
            )),
            parameters => change(&Link::of(&link)?, "/change-link", parameters, console),
        },
        Action::Pause(link) => change(
            &Link::of(&link)?,
            "/pause-link",
            &[("paused", true.to_string())],
            console,
        ),
        Action::Resume(link) => change(
            &Link::of(&link)?,
            "/pause-link",
            &[("paused", false.to_string())],
            console,
        ),
        Action::Remove {
            link,
            delete_topics,
            confirm,
        } => remove(&Link::of(&link)?, delete_topics, confirm, console),
    }
}

fn change(
    link: &Link,
    route: &str,
    parameters: &[(&str, String)],
    console: Console,
) -> Result<(), Failure> {
    let done: Value = link.post(route, parameters)?;
    console.print(&done, || {
        format!("{}\n", done["message"].as_str().unwrap_or_default())
    });
    Ok(())
}

/// Repeats `attempt` while it fails for a reason that may pass.
fn patiently<T>(attempt: impl Fn() -> Result<T, Failure>) -> Result<T, Failure> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(Failure::Failed(_)) if began.elapsed() < PATIENCE => {
                std::thread::park_timeout(POLL_INTERVAL)
            }
            outcome => return outcome,
        }
    }
}

/// Adds a link. With `reverse`, it is a reversed one, for which the operator is asked.
fn add(new: &NewLink, reverse: Option<Confirm>, console: Console) -> Result<(), Failure> {
    let (link, mut parameters) = (Link::of(&new.link)?, new.settings.parameters()?);
    parameters.extend(reverse.map(|_| ("reverse", true.to_string())));
    let (plan, name): (LinkPlan, _) = (link.post("/check-link", &parameters)?, &link.name);
    let copies = |what| parameters.contains(&(what, true.to_string()));
    let text = output::plan(&plan, copies("acls"), copies("quotas"));
    if new.dry_run || !plan.obstacles.is_empty() || !console.is_json() {
        console.print(&plan, || text);
    }
    if !plan.obstacles.is_empty() {
        return Err(Failure::Failed(format!(
            "the link {name} cannot be added:{}",
            output::items(&plan.obstacles)
        )));
    }
    if new.dry_run {
        return Ok(());
    }
    if let Some(confirm) = reverse {
        let effect = output::adoption(&plan);
        confirm.require(console, &format!("{effect}. Go on?"), &effect)?;
    }
    let added: LinkPlan = link.post("/add-link", &parameters)?;
    console.print(&added, || {
        format!(
            "\nThe link {name} is copying. Follow it with `rivven-node mirror status {name}`.\n"
        )
    });
    Ok(())
}

#[derive(serde::Serialize, serde::Deserialize)]
struct All {
    links: Vec<LinkStatus>,
}

/// Says what a backup has of the mirror topics.
pub(crate) fn note_in_backup(client: &AdminClient, console: Console) {
    let links = client.get_json::<All>("/mirrors").map(|all| all.links);
    for link in links
        .iter()
        .flatten()
        .filter(|link| !link.state.has_ended())
    {
        let name = &link.name;
        console.note(&match link.cut {
            Some(_) => format!("note: it has the topics of the mirror link {name} up to the link's cut; {}", output::cut(link)),
            None => format!(
                "warning: in the topics of the mirror link {name}, transactions within the lag may be torn, because {}",
                output::cut(link)
            ),
        });
        // Among them are the groups whose offsets the cut lacks.
        for problem in &link.problems {
            let message = &problem.message;
            console.note(&format!("warning on the mirror link {name}: {message}"));
        }
        // Among them are the topics that the cut leaves out.
        for note in &link.notes {
            console.note(&format!("note on the mirror link {name}: {note}"));
        }
    }
}

fn list(client: &AdminClient, console: Console) -> Result<(), Failure> {
    let all: All = client.get_json("/mirrors").map_err(explain)?;
    console.print(&all, || match &all.links[..] {
        [] => "There is no link. `rivven-node mirror add` creates one.\n".to_owned(),
        links => Vec::from_iter(links.iter().map(output::status)).join("\n"),
    });
    Ok(())
}

fn status(link: &Link, waits: bool, console: Console) -> Result<(), Failure> {
    let began = Instant::now();
    let mut noted = began;
    let mut status = link.status()?;
    // Whatever the source had when the command began must be here. Ages are rounded down.
    let is_reached = |status: &LinkStatus| {
        let age = status.lag_seconds.max(status.offsets_age_seconds);
        status.state.has_ended()
            || status.state == LinkState::CaughtUp && age < Some(began.elapsed().as_secs())
    };
    while waits && !is_reached(&status) {
        let stalled = Duration::from_secs(status.stalled_seconds).min(began.elapsed());
        if status.state == LinkState::Paused
            || status.state == LinkState::Stalled && stalled >= PATIENCE
        {
            console.print(&status, || output::status(&status));
            return Err(Failure::Status(1));
        }
        if noted.elapsed() >= PROGRESS_INTERVAL {
            noted = Instant::now();
            console.note(&output::headline(&status));
        }
        std::thread::park_timeout(POLL_INTERVAL);
        status = patiently(|| link.status())?;
    }
    console.print(&status, || output::status(&status));
    Ok(())
}

fn verify(link: &Link, console: Console) -> Result<(), Failure> {
    let run =
        getrandom::u64().map_err(|error| Failure::Failed(format!("no random bytes: {error}")))?;
    let advance = || link.post::<Verification>("/verify", &[("run", run.to_string())]);
    let mut found = advance()?;
    while found.done < found.partitions {
        console.note(&format!(
            "compared {} of {}",
            found.done,
            counted(found.partitions, "partition")
        ));
        found = patiently(advance)?;
    }
    // What has no copy at all differs too. An election or a burst of records passes within the wait.
    let began = Instant::now();
    let mut status = link.status()?;
    let may_pass = |status: &LinkStatus| {
        matches!(status.state, LinkState::Copying | LinkState::Stalled)
            && status.stalled_seconds < SETTLING.as_secs()
    };
    while found.differences.is_empty() && may_pass(&status) && began.elapsed() < SETTLING {
        std::thread::park_timeout(POLL_INTERVAL);
        status = patiently(|| link.status())?;
    }
    for note in &status.notes {
        console.note(&format!("note: {note}"));
    }
    found.differences.extend(
        status
            .problems
            .iter()
            .map(|problem| problem.message.clone()),
    );
    if found.differences.is_empty()
        && status.state != LinkState::CaughtUp
        && !status.state.has_ended()
    {
        found.differences.push(format!(
            "the copy is not known to be complete: {}",
            output::headline(&status)
        ));
        found.differences.extend(status.notes);
    }
    console.print(&found, || output::verification(&found));
    found
        .differences
        .is_empty()
        .then_some(())
        .ok_or(Failure::Status(1))
}

fn resync(
    link: &Link,
    topic: Option<&str>,
    partition: Option<u32>,
    confirm: Confirm,
    console: Console,
) -> Result<(), Failure> {
    let (status, mut stopped) = (link.status()?, Vec::new());
    for its in status
        .topics
        .iter()
        .filter(|its| topic.is_none_or(|only| only == its.name))
    {
        let indexes = its
            .stopped
            .iter()
            .filter(|index| partition.is_none_or(|only| only == **index));
        stopped.extend(indexes.map(|index| (&its.name, *index)));
    }
    let names: Vec<_> = stopped
        .iter()
        .map(|(topic, index)| format!("{topic}-{index}"))
        .collect();
    if names.is_empty() {
        return Err(Failure::BadInput(format!(
            "no such partition of the link {} waits for a resync",
            link.name
        )));
    }
    let effect = format!(
        "this removes records from {}, and keeps them aside for seven days; a group that has read records here which the source may lack goes back before them",
        some_of(&names)
    );
    confirm.require(console, &format!("{effect}. Go on?"), &effect)?;
    let (mut results, mut text) = (Vec::new(), String::new());
    let began = Instant::now();
    for (topic, index) in stopped {
        let parameters = [("topic", topic.clone()), ("partition", index.to_string())];
        let ask = || link.post::<Value>("/resync", &parameters);
        let mut done = patiently(ask)?;
        // The status may name a partition just before its copy has stopped.
        while done["end"].is_null() && began.elapsed() < SETTLING {
            std::thread::park_timeout(POLL_INTERVAL);
            done = patiently(ask)?;
        }
        text += &match done["end"].as_i64() {
            Some(end) => format!("{topic}-{index} is copied again from offset {end}\n"),
            None => {
                format!("{topic}-{index} is not stopped now; check its status in a few seconds\n")
            }
        };
        results.push(done);
    }
    console.print(&json!({"partitions": results}), || text);
    Ok(())
}

fn remove(
    link: &Link,
    deletes_topics: bool,
    confirm: Confirm,
    console: Console,
) -> Result<(), Failure> {
    let status = link.status()?;
    let mirrors = status
        .topics
        .iter()
        .filter(|topic| topic.cut_over.is_empty())
        .count();
    let topics = counted(mirrors, "topic");
    for problem in status.problems.iter().filter(|it| it.code == "left_behind") {
        console.note(&problem.message);
    }
    match (status.state.has_ended(), deletes_topics) {
        (true, true) => {
            return Err(Failure::BadInput(
                "its topics are no mirrors any more; delete them with `rivven-node topic delete`"
                    .to_owned(),
            ));
        }
        (false, false) if mirrors > 0 => {
            return Err(Failure::BadInput(format!(
                "the link mirrors {topics}; promote it first to keep them, or add --delete-topics"
            )));
        }
        (false, true) => {
            if let Some(warning) = output::last_copies(&status) {
                console.note(&warning);
            }
            console.note("note: records that the source has given up with `bucket skip` may exist only here; `mirror verify` finds them");
            let effect = format!(
                "this deletes the link's {topics} here, and those that it has copied and now excludes"
            );
            confirm.require(console, &format!("{effect}. Go on?"), &effect)?;
        }
        (_, false) => {}
    }
    change(
        link,
        "/remove-link",
        &[("delete_topics", deletes_topics.to_string())],
        console,
    )
}
