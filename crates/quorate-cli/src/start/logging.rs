//! Writes log lines to stderr, one for each event, as text or JSON. All lines pass a [`LogQueue`],
//! so no thread of the controller waits for stderr.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::{self, Write as _};
use std::io::{self, BufWriter};
use std::panic::{self, PanicHookInfo};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::Context;
use clap::ValueEnum;
use quorate_controller::Loggers;
use serde::{Serialize, Serializer};
use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;

use super::log_queue::{DroppedLines, LogQueue};
use super::loggers::{LogLevels, is_audit_target};
use super::systemd::is_stderr_journal;
use crate::json;
use crate::output::escape_invisible;

/// The memory for lines that stderr has not taken yet. It holds about 30,000 lines.
const MAX_QUEUED_BYTES: usize = 4 * 1024 * 1024;

/// Queued lines share a write up to this size. Linux does not mix such a write to a pipe with those
/// of other processes.
const MAX_WRITE_BYTES: usize = 4096;

/// How long the end of the process waits for stderr to take all lines, and then the last one.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The format of log lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Time, level and message.
    #[default]
    Text,
    /// A JSON object with time, level and message, and the name and fields of a node event.
    Json,
}

/// The log of this process. Dropping it writes the remaining lines.
pub struct Log {
    /// The loggers, whose levels can be changed.
    pub loggers: Arc<dyn Loggers>,
    /// The lines that are not written yet.
    queue: Arc<LogQueue>,
}

impl Drop for Log {
    fn drop(&mut self) {
        self.queue.drain(DRAIN_TIMEOUT);
    }
}

/// Starts logging to stderr. `RUST_LOG` sets the initial levels (default: `info`).
pub fn start_logging(format: LogFormat) -> anyhow::Result<Log> {
    let format = LogLineFormat { format, is_for_journal: is_stderr_journal() };
    let report = move |dropped| format.line(Level::WARN, dropped_lines_event(dropped));
    let stderr = BufWriter::with_capacity(MAX_WRITE_BYTES, io::stderr());
    let queue =
        LogQueue::start(MAX_QUEUED_BYTES, stderr, report).context("cannot start a thread")?;

    let (levels, filter) = LogLevels::new(&std::env::var("RUST_LOG").unwrap_or_default());
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(QueueWriters(queue.clone()))
        // The subscriber would report them on stderr itself, which can block.
        .log_internal_errors(false)
        .event_format(format);
    tracing_subscriber::registry().with(filter).with(lines).init();

    // Rust's own hook writes to stderr. A thread that blocks there never ends, and the node never
    // stops.
    let panics = queue.clone();
    panic::set_hook(Box::new(move |info| {
        panics.push_line(format.line(Level::ERROR, panic_event(info)).into());
        // The process aborts if the thread panics again while it unwinds.
        panics.drain(DRAIN_TIMEOUT);
    }));

    Ok(Log { loggers: Arc::new(levels), queue })
}

/// Passes the subscriber's lines to the queue.
struct QueueWriters(Arc<LogQueue>);

impl<'a> MakeWriter<'a> for QueueWriters {
    type Writer = QueueWriter<'a>;

    fn make_writer(&'a self) -> QueueWriter<'a> {
        QueueWriter { queue: &self.0, is_audit: false }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> QueueWriter<'a> {
        QueueWriter { queue: &self.0, is_audit: is_audit_target(metadata.target()) }
    }
}

struct QueueWriter<'a> {
    queue: &'a LogQueue,
    is_audit: bool,
}

