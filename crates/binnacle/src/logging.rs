//! Log output, on standard error unless the store's flags name other outputs: etcd's JSON format for members, short
//! text for terminals.
//!
//! Invariants: one line per event. The JSON keys `level`, `ts`, `caller` and `msg` come first and are always present,
//! because tools that read etcd's log match them. `RUST_LOG` overrides the level. Fields are printed unchanged, so
//! callers must not log secrets.

use std::fmt;
use std::io::{IsTerminal as _, Write as _};

use serde_json::{Map, Value};
use store::command::{LogFormat, LogOptions, LogOutput};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::field::MakeExt as _;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, fmt as text};

/// Format of the log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// `{"level":"info","ts":"2026-01-02T15:04:05.999999Z","caller":"store/lib.rs:10","msg":"...", fields}`
    Json,
    /// Tab-separated columns like zap's console encoder, with the fields as JSON at the end.
    Console,
    /// `12:00:00 WARN message field=value`
    Text,
}

/// Installs the process's log output; a second call is ignored.
pub(crate) fn install(format: Format, default_level: Level) {
    install_to(format, default_level, vec![LogOutput::Stderr]);
}

/// Installs the log output that the store's flags configure.
pub(crate) fn install_for_store(options: LogOptions) {
    let format = match options.format {
        LogFormat::Json => Format::Json,
        LogFormat::Console => Format::Console,
    };
    install_to(format, options.level, options.outputs);
}

/// Installs the log output that the API server's flags configure.
pub(crate) fn install_for_apiserver(options: apiserver::command::LogOptions) {
    let format = match options.format {
        apiserver::command::LogFormat::Json => Format::Json,
        apiserver::command::LogFormat::Text => Format::Text,
    };
    install(format, options.level);
}

/// Log levels of libraries. `raft_inner` is off because it logs each message that arrives after Raft has stopped,
/// also in a normal shutdown. The store itself reports when Raft fails.
const LIBRARIES: &str = "openraft=error,openraft::raft::raft_inner=off,h2=error,rustls=error";

/// Warnings about slow requests are meant for etcd's tools, so terminals do not show them; `RUST_LOG=warn` does.
const AT_A_TERMINAL: &str = "store::services=error,replica::slow_apply=error";

fn install_to(format: Format, default_level: Level, outputs: Vec<LogOutput>) {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| match format {
        Format::Text => EnvFilter::new(format!("{default_level},{LIBRARIES},{AT_A_TERMINAL}")),
        Format::Json | Format::Console => EnvFilter::new(format!("{default_level},{LIBRARIES}")),
    });
    let traces = telemetry::layer();
    let filter = match format!("{}=debug", telemetry::TARGET).parse() {
        Ok(spans) if traces.is_some() => filter.add_directive(spans),
        _ => filter,
    };
    let registry = tracing_subscriber::registry().with(filter).with(traces);
    let installed = match format {
        Format::Json | Format::Console => registry.with(Lines { format, outputs }).try_init(),
        Format::Text => {
            let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
            let colors = std::io::stderr().is_terminal() && !no_color;
            let lines = text::layer().with_writer(std::io::stderr).with_ansi(colors).with_target(false);
            registry.with(lines.compact().fmt_fields(text::format::debug_fn(field).delimited(" "))).try_init()
        }
    };
    // Fails only if a test starts two programs in one process; the first output then serves both.
    drop(installed);
}

/// A field of a line for a terminal. Errors quote users' text.
fn field(line: &mut text::format::Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    let value = format!("{value:?}");
    match field.name() {
        "message" => line.write_str(&terminal::printable(&value)),
        name => write!(line, "{name}={}", terminal::printable(&value)),
    }
}

struct Lines {
    format: Format,
    outputs: Vec<LogOutput>,
}

impl Lines {
    /// Writes each line with a single call, so that lines of different threads do not mix. Errors are ignored: a
    /// closed output must not stop a member.
    fn write(&self, bytes: &[u8]) {
        for output in &self.outputs {
            drop(match output {
                LogOutput::Stderr => std::io::stderr().lock().write_all(bytes),
                LogOutput::Stdout => std::io::stdout().lock().write_all(bytes),
                LogOutput::File(file) => (&mut &*file).write_all(bytes),
            });
        }
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Lines {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let metadata = event.metadata();
        let mut fields = Fields::default();
        event.record(&mut fields);
        let (level, time) = (level(*metadata.level()), format!("{:.6}", jiff::Timestamp::now()));
        let caller = caller(metadata.file(), metadata.line());
        let text = match self.format {
            Format::Console => {
                let rest = match fields.rest.is_empty() {
                    true => String::new(),
                    false => format!("\t{}", Value::Object(fields.rest)),
                };
                format!("{time}\t{level}\t{caller}\t{}{rest}\n", fields.message)
            }
            Format::Json | Format::Text => {
                let mut line = Map::new();
                line.insert("level".to_owned(), level.into());
                line.insert("ts".to_owned(), time.into());
                line.insert("caller".to_owned(), caller.into());
                line.insert("msg".to_owned(), fields.message.into());
                // A field `level` replaces the event's level, because tracing lacks zap's `fatal`.
                line.extend(fields.rest);
                format!("{}\n", Value::Object(line))
            }
        };
        self.write(text.as_bytes());
    }
}

fn level(level: Level) -> &'static str {
    match level {
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        Level::DEBUG | Level::TRACE => "debug",
    }
}

/// The last two components of the path and the line, as zap prints them: `src/kv.rs:12`.
fn caller(file: Option<&str>, line: Option<u32>) -> String {
    let file = file.unwrap_or("unknown");
    let start = file.rmatch_indices('/').nth(1).map_or(0, |(at, _)| at + 1);
    format!("{}:{}", &file[start..], line.unwrap_or(0))
}

#[derive(Default)]
struct Fields {
    message: String,
    rest: Map<String, Value>,
}

impl Fields {
    fn insert(&mut self, field: &Field, value: Value) {
        match (field.name(), value) {
            ("message", Value::String(text)) => self.message = text,
            (name, value) => drop(self.rest.insert(name.replace('_', "-"), value)),
        }
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.insert(field, format!("{value:?}").into());
    }
    fn record_str(&mut self, field: &Field, value: &str) {
        self.insert(field, value.into());
    }
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.insert(field, value.into());
    }
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.insert(field, value.into());
    }
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.insert(field, value.into());
    }
    fn record_bool(&mut self, field: &Field, value: bool) {
        self.insert(field, value.into());
    }
}

#[cfg(test)]
mod tests {
    use super::caller;

    #[test]
    fn the_caller_is_the_last_two_parts_of_the_path() {
        assert_eq!(caller(Some("crates/store/store/src/kv.rs"), Some(12)), "src/kv.rs:12");
        assert_eq!(caller(Some("kv.rs"), None), "kv.rs:0");
    }
}
