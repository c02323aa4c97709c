//! Limits the rate of repeated log lines at info and above. SWIM reports a flapping member at info.
//!
//! Each call site has its own window. Within it, lines are told apart by their subject: the peer,
//! partition or file that they are about. The first line about a subject does not compete with the
//! repeats of other subjects, so one broken peer cannot hide another.

use std::collections::{BTreeMap, HashMap};
use std::fmt::{self, Write as _};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rivven_cluster::types::{Arrange as _, Unpoisoned};
use tracing::callsite::Identifier;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

use super::audit::is_audit;

/// The time for which the limits below hold, from a call site's first line.
const WINDOW: Duration = Duration::from_secs(60);
const MAX_LINES_PER_SUBJECT: u64 = 5;
/// The lines of a call site that are not the first about their subject.
const MAX_REPEATS: u64 = 20;
/// The subjects of a call site. Lines about further subjects are only counted.
const MAX_SUBJECTS: usize = 128;
/// The length at which a remembered subject or message is cut.
const MAX_TEXT_BYTES: usize = 400;
/// The length of the start of a message that is its subject, if no field names one.
const MESSAGE_SUBJECT_BYTES: usize = 64;
/// The subjects that a report names.
const REPORTED_SUBJECTS: usize = 3;

/// The fields that say what a line is about.
pub(super) const SUBJECT_FIELDS: [&str; 19] = [
    "address",
    "broker",
    "command",
    "dir",
    "file",
    "group",
    "kind",
    "leader",
    "member",
    "name",
    "node",
    "partition",
    "path",
    "peer",
    "raft_group",
    "reason",
    "state",
    "step",
    "topic",
];

/// The modules that are not limited: the report of suppressed lines, and the responses to SIGHUP.
const UNLIMITED: [&str; 3] = [
    "rivven_node::telemetry::logging",
    "rivven_node::node::reload",
    "rivven_coordinator::node::secret_reload",
];

/// A layer that drops repeated lines. Clones share the counts.
///
/// The map has at most one entry per logging statement in the program.
#[derive(Debug, Clone, Default)]
pub(super) struct Repeats(Arc<Mutex<HashMap<Identifier, Window>>>);

/// The lines that one call site has lost in one window.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Suppressed {
    pub(super) level: Level,
    pub(super) target: &'static str,
    pub(super) count: u64,
    /// The message and subject of the last of them.
    pub(super) last: String,
    /// The most frequent subjects, with their numbers of lines.
    pub(super) subjects: String,
}

#[derive(Debug)]
struct Window {
    start: Instant,
    /// The number of lines about each subject, logged or not.
    subjects: BTreeMap<String, u64>,
    repeats: u64,
    suppressed: Suppressed,
}

impl Window {
    fn admit(&mut self, subject: String) -> bool {
        let Some(lines) = self.subjects.get_mut(&subject) else {
            let has_room = self.subjects.len() < MAX_SUBJECTS;
            if has_room {
                self.subjects.insert(subject, 1);
            }
            return has_room;
        };
        *lines += 1;
        let is_admitted = *lines <= MAX_LINES_PER_SUBJECT && self.repeats < MAX_REPEATS;
        self.repeats += u64::from(is_admitted);
        is_admitted
    }

    fn end(self) -> Option<Suppressed> {
        let mut subjects: Vec<_> = self.subjects.into_iter().collect();
        subjects.arrange_by_key(|(_, lines)| std::cmp::Reverse(*lines));
        let named = subjects.iter().take(REPORTED_SUBJECTS);
        let named: Vec<_> = named.map(|(s, n)| format!("{s} ({n} lines)")).collect();
        (self.suppressed.count > 0).then(|| Suppressed {
            subjects: named.join("; "),
            ..self.suppressed
        })
    }
}

impl Repeats {
    /// Ends the windows that are over at `now`, and returns what they suppressed.
    pub(super) fn take_ended(&self, now: Instant) -> Vec<Suppressed> {
        let mut windows = self.windows();
        let ended = windows.extract_if(|_, window| now >= window.start + WINDOW);
        ended.filter_map(|(_, window)| window.end()).collect()
    }

    /// Ends all windows.
    pub(super) fn take_all(&self) -> Vec<Suppressed> {
        self.take_ended(Instant::now() + WINDOW)
    }

    fn windows(&self) -> MutexGuard<'_, HashMap<Identifier, Window>> {
        self.0.lock().unpoisoned()
    }
}

