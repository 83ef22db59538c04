//! Node logs with simulated timestamps.

use std::fmt;

use tokio::time::Instant;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

/// The origin of log timestamps.
struct Since(Instant);

impl FormatTime for Since {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        write!(writer, "{:>9.3}", self.0.elapsed().as_secs_f64())
    }
}

/// Starts printing log events that match `filter`.
pub(crate) fn print(filter: &str) {
    let lines = tracing_subscriber::fmt().with_timer(Since(Instant::now()));
    lines.with_env_filter(EnvFilter::new(filter)).with_ansi(false).init();
}
