//! Findings and notices about mirror links.

use super::finding;
use crate::model::{Cause, Finding, LinkState, LinkStatus, Severity};

/// An election on either side stalls a link for less than so many seconds.
const LASTING_SECONDS: u64 = 15;
/// From this age of its records or offsets, in seconds, a link is behind.
const BEHIND_SECONDS: u64 = 60;

/// One finding for each cause.
pub(super) fn findings(link: &LinkStatus) -> Vec<Finding> {
    let (name, mut findings) = (&link.name, Vec::<Finding>::new());
    for problem in &link.problems {
        let (cause, action) = match problem.code.as_str() {
            "diverged" | "stale" => (
                Cause::MirrorNeedsResync,
                format!("To follow the source again, run `rivven-node mirror resync {name}`."),
            ),
            "left_behind" => (
                Cause::MirrorLeftBehind,
                "Find the producer that still writes to the source, and move it.".to_owned(),
            ),
            "old_offsets" => (
                Cause::MirrorStalled,
                format!(
                    "A failover now repeats or skips records. Run `rivven-node mirror status {name}`."
                ),
            ),
            _ if link.stalled_seconds < LASTING_SECONDS => continue,
            _ => (
                Cause::MirrorStalled,
                format!(
                    "Run `rivven-node mirror status {name}`. The link goes on by itself once the cause is gone."
                ),
            ),
        };
        if findings.iter().all(|known| known.cause != cause) {
            let message = format!("The mirror link {name} reports: {}.", problem.message);
            findings.push(finding(cause, Severity::Warning, &[name], message, action));
        }
    }
    findings
}

pub(super) fn notice(link: &LinkStatus) -> Option<Finding> {
    let name = &link.name;
    let message = match (link.state, link.lag_seconds.max(link.offsets_age_seconds)) {
        (LinkState::Paused, _) => format!("The mirror link {name} is paused."),
        (LinkState::Copying, Some(age @ BEHIND_SECONDS..)) => {
            format!("The mirror link {name} is {age} s behind its source.")
        }
        (LinkState::Copying, _) if link.offsets_age_seconds.is_none() && link.group_count > 0 => {
            format!("The mirror link {name} has not copied the offsets of its groups yet.")
        }
        _ => return None,
    };
    let action = format!("Run `rivven-node mirror status {name}`.");
    Some(finding(
        Cause::MirrorBehind,
        Severity::Warning,
        &[name],
        message,
        action,
    ))
}