impl<S: Subscriber> Layer<S> for Repeats {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        if *metadata.level() > Level::INFO
            || UNLIMITED.contains(&metadata.target())
            || is_audit(metadata)
        {
            return true;
        }
        let mut line = Line::default();
        event.record(&mut line);
        let subject = if line.subject.is_empty() {
            cut(line.message.clone(), MESSAGE_SUBJECT_BYTES)
        } else {
            cut(line.subject.clone(), MAX_TEXT_BYTES)
        };
        let mut windows = self.windows();
        let window = windows.entry(metadata.callsite());
        let window = window.or_insert_with(|| Window {
            start: Instant::now(),
            subjects: BTreeMap::new(),
            repeats: 0,
            suppressed: Suppressed {
                level: *metadata.level(),
                target: metadata.target(),
                count: 0,
                last: String::new(),
                subjects: String::new(),
            },
        });
        if window.admit(subject) {
            return true;
        }
        window.suppressed.count += 1;
        let last = format!("{} {}", line.message, line.subject);
        window.suppressed.last = cut(last.trim_end().to_owned(), MAX_TEXT_BYTES);
        crate::metrics::LOG_SUPPRESSED_LINES.get().increment(1);
        false
    }
}

#[derive(Default)]
struct Line {
    subject: String,
    message: String,
}

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let name = field.name();
        if name == "message" {
            self.message = format!("{value:?}");
        } else if SUBJECT_FIELDS.contains(&name) {
            let space = if self.subject.is_empty() { "" } else { " " };
            // Writing to a String cannot fail.
            write!(self.subject, "{space}{name}={value:?}").unwrap_or_default();
        }
    }
}

fn cut(mut text: String, max_bytes: usize) -> String {
    let end = (0..=max_bytes).rfind(|end| text.is_char_boundary(*end));
    text.truncate(end.unwrap_or(0));
    text.shrink_to_fit();
    text
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    /// Keeps the subject of each line that is logged.
    #[derive(Clone, Default)]
    struct Logged(Arc<Mutex<Vec<String>>>);

    impl<S: Subscriber> Layer<S> for Logged {
        fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
            let mut line = Line::default();
            event.record(&mut line);
            self.0.lock().unwrap().push(line.subject);
        }
    }

    fn logged(repeats: &Repeats, log: impl FnOnce()) -> Vec<String> {
        let logged = Logged::default();
        let subscriber = tracing_subscriber::registry().with(logged.clone());
        tracing::subscriber::with_default(subscriber.with(repeats.clone()), log);
        logged.0.lock().unwrap().clone()
    }

    fn unreachable(peer: &str, attempt: usize) {
        tracing::warn!(peer, attempt, "cannot connect");
    }

    #[test]
    fn a_flood_is_counted_and_hides_no_other_subject_or_call_site() {
        let repeats = Repeats::default();
        let lines = logged(&repeats, || {
            (0..1400).for_each(|attempt| unreachable("a", attempt));
            unreachable("b", 0);
            tracing::error!(peer = "a", "another line");
        });
        assert_eq!(lines[..5], ["peer=a"; 5]);
        assert_eq!(lines[5..], ["peer=b", "peer=a"]);
        assert_eq!(repeats.take_ended(Instant::now()), []);
        let [report] = &repeats.take_all()[..] else {
            panic!("one call site has lost lines");
        };
        assert_eq!(
            (report.count, &*report.last),
            (1395, "cannot connect peer=a")
        );
        assert!(report.subjects.starts_with("peer=a (1400 lines)"));
        assert_eq!(logged(&repeats, || unreachable("a", 0)), ["peer=a"]);
    }

    #[test]
    fn many_subjects_get_one_line_each_in_bounded_memory() {
        let repeats = Repeats::default();
        let lines = logged(&repeats, || {
            for peer in 0..1000 {
                let peer = format!("{peer}{}", "é".repeat(MAX_TEXT_BYTES));
                (0..10).for_each(|attempt| unreachable(&peer, attempt));
            }
        });
        assert_eq!(lines.len() as u64, MAX_SUBJECTS as u64 + MAX_REPEATS);
        let remembered =
            |window: &Window| window.subjects.keys().map(String::capacity).sum::<usize>();
        let bytes: usize = repeats.windows().values().map(remembered).sum();
        assert!(bytes <= MAX_SUBJECTS * MAX_TEXT_BYTES);
        assert_eq!(repeats.take_all()[0].count, 10_000 - lines.len() as u64);
    }

    #[test]
    fn lines_without_fields_differ_by_message_and_debug_is_not_limited() {
        let lines = logged(&Repeats::default(), || {
            for n in 0..30 {
                tracing::error!("replication to target {} failed", n % 2);
                tracing::debug!(peer = "a", "connected");
            }
        });
        assert_eq!(lines.len(), 2 * 5 + 30);
    }
}
