//! Writes the log to standard error.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tracing::{Level, Subscriber};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{EnvFilter, Layer, fmt, registry};

use super::audit::AuditLog;
use super::evidence::{self, Tap};
use super::log_filter;
use super::names::ExactNames;
use super::repeats::{Repeats, Suppressed};
use crate::config::LogFormat;
use crate::incidents::INCIDENTS;

const LOG: &str = "rivven_node::telemetry::logging";

/// How often the counts of suppressed lines are checked for a window that has ended.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

const SUPPRESSED: &str = "log lines were suppressed";

/// Like the subscriber, this exists once per process.
static REPEATS: LazyLock<Repeats> = LazyLock::new(Repeats::default);

/// Logs to standard error, filtered by `RUST_LOG`. If the process already has a subscriber, that one
/// stays, and gets the audit events as well.
pub(crate) fn install_logging(format: LogFormat, audit: &AuditLog) {
    let variable = std::env::var_os("RUST_LOG");
    let variable = variable.as_deref().map(|value| value.to_string_lossy());
    let (filter, warnings) = log_filter::parse(variable.as_deref());
    for warning in warnings {
        // The filter must not hide what is wrong with it.
        let unfiltered = registry().with(output(format, audit));
        tracing::subscriber::with_default(unfiltered, || tracing::warn!(target: LOG, "{warning}"));
    }
    if tracing::subscriber::set_global_default(subscriber(format, filter, audit)).is_err() {
        if audit.has_file() {
            tracing::warn!(target: LOG, "audit.file stays empty: this program's own log takes the audit events");
        }
        return;
    }
    if format == LogFormat::Json {
        std::panic::set_hook(Box::new(|panic| {
            let backtrace = std::backtrace::Backtrace::capture();
            let thread = std::thread::current();
            tracing::error!(target: LOG, thread = thread.name(), %backtrace, "{panic}");
        }));
    }
    evidence::record_panics();
}

/// `filter` applies to everything but the audit events.
pub(super) fn subscriber(
    format: LogFormat,
    filter: EnvFilter,
    audit: &AuditLog,
) -> impl Subscriber + Send + Sync + 'static {
    // It replaces a directive for the same target, and outranks those for a prefix of it.
    let always = format!("{}=info", rivven_kafka::audit::TARGET).parse();
    let filter = always.into_iter().fold(filter, EnvFilter::add_directive);
    registry()
        .with(output(format, audit))
        .with(REPEATS.clone())
        .with(Tap {
            filter,
            incidents: INCIDENTS.clone(),
        })
}

fn output<S>(format: LogFormat, audit: &AuditLog) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    // A node outlives its terminal. Reporting the failed write on standard error would panic.
    let layer = fmt::layer()
        .with_writer(audit.clone())
        .with_ansi(false)
        .log_internal_errors(false);
    match format {
        LogFormat::Text => layer
            .fmt_fields(ExactNames)
            .map_event_format(|log| audit.format(log))
            .boxed(),
        LogFormat::Json => layer
            .json()
            .with_span_list(false)
            .map_event_format(|log| audit.format(log))
            .boxed(),
    }
}

/// Logs how many repeated lines were suppressed, at the end of each window and when dropped. Runs
/// until aborted.
pub(crate) async fn report_suppressed_lines() {
    struct Rest;
    impl Drop for Rest {
        fn drop(&mut self) {
            REPEATS.take_all().iter().for_each(report);
        }
    }
    let _rest = Rest;
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        REPEATS.take_ended(Instant::now()).iter().for_each(report);
    }
}

fn report(lines: &Suppressed) {
    let (suppressed, source) = (lines.count, lines.target);
    let (last, subjects) = (lines.last.as_str(), lines.subjects.as_str());
    // At the level of the lines, so that a filter that shows them also shows their count.
    match lines.level {
        Level::ERROR => {
            tracing::error!(target: LOG, suppressed, source, last, subjects, "{SUPPRESSED}")
        }
        Level::WARN => {
            tracing::warn!(target: LOG, suppressed, source, last, subjects, "{SUPPRESSED}")
        }
        _ => tracing::info!(target: LOG, suppressed, source, last, subjects, "{SUPPRESSED}"),
    }
}
