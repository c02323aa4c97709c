//! Passes the log's warnings and errors on to the diagnosis, whatever `RUST_LOG` hides.
//!
//! It catches what the libraries only log. The failures of jobs come from the node's `Jobs`.
//! Notices of lost records come from its `IncidentLog`.

use std::fmt::{self, Write as _};

use rivven_health::{Gravity, Incidents};
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::layer::{Context, Layer};

use super::audit::is_audit;
use super::repeats::SUBJECT_FIELDS;
use crate::incidents::INCIDENTS;

/// The modules whose lines are about something that the diagnosis learns at first hand, or about the
/// log itself.
const KNOWN: [&str; 7] = [
    "rivven_coordinator::jobs",
    "rivven_coordinator::node::secret_reload",
    "rivven_node::node::reload",
    "rivven_coordinator::broker::partition_events",
    "rivven_kafka::server",
    "rivven_node::telemetry::logging",
    "rivven_swim::runtime::telemetry",
];

/// The filter of the log. It shows `incidents` the lines that it drops, too.
pub(super) struct Tap {
    pub(super) filter: EnvFilter,
    pub(super) incidents: Incidents,
}

fn is_evidence(metadata: &Metadata<'_>) -> bool {
    let (target, level) = (metadata.target(), *metadata.level());
    metadata.is_event()
        && level <= Level::WARN
        && target.starts_with("rivven")
        && !KNOWN.iter().any(|known| target.starts_with(known))
        && !is_audit(metadata)
}

impl Tap {
    fn record(&self, event: &Event<'_>) {
        let (metadata, mut line) = (event.metadata(), Line::default());
        event.record(&mut line);
        let text = match line.fields.trim_start() {
            "" => line.message,
            fields => format!("{} ({fields})", line.message),
        };
        let has = |name| metadata.fields().field(name).is_some();
        let gravity = match *metadata.level() {
            Level::ERROR => Gravity::Error,
            _ if has("error") || has("reason") => Gravity::FailedAttempt,
            _ => Gravity::Warning,
        };
        self.incidents
            .logged(gravity, metadata.name(), &line.subject, &text);
    }
}

impl<S: Subscriber> Layer<S> for Tap {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        let interest = Layer::<S>::register_callsite(&self.filter, metadata);
        if is_evidence(metadata) {
            Interest::always()
        } else {
            interest
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>, context: Context<'_, S>) -> bool {
        is_evidence(metadata) || self.filter.enabled(metadata, context)
    }

    fn event_enabled(&self, event: &Event<'_>, context: Context<'_, S>) -> bool {
        if !is_evidence(event.metadata()) {
            return true;
        }
        self.record(event);
        self.filter.enabled(event.metadata(), context)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.filter.max_level_hint()?.max(LevelFilter::INFO))
    }

    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        self.filter.on_new_span(attributes, id, context);
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        self.filter.on_record(id, values, context);
    }

    fn on_enter(&self, id: &Id, context: Context<'_, S>) {
        self.filter.on_enter(id, context);
    }

    fn on_exit(&self, id: &Id, context: Context<'_, S>) {
        self.filter.on_exit(id, context);
    }

    fn on_close(&self, id: Id, context: Context<'_, S>) {
        self.filter.on_close(id, context);
    }
}

/// Makes a panic evidence as well. Only its place is told, since its message may hold any data.
pub(super) fn record_panics() {
    let previous = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        previous(panic);
        let place = panic
            .location()
            .map(ToString::to_string)
            .unwrap_or_default();
        // The panicking thread may hold the lock of the incidents.
        let record = move || INCIDENTS.logged(Gravity::Panic, &place, "", &format!("at {place}"));
        drop(std::thread::Builder::new().spawn(record));
    }));
}

#[derive(Default)]
struct Line {
    message: String,
    fields: String,
    subject: String,
}

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let value = format!("{value:?}");
        match field.name() {
            "message" => self.message = value,
            name => {
                // Writing to a String cannot fail.
                write!(self.fields, " {name}={value}").unwrap_or_default();
                // The reason may differ from one attempt to the next.
                if name != "reason" && SUBJECT_FIELDS.contains(&name) {
                    self.subject += &value;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[test]
    fn a_failure_is_evidence_even_if_the_log_is_off() {
        let (filter, incidents) = (EnvFilter::new("off"), Incidents::default());
        let tap = Tap {
            filter,
            incidents: incidents.clone(),
        };
        let details = || {
            incidents
                .faults()
                .into_iter()
                .map(|f| f.detail)
                .collect::<Vec<_>>()
        };
        tracing::subscriber::with_default(tracing_subscriber::registry().with(tap), || {
            tracing::error!(target: "openraft", "not ours");
            tracing::warn!(target: "rivven_new", "only once");
            tracing::error!(target: "rivven_node::node::reload", "its job reports it");
            assert!(details().is_empty());
            tracing::error!(target: "rivven_new", "broken");
            assert_eq!(details(), ["broken"]);
        });
    }
}
