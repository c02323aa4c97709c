//! Turns the notices of a link into a list of limited length.

use std::mem::discriminant;

use rivven_mirror::Notice;

use crate::status::LinkProblem;

/// The most sentences for one kind of notice.
const PER_KIND: usize = 5;
/// The same for what a promotion passes over. Nothing else would bring the rest of those to light.
const PER_KIND_OF_NOTE: usize = 1_000;

const fn limit(notice: &Notice) -> usize {
    let is_warning = matches!(
        notice,
        Notice::Stuck { .. } | Notice::ShortTombstones { .. } | Notice::FirstOffsetsWaiting { .. }
    );
    if notice.prevents_promotion() || is_warning {
        PER_KIND
    } else {
        PER_KIND_OF_NOTE
    }
}

/// The notices that say the same of different partitions or topics have one cause.
fn have_one_cause(a: &Notice, b: &Notice) -> bool {
    match (a, b) {
        (Notice::Failed { error: a, .. }, Notice::Failed { error: b, .. })
        | (Notice::ConfigRefused { error: a, .. }, Notice::ConfigRefused { error: b, .. }) => {
            a == b
        }
        _ => false,
    }
}

pub(crate) fn problems<'a>(notices: impl Iterator<Item = &'a Notice>) -> Vec<LinkProblem> {
    // Each notice that is shown, and the number of others that it stands for.
    let mut shown: Vec<(&Notice, usize)> = Vec::new();
    for notice in notices {
        let alike =
            (0..shown.len()).filter(|at| discriminant(shown[*at].0) == discriminant(notice));
        let found = alike
            .enumerate()
            .find(|(rank, at)| have_one_cause(shown[*at].0, notice) || rank + 1 >= limit(notice));
        match found {
            Some((_, at)) => shown[at].1 += 1,
            None => shown.push((notice, 0)),
        }
    }
    let problem = |(notice, others): (&Notice, usize)| {
        let code = match notice {
            Notice::Failed { .. } => "failed",
            Notice::Diverged { .. } => "diverged",
            Notice::Stale { .. } => "stale",
            Notice::LeftBehind { .. } => "left_behind",
            _ => "not_copied",
        };
        let more = if others > 0 {
            format!(" (and {others} more like this)")
        } else {
            String::new()
        };
        // Whoever uses the source chooses its names and messages.
        let message = format!("{notice}{more}").replace(char::is_control, " ");
        LinkProblem {
            code: code.to_owned(),
            message,
        }
    };
    shown.into_iter().map(problem).collect()
}

pub(crate) fn sentences<'a>(notices: impl Iterator<Item = &'a Notice>) -> Vec<String> {
    problems(notices)
        .into_iter()
        .map(|problem| problem.message)
        .collect()
}

#[cfg(test)]
mod tests {
    use rivven_mirror::MirrorError;

    use super::*;

    #[test]
    fn each_right_that_returns_is_named() {
        let notices = Vec::from_iter((0..50).map(|n| Notice::RuleReturns { key: n.to_string() }));
        assert_eq!(
            sentences(notices.iter()),
            Vec::from_iter(notices.iter().map(Notice::to_string))
        );
    }

    #[test]
    fn many_notices_of_one_kind_hide_no_other_kind() {
        let failed = |n| Notice::Failed {
            action: format!("copy t-{n}"),
            error: MirrorError::new("down"),
        };
        let active = |n| Notice::GroupActive {
            group: format!("g\n{n}"),
        };
        let notices: Vec<_> = (0..100)
            .map(failed)
            .chain((0..9).map(active))
            .chain([Notice::NotQuiet])
            .collect();
        let lines = sentences(notices.iter());
        assert_eq!(lines[0], "cannot copy t-0: down (and 99 more like this)");
        assert_eq!(
            lines[5],
            "the group g 4 has members at the source; stop them (and 4 more like this)"
        );
        assert_eq!(lines[6..], [Notice::NotQuiet.to_string()]);
    }
}
