//! Writes log lines to stderr, one for each event, as text or JSON.

use std::fmt::{self, Write as _};
use std::sync::Arc;

use clap::ValueEnum;
use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;

use quorate::controller::configs::Loggers;

use super::loggers::LogLevels;
use crate::json;
use crate::output::escape_invisible;

/// The format of log lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Time, level and message.
    #[default]
    Text,
    /// A JSON object with time, level and message, and the name and fields of a node event.
    Json,
}

/// Starts logging to stderr. `RUST_LOG` sets the initial levels (default: `info`), which the returned loggers
/// can change. Lines that cannot be written, for example because the disk is full, are dropped.
pub fn start_logging(format: LogFormat) -> Arc<dyn Loggers> {
    let (levels, filter) = LogLevels::new(&std::env::var("RUST_LOG").unwrap_or_default());
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr)
        // The subscriber would report them on stderr, and panic if that cannot be written.
        .log_internal_errors(false)
        .event_format(LogLineFormat { format });
    tracing_subscriber::registry().with(filter).with(lines).init();
    Arc::new(levels)
}

struct LogLineFormat {
    format: LogFormat,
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
        let level = event.metadata().level();
        let mut time = String::new();
        SystemTime.format_time(&mut Writer::new(&mut time))?;
        match self.format {
            LogFormat::Text => {
                let mut line = format!("{time} {level:<5} {}", fields.message);
                // The message of a node event already contains its fields.
                if fields.name.is_none() {
                    for (key, value) in &fields.others {
                        match value {
                            Value::String(text) => write!(line, " {key}={text}")?,
                            value => write!(line, " {key}={value}")?,
                        }
                    }
                }
                writeln!(writer, "{}", escape_invisible(&line))
            }
            LogFormat::Json => {
                let mut line = vec![("time", time.into()), ("level", level.as_str().into())];
                line.extend(fields.name.map(|name| ("event", name.into())));
                line.push(("message", fields.message.into()));
                line.extend(fields.others);
                writeln!(writer, "{}", json::json_object(&line))
            }
        }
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
    use std::sync::{Arc, Mutex};

    use super::*;

    /// Collects the written bytes.
    #[derive(Clone, Default)]
    struct LogBuffer(Arc<Mutex<Vec<u8>>>);

    impl Write for LogBuffer {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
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
                .event_format(LogLineFormat { format })
                .finish();
            tracing::subscriber::with_default(subscriber, || {
                let mechanism = "\x1b[2J\nPLAIN\u{9b}";
                tracing::info!(mechanism, "login failed: {mechanism}");
            });
            let line = String::from_utf8(buffer.0.lock().unwrap().clone()).unwrap();
            let (line, rest) = line.split_once('\n').unwrap();
            assert_eq!(rest, "", "each event has one line");
            assert!(!line.contains(char::is_control), "{line:?}");
            assert_eq!(line.matches("\\u001B[2J").count(), 2, "{line}");
        }
    }
}
