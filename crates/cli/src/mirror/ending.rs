//! The commands that make a link's topics writable, and the one that calls that off.

use std::time::{Duration, Instant};

use hyper::StatusCode;
use rivven_coordinator::mirroring::{LinkPlan, LinkState};
use serde_json::Value;

use super::link::Link;
use super::{POLL_INTERVAL, output, patiently};
use crate::admin_client::AdminError;
use crate::confirm::Confirm;
use crate::console::Console;
use crate::failure::Failure;

fn selection(topics: &[String]) -> Vec<(&'static str, String)> {
    Vec::from_iter((!topics.is_empty()).then(|| ("topics", topics.join(","))))
}

pub(super) fn promote(
    link: &Link,
    topics: &[String],
    timeout: Duration,
    console: Console,
) -> Result<(), Failure> {
    let began = Instant::now();
    let name = &link.name;
    let what = if topics.is_empty() {
        "the link"
    } else {
        "that part of the link"
    };
    let before = link.status()?;
    if before.state == LinkState::FailedOver {
        return Err(Failure::Failed(format!(
            "the link {name} has failed over already"
        )));
    }
    loop {
        let failure = match link.client.post(&link.path("/promote", &selection(topics))) {
            Ok(_) => {
                // The link needs a few seconds to find them again.
                let left = before
                    .problems
                    .into_iter()
                    .filter(|it| it.code == "left_behind");
                // The notes of a link that was still catching up are out of date by now.
                let was_caught_up = before.state == LinkState::CaughtUp;
                let notes = before
                    .notes
                    .into_iter()
                    .filter(|_| was_caught_up)
                    .chain(left.map(|it| it.message));
                return ended(link, notes.collect(), console);
            }
            Err(AdminError::Refused {
                status: StatusCode::PRECONDITION_FAILED,
                text,
            }) => {
                format!(
                    "{what} {name} is not promoted, because:{}",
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
    let topics = if status.state.has_ended() {
        "Its"
    } else {
        "The promoted"
    };
    console.print(&status, || {
        format!(
            "{}\n{topics} topics take writes. Start the clients against this cluster.\n",
            output::status(&status)
        )
    });
    Ok(())
}

pub(super) fn fail_over(
    link: &Link,
    is_whole: bool,
    confirm: Confirm,
    console: Console,
) -> Result<(), Failure> {
    let status = link.status()?;
    if !status.state.has_ended() {
        if is_whole && status.cut.is_none_or(|cut| cut.age_seconds.is_none()) {
            return Err(Failure::Failed(format!(
                "{}; a failover without --whole-transactions takes each partition as far as it is copied",
                output::cut(&status)
            )));
        }
        console.note(&output::loss(&status, is_whole));
        confirm.require(
            console,
            &format!("End the link {}?", link.name),
            "a failover gives up what was not copied",
        )?;
        let parameters = Vec::from_iter(is_whole.then(|| ("whole_transactions", true.to_string())));
        link.post::<Value>("/failover", &parameters)?;
    }
    ended(link, status.notes, console)
}

pub(super) fn reopen(
    link: &Link,
    topics: &[String],
    groups: &[String],
    confirm: Confirm,
    console: Console,
) -> Result<(), Failure> {
    let mut parameters = selection(topics);
    parameters.extend((!groups.is_empty()).then(|| ("groups", groups.join(","))));
    let dry_run = [&parameters[..], &[("dry_run", true.to_string())]].concat();
    let plan: LinkPlan = link.post("/reopen", &dry_run)?;
    console.note(&output::reopening(&plan));
    let effect = output::adoption(&plan);
    confirm.require(console, &format!("{effect}. Go on?"), &effect)?;
    let done: LinkPlan = link.post("/reopen", &parameters)?;
    let name = &link.name;
    console.print(&done, || {
        format!("The link {name} is copying these topics again. Follow it with `rivven-node mirror status {name}`.\n")
    });
    Ok(())
}
