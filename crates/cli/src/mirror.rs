//! `rivven-node mirror`: the links that copy topics from another cluster.

mod args;
mod link;
pub(crate) mod output;

use std::time::{Duration, Instant};

use hyper::StatusCode;
use rivven_coordinator::mirroring::{LinkPlan, LinkState, LinkStatus, Verification};

use serde_json::{Value, json};

pub(crate) use self::args::MirrorArgs;
use self::args::{Action, NewLink};
use self::link::{Link, explain};
use crate::admin_client::{AdminClient, AdminError};
use crate::confirm::Confirm;
use crate::console::{Console, counted, some_of};
use crate::failure::Failure;

/// How long a command that waits bears with errors or a stalled link, as during an election.
const PATIENCE: Duration = Duration::from_secs(30);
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
        Action::Promote { link, timeout } => promote(&Link::of(&link)?, timeout, console),
        Action::Failover { link, confirm } => fail_over(&Link::of(&link)?, confirm, console),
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
        let strays: Vec<u64> = plan
            .topics
            .iter()
            .filter_map(|topic| topic.stray_records)
            .collect();
        let effect = format!(
            "this makes {} read-only, and sets aside {} that the source lacks",
            counted(strays.len(), "local topic"),
            output::records(strays.iter().sum())
        );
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

fn list(client: &AdminClient, console: Console) -> Result<(), Failure> {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct All {
        links: Vec<LinkStatus>,
    }
    let all: All = client.get_json("/mirrors").map_err(explain)?;
    console.print(&all, || match &all.links[..] {
        [] => "There is no link. `rivven-node mirror add` creates one.\n".to_owned(),
        links => Vec::from_iter(links.iter().map(output::status)).join("\n"),
    });
    Ok(())
}

fn status(link: &Link, waits: bool, console: Console) -> Result<(), Failure> {
    let (began, mut noted, mut status) = (Instant::now(), Instant::now(), link.status()?);
    // Whatever the source had when the command began must be here. Ages are rounded down.
    let is_reached = |status: &LinkStatus| {
        let age = status.lag_seconds.max(status.offsets_age_seconds);
        status.state.has_ended()
            || status.state == LinkState::CaughtUp && age < Some(began.elapsed().as_secs())
    };
    while waits && !is_reached(&status) {
        if status.state == LinkState::Paused
            || Duration::from_secs(status.stalled_seconds).min(began.elapsed()) >= PATIENCE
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
    // What has no copy at all differs too.
    let problems = link.status()?.problems.into_iter();
    found.differences.extend(
        problems
            .filter(|problem| problem.code != "failed")
            .map(|problem| problem.message),
    );
    console.print(&found, || output::verification(&found));
    found
        .differences
        .is_empty()
        .then_some(())
        .ok_or(Failure::Status(1))
}

fn promote(link: &Link, timeout: Duration, console: Console) -> Result<(), Failure> {
    let (began, name) = (Instant::now(), &link.name);
    let before = link.status()?;
    if before.state == LinkState::FailedOver {
        return Err(Failure::Failed(format!(
            "the link {name} has failed over already"
        )));
    }
    loop {
        let failure = match link.client.post(&link.path("/promote", &[])) {
            Ok(_) => return ended(link, before.notes, console),
            Err(AdminError::Refused {
                status: StatusCode::PRECONDITION_FAILED,
                text,
            }) => {
                format!(
                    "the link {name} is not promoted, because:{}",
                    output::items(&Vec::from_iter(text.lines()))
                )
            }
            Err(error @ (AdminError::Denied(_) | AdminError::BadInput(_))) => {
                return Err(error.into());
            }
            Err(error) => format!(
                "{error}; `rivven-node mirror status {name}` shows whether the link is promoted"
            ),
        };
        if began.elapsed() >= timeout {
            return Err(Failure::Failed(failure));
        }
        std::thread::park_timeout(POLL_INTERVAL);
    }
}

/// `notes` say what the link left out while it ran.
fn ended(link: &Link, mut notes: Vec<String>, console: Console) -> Result<(), Failure> {
    let mut status = patiently(|| link.status())?;
    notes.retain(|note| !status.notes.contains(note));
    status.notes.extend(notes);
    console.print(&status, || {
        format!(
            "{}\nIts topics take writes. Start the clients against this cluster.\n",
            output::status(&status)
        )
    });
    Ok(())
}

fn fail_over(link: &Link, confirm: Confirm, console: Console) -> Result<(), Failure> {
    let status = link.status()?;
    if !status.state.has_ended() {
        console.note(&output::loss(&status));
        confirm.require(
            console,
            &format!("End the link {} for good?", link.name),
            "a failover cannot be undone",
        )?;
        link.post::<Value>("/failover", &[])?;
    }
    ended(link, status.notes, console)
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
        "this removes records from {}, and keeps them aside for seven days",
        some_of(&names)
    );
    confirm.require(console, &format!("{effect}. Go on?"), &effect)?;
    let (mut results, mut text) = (Vec::new(), String::new());
    for (topic, index) in stopped {
        let done: Value = patiently(|| {
            link.post(
                "/resync",
                &[("topic", topic.clone()), ("partition", index.to_string())],
            )
        })?;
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
    let topics = counted(status.topic_count, "topic");
    match (status.state.has_ended(), deletes_topics) {
        (true, true) => {
            return Err(Failure::BadInput(
                "its topics are no mirrors any more; delete them with `rivven-node topic delete`"
                    .to_owned(),
            ));
        }
        (false, false) if status.topic_count > 0 => {
            return Err(Failure::BadInput(format!(
                "the link mirrors {topics}; promote it first to keep them, or add --delete-topics"
            )));
        }
        (false, true) => {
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
