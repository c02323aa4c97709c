//! Writes the audit events, to their own file or to the log.
//!
//! The thread that emits an event only formats it and puts it into a bounded queue. One thread of
//! this module writes the queue out, so a slow or full disk delays no client. Events that do not fit
//! into the queue or cannot be written are counted.

mod file;

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::Duration;

use serde_json::{Map, Value, json};
use tracing::field::{Field, Visit};
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::fmt::writer::EitherWriter;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter, format};
use tracing_subscriber::registry::LookupSpan;

use file::AuditFile;

const LOG: &str = "rivven_node::telemetry::audit";

/// The number of events that may wait to be written.
const QUEUE_EVENTS: usize = 16_384;
/// How long a stopping node waits for them.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn is_audit(metadata: &Metadata<'_>) -> bool {
    metadata.target() == rivven_kafka::audit::TARGET
}

enum Message {
    Line(Vec<u8>),
    /// Wakes the writer, which responds once the earlier lines are written.
    Flush(SyncSender<()>),
}

/// What the handles and the writer share.
#[derive(Debug, Default)]
struct Shared {
    /// The events that were lost since the writer last said so.
    lost: AtomicU64,
    should_reopen: AtomicBool,
}

impl Shared {
    fn count_loss(&self) {
        self.lost.fetch_add(1, Ordering::Relaxed);
        crate::metrics::AUDIT_EVENTS_LOST.get().increment(1);
    }
}

/// The destination of the audit events. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct AuditLog {
    queue: SyncSender<Message>,
    shared: Arc<Shared>,
    /// The name of this node, if the events go to a file. Each line there has it.
    node: Option<Arc<str>>,
}

impl AuditLog {
    /// Starts the writer. Without `path`, the events go to standard error.
    pub(crate) fn start(node: &str, path: Option<&Path>, max_bytes: u64) -> io::Result<Self> {
        let file = path
            .map(|path| AuditFile::open(path, max_bytes))
            .transpose()?;
        let (log, writer) = Self::new(file.as_ref().map(|_| node), file, QUEUE_EVENTS);
        let thread = std::thread::Builder::new().name("rivven-audit".to_owned());
        thread.spawn(move || writer.run())?;
        Ok(log)
    }

    fn new(node: Option<&str>, file: Option<AuditFile>, capacity: usize) -> (Self, Writer) {
        let (queue, messages) = mpsc::sync_channel(capacity);
        let (shared, node) = (Arc::<Shared>::default(), node.map(Arc::from));
        let writer = Writer {
            messages,
            shared: Arc::clone(&shared),
            file,
            node: node.clone(),
        };
        (
            Self {
                queue,
                shared,
                node,
            },
            writer,
        )
    }

    pub(crate) const fn has_file(&self) -> bool {
        self.node.is_some()
    }

    /// Makes the writer open the file again, as after a rotation.
    pub(crate) fn reopen(&self) {
        self.shared.should_reopen.store(true, Ordering::Release);
        // If the queue is full, the writer is awake.
        drop(self.queue.try_send(Message::Flush(mpsc::sync_channel(1).0)));
    }

    /// Waits until the queued events are written, for a limited time.
    pub(crate) fn flush(&self) {
        let (done, written) = mpsc::sync_channel(1);
        let queue = self.queue.clone();
        // The queue may be full, and `send` has no timeout.
        let send = move || drop(queue.send(Message::Flush(done)));
        drop(std::thread::Builder::new().spawn(send));
        if written.recv_timeout(FLUSH_TIMEOUT).is_err() && self.has_file() {
            tracing::warn!(target: LOG, "the last audit events were not written in time");
        }
    }

    /// Formats audit events as JSON if they go to a file, and all else as `log` does.
    pub(super) fn format<F>(&self, log: F) -> Format<F> {
        let node = self.node.clone();
        Format { log, node }
    }
}

/// Sends audit events to the queue, and all other lines to standard error.
impl<'a> MakeWriter<'a> for AuditLog {
    type Writer = EitherWriter<io::Stderr, &'a Self>;

    fn make_writer(&'a self) -> Self::Writer {
        EitherWriter::A(io::stderr())
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> Self::Writer {
        match is_audit(metadata) {
            true => EitherWriter::B(self),
            false => self.make_writer(),
        }
    }
}

/// The subscriber writes each event with one call.
impl Write for &AuditLog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.queue.try_send(Message::Line(line.to_vec())).is_err() {
            self.shared.count_loss();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// See [`AuditLog::format`].
pub(super) struct Format<F> {
    log: F,
    node: Option<Arc<str>>,
}

impl<S, N, F> FormatEvent<S, N> for Format<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: format::Writer<'_>,
        event: &Event<'_>,
    ) -> std::fmt::Result {
        let Some(node) = self.node.as_ref().filter(|_| is_audit(event.metadata())) else {
            return self.log.format_event(context, writer, event);
        };
        let mut line = JsonLine::new(node);
        event.record(&mut line);
        writer.write_str(&line.finish())
    }
}

