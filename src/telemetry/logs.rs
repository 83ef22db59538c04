//! Log output.
//!
//! Logs go to stderr, one JSON object or one line per event. No key, body or credential is ever an
//! event's field: the types that hold them print as a placeholder.
//!
//! The server commands [buffer](start_buffering) their lines, and drop those that do not fit.

mod journald;
mod queue;
mod writer;

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cluster::{RAFT_LOG_TARGET, STORAGE_LOG_TARGETS};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry};

pub(crate) use self::journald::with_priority;
use self::queue::Rank;
use self::writer::Writer;
use super::TelemetryError;
use super::text::escape_line;
use super::trace::Traces;

/// The target of access log events.
pub(crate) const ACCESS: &str = "access";

/// The modules whose events record what admins have done.
const AUDIT_TARGETS: [&str; 2] = ["oncegate::api::admin", "oncegate::audit"];

/// How long a panic waits for its line to be written, because the process may abort next.
const PANIC_TIMEOUT: Duration = Duration::from_millis(100);

/// The target of warnings that the policy does not fit the traffic.
pub(crate) const POLICY_ADVICE: &str = "oncegate::policy_advice";

static ACCESS_LOG: AtomicBool = AtomicBool::new(false);

/// The log output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum LogFormat {
    /// One JSON object per line.
    Json,
    /// Human-readable text.
    Text,
}

/// Logs events of `level` and above to stderr. Panics are logged as events so that JSON output
/// stays valid. [`POLICY_ADVICE`], the access log and traces do not depend on `level`.
pub(crate) fn install(
    format: LogFormat,
    level: Level,
    advice_level: Level,
    access_log: bool,
    traces: Option<&Traces>,
) -> Result<(), TelemetryError> {
    // Reporting a failed write would panic, because the report also goes to stderr.
    let output = tracing_subscriber::fmt::layer::<Registry>().log_internal_errors(false);
    let output = output.with_writer(Stderr);
    let output = match format {
        LogFormat::Json => output.json().flatten_event(true).boxed(),
        LogFormat::Text => output.boxed(),
    };
    let registry = Registry::default();
    let filter = filter(level, advice_level, access_log);
    let installed = match traces {
        None => registry.with(output).with(filter).try_init(),
        Some(traces) => registry.with(output.with_filter(filter)).with(traces.layer()).try_init(),
    };
    installed.map_err(|error| TelemetryError::Installed(error.to_string()))?;
    ACCESS_LOG.store(access_log, Ordering::Relaxed);
    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        let message = panic.payload_as_str().unwrap_or("no message");
        tracing::error!(%place, message, "panic");
        if let Some(writer) = Writer::running() {
            writer.flush(PANIC_TIMEOUT);
        }
    }));
    Ok(())
}

/// From now on, no line waits for stderr. The process must call [`finish`] before it exits.
pub(crate) fn start_buffering() -> io::Result<()> {
    Writer::start()
}

/// Queues a command's own message behind the events so far. Returns `false`, and does nothing, if
/// lines are not buffered.
pub(crate) fn queue_message(text: &str) -> bool {
    let Some(writer) = Writer::running() else { return false };
    writer.push(Rank::Command, text.to_owned());
    true
}

/// Writes the buffered lines, for up to `timeout`.
pub(crate) fn finish(timeout: Duration) {
    if let Some(writer) = Writer::running() {
        writer.finish(timeout);
    }
}

pub(crate) fn is_access_log_enabled() -> bool {
    ACCESS_LOG.load(Ordering::Relaxed)
}

/// Dependencies are filtered more strictly, because their warnings are mostly routine faults that
/// oncegate handles and reports itself.
fn filter(level: Level, advice_level: Level, access_log: bool) -> EnvFilter {
    let others = match level {
        Level::ERROR => "off",
        Level::WARN | Level::INFO => "error",
        Level::DEBUG | Level::TRACE => "warn",
    };
    // The Raft library logs an error for each message that races with a replica's orderly stop. Its
    // real failures stop the node, which logs their cause.
    let raft = if level == Level::TRACE { "warn" } else { "off" };
    let access = if access_log { "info" } else { "off" };
    // The storage engine logs the cause of a failure and returns only a summary.
    let storage = STORAGE_LOG_TARGETS.iter().map(|it| format!(",{it}={}", level.min(Level::WARN)));
    let storage = String::from_iter(storage);
    let own = format!("oncegate={level},cluster={level},protocol={level},{ACCESS}={access}");
    let advice = format!("{POLICY_ADVICE}={advice_level}");
    EnvFilter::new(format!("{others},{own},{advice},{RAFT_LOG_TARGET}={raft}{storage}"))
}

/// Gives each event its rank and level.
struct Stderr;

impl MakeWriter<'_> for Stderr {
    type Writer = EscapedStderr;

    fn make_writer(&self) -> EscapedStderr {
        EscapedStderr { rank: Rank::Event, level: Level::INFO }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> EscapedStderr {
        let rank = match event.target() {
            ACCESS => Rank::Access,
            target if AUDIT_TARGETS.iter().any(|module| target.starts_with(module)) => Rank::Audit,
            _ => Rank::Event,
        };
        EscapedStderr { rank, level: *event.level() }
    }
}

/// Receives one whole event per write.
struct EscapedStderr {
    rank: Rank,
    level: Level,
}

impl Write for EscapedStderr {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let line = with_priority(self.level, escape_line(&text));
        match Writer::running() {
            Some(writer) => writer.push(self.rank, line.into_owned()),
            None => io::stderr().write_all(line.as_bytes())?,
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
