//! The log and trace options of the server commands.

use std::env;

use clap::Args;
use http::Uri;
use tracing::Level;

use super::CliError;
use super::otel_env::{OtelEnv, parse_collector};
use crate::telemetry::trace::Traces;
use crate::telemetry::{LogFormat, logs};

#[derive(Clone, Debug, Args)]
pub(super) struct LogArgs {
    /// Minimum log level; dependencies never log below warn
    #[arg(long, value_name = "LEVEL", value_parser = parse_level)]
    log_level: Option<Level>,
    /// Log format
    #[arg(long, value_name = "FORMAT", value_enum)]
    log: Option<LogFormat>,
    /// Log every request, regardless of --log-level
    #[arg(long)]
    access_log: bool,
    /// Export traces to this OTLP/HTTP collector [env: OTEL_EXPORTER_OTLP_ENDPOINT]
    #[arg(long, value_name = "URL", value_parser = parse_collector)]
    otlp_endpoint: Option<Uri>,
}

impl LogArgs {
    /// Whether the options leave `dev` its warnings in text.
    pub(super) fn allows_text_warnings(&self) -> bool {
        self.log != Some(LogFormat::Json) && self.log_level != Some(Level::ERROR)
    }

    /// Sets up logs, with the command's defaults, and traces. Keep the result until exit.
    pub(super) fn install(
        &self,
        format: LogFormat,
        level: Level,
    ) -> Result<Option<Traces>, CliError> {
        let mut env = OtelEnv::new(|name: &str| Some(env::var_os(name)?.to_string_lossy().into()));
        let exporter = env.collector(self.otlp_endpoint.clone()).map(|it| it.exporter());
        let failed = |error| env.warnings.push(format!("traces are off: {error}"));
        let traces = exporter.and_then(|it| it.map_err(failed).ok()).map(Traces::start);
        let (format, level) = (self.log.unwrap_or(format), self.log_level.unwrap_or(level));
        logs::start_buffering()
            .map_err(|error| CliError::Message(format!("cannot start the log thread: {error}")))?;

        // `dev` is otherwise quiet, but it is where a policy is tried.
        let advice_level = self.log_level.unwrap_or(Level::WARN);
        logs::install(format, level, advice_level, self.access_log, traces.as_ref())?;
        for warning in env.warnings {
            tracing::warn!("{warning}");
        }
        Ok(traces)
    }
}

fn parse_level(text: &str) -> Result<Level, String> {
    text.parse().map_err(|_| "must be error, warn, info, debug or trace".to_owned())
}