/// A line of the audit file.
struct JsonLine(Map<String, Value>);

impl JsonLine {
    fn new(node: &str) -> Self {
        let time = format!("{:.3}", jiff::Timestamp::now());
        let fields = [("time", time.as_str()), ("node", node)];
        Self(
            fields
                .into_iter()
                .map(|(k, v)| (k.to_owned(), json!(v)))
                .collect(),
        )
    }

    fn set(&mut self, name: &str, value: impl Into<Value>) {
        self.0.insert(name.to_owned(), value.into());
    }

    fn finish(self) -> String {
        format!("{}\n", Value::Object(self.0))
    }
}

impl Visit for JsonLine {
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.set(field.name(), value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.set(field.name(), value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.set(field.name(), format!("{value:?}"));
    }
}

/// The thread that empties the queue.
struct Writer {
    messages: Receiver<Message>,
    shared: Arc<Shared>,
    file: Option<AuditFile>,
    node: Option<Arc<str>>,
}

impl Writer {
    /// Runs until all handles are dropped.
    fn run(mut self) {
        while let Ok(message) = self.messages.recv() {
            let should_reopen = self.shared.should_reopen.swap(false, Ordering::Acquire);
            if let Some(file) = self.file.as_mut().filter(|_| should_reopen) {
                file.reopen();
            }
            self.report_losses();
            match message {
                Message::Line(line) if self.write(&line) => {}
                Message::Line(_) => self.shared.count_loss(),
                Message::Flush(done) => done.try_send(()).unwrap_or_default(),
            }
        }
    }

    /// Leaves a mark where events are missing.
    fn report_losses(&mut self) {
        let lost = self.shared.lost.swap(0, Ordering::Relaxed);
        if lost == 0 {
            return;
        }
        let Some(node) = &self.node else {
            return tracing::warn!(target: LOG, lost, "audit events were lost: the log was too slow");
        };
        let mut line = JsonLine::new(node);
        line.set("event", "lost");
        line.set("repeats", lost);
        if !self.write(line.finish().as_bytes()) {
            self.shared.lost.fetch_add(lost, Ordering::Relaxed);
        }
    }

    fn write(&mut self, line: &[u8]) -> bool {
        let Some(file) = &mut self.file else {
            return io::stderr().write_all(line).is_ok();
        };
        let written = file.append(line);
        if let Err(error) = &written {
            tracing::warn!(target: LOG, path = %file.path().display(), %error, "cannot write the audit file");
        }
        written.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::super::{log_filter, logging};
    use super::*;
    use crate::config::LogFormat;

    fn emit(log: &AuditLog, filter: &str, count: u64) {
        let (filter, _) = log_filter::parse(Some(filter));
        let subscriber = logging::subscriber(LogFormat::Text, filter, log);
        tracing::subscriber::with_default(subscriber, || {
            for repeats in 0..count {
                tracing::info!(target: "rivven::audit", event = "change", detail = "a\"\nb", repeats);
            }
        });
    }

    fn lines(path: &Path) -> Vec<Value> {
        let text = std::fs::read_to_string(path).unwrap();
        text.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    /// A log whose writer does not run until the test lets it.
    fn stalled(path: &Path, capacity: usize) -> (AuditLog, Writer) {
        AuditLog::new(Some("a"), Some(AuditFile::open(path, 0).unwrap()), capacity)
    }

    #[test]
    fn no_filter_and_no_repeat_limit_drops_an_audit_event() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let (log, writer) = stalled(&path, 1_000);
        for filter in ["off", "error,rivven=off", "info,rivven::audit=off"] {
            emit(&log, filter, 100);
        }
        drop(log);
        writer.run();
        let lines = lines(&path);
        assert_eq!(lines.len(), 300);
        assert_eq!(
            (&lines[7]["node"], &lines[7]["detail"]),
            (&json!("a"), &json!("a\"\nb"))
        );
        assert_eq!(lines[7]["repeats"], 7);
    }

    #[test]
    fn a_stalled_writer_blocks_nobody_and_the_loss_is_recorded() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let (log, writer) = stalled(&path, 4);
        emit(&log, "info", 10);
        drop(log);
        writer.run();
        let lines = lines(&path);
        assert_eq!(lines.len(), 5);
        assert_eq!(
            (&lines[0]["event"], &lines[0]["repeats"]),
            (&json!("lost"), &json!(6))
        );
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn events_that_a_full_disk_refuses_are_counted() {
        let (log, writer) = stalled(Path::new("/dev/full"), 10);
        emit(&log, "info", 3);
        let shared = Arc::clone(&log.shared);
        drop(log);
        writer.run();
        assert_eq!(shared.lost.load(Ordering::Relaxed), 3);
    }
}