/// The subscriber writes each line with one call.
impl io::Write for QueueWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match self.is_audit {
            true => self.queue.push_audit_line(line.to_vec()),
            false => self.queue.push_line(line.to_vec()),
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn dropped_lines_event(DroppedLines { all, audit }: DroppedLines) -> EventFields {
    EventFields {
        message: format!(
            "{all} log lines were dropped here, because stderr did not take them; {audit} of them were audit lines of changes"
        ),
        name: Some("log_lines_dropped".to_owned()),
        others: vec![("count", all.into()), ("audit_count", audit.into())],
    }
}

/// The thread, the place and the message of a panic, and the backtrace if `RUST_BACKTRACE` is set.
fn panic_event(info: &PanicHookInfo<'_>) -> EventFields {
    let mut message = format!("thread '{}' {info}", thread::current().name().unwrap_or("?"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        message = format!("{message}\n{backtrace}");
    }
    EventFields { message: message.replace('\n', " | "), ..EventFields::default() }
}

impl LogFormat {
    /// The line of an event that happens now, with its line break.
    fn line(self, level: Level, fields: EventFields) -> String {
        // Writing into a string does not fail.
        let mut time = String::new();
        let _ = SystemTime.format_time(&mut Writer::new(&mut time));

        match self {
            LogFormat::Text => {
                let mut line = format!("{time} {level:<5} {}", fields.message);
                // The message of a node event already contains its fields.
                if fields.name.is_none() {
                    for (key, value) in &fields.others {
                        let _ = match value {
                            Value::String(text) => write!(line, " {key}={text}"),
                            value => write!(line, " {key}={value}"),
                        };
                    }
                }
                format!("{}\n", escape_invisible(&line))
            }
            LogFormat::Json => {
                let line = JsonLine {
                    time,
                    level: level.as_str(),
                    event: fields.name,
                    message: fields.message,
                    others: fields.others,
                };
                format!("{}\n", json::to_json(&line))
            }
        }
    }
}

/// A line of [`LogFormat::Json`].
#[derive(Serialize)]
struct JsonLine {
    time: String,
    level: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    event: Option<String>,
    message: String,
    #[serde(flatten, serialize_with = "serialize_in_order")]
    others: Vec<(&'static str, Value)>,
}

fn serialize_in_order<S: Serializer>(
    fields: &[(&'static str, Value)],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(fields.iter().map(|(name, value)| (name, value)))
}

#[derive(Clone, Copy)]
struct LogLineFormat {
    format: LogFormat,
    is_for_journal: bool,
}

impl LogLineFormat {
    fn line(self, level: Level, fields: EventFields) -> String {
        let line = self.format.line(level, fields);
        if !self.is_for_journal {
            return line;
        }

        // The journal removes this prefix, and files a line without one as information; see
        // sd-daemon(3).
        let priority = match level {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            _ => 7,
        };
        format!("<{priority}>{line}")
    }
}

impl<S, N> FormatEvent<S, N> for LogLineFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut fields = EventFields::default();
        event.record(&mut fields);
        writer.write_str(&self.line(*event.metadata().level(), fields))
    }
}

/// The fields of an event.
#[derive(Default)]
struct EventFields {
    message: String,
    /// The name of a node event.
    name: Option<String>,
    others: Vec<(&'static str, Value)>,
}

impl EventFields {
    fn add_field(&mut self, field: &Field, value: String) {
        match field.name() {
            "message" => self.message = value.replace('\n', " | "),
            "event" => self.name = Some(value),
            name => self.others.push((name, value.into())),
        }
    }
}

impl Visit for EventFields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add_field(field, format!("{value:?}"));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.others.push((field.name(), value.into()));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.others.push((field.name(), value.into()));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add_field(field, value.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Write};
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    /// Collects the written bytes.
    #[derive(Clone, Default)]
    struct LogBuffer(Arc<Mutex<Vec<u8>>>);

    impl Write for LogBuffer {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn text_from_clients_is_escaped() {
        for format in [LogFormat::Text, LogFormat::Json] {
            let buffer = LogBuffer::default();
            let writer = buffer.clone();
            let subscriber = tracing_subscriber::fmt()
                .with_writer(move || writer.clone())
                .event_format(LogLineFormat { format, is_for_journal: false })
                .finish();
            tracing::subscriber::with_default(subscriber, || {
                let mechanism = "\x1b[2J\nPLAIN\u{9b}";
                tracing::info!(mechanism, "login failed: {mechanism}");
            });
            let line = String::from_utf8(buffer.0.lock().clone()).unwrap();
            let (line, rest) = line.split_once('\n').unwrap();
            assert_eq!(rest, "", "each event has one line");
            assert!(!line.contains(char::is_control), "{line:?}");
            assert_eq!(line.matches("\\u001B[2J").count(), 2, "{line}");
        }
    }
}
