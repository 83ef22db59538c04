//! The log and trace options of the server commands.

use std::env;
use std::path::PathBuf;

use clap::Args;
use http::Uri;
use tracing::Level;

use super::CliError;
use crate::config::process::webhook::parse_url;
use crate::net::otlp;
use crate::telemetry::trace::Traces;
use crate::telemetry::{LogFormat, logs};

const TRACES_PATH: &str = "/v1/traces";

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
    /// Sets up logs, with the command's defaults, and traces. Keep the result until exit.
    pub(super) fn install(
        &self,
        format: LogFormat,
        level: Level,
    ) -> Result<Option<Traces>, CliError> {
        let ca_file = variable("OTEL_EXPORTER_OTLP_CERTIFICATE").map(PathBuf::from);
        let exporter = self.traces_url()?.map(|url| otlp::exporter(&url, ca_file.as_deref()));
        let failed = |error| CliError::Message(format!("cannot export traces: {error}"));
        let traces = exporter.transpose().map_err(failed)?.map(Traces::start);
        let (format, level) = (self.log.unwrap_or(format), self.log_level.unwrap_or(level));
        logs::install(format, level, self.access_log, traces.as_ref())?;
        Ok(traces)
    }

    fn traces_url(&self) -> Result<Option<Uri>, CliError> {
        let is = |name, value| variable(name).is_some_and(|it| it.eq_ignore_ascii_case(value));
        let disabled = is("OTEL_SDK_DISABLED", "true") || is("OTEL_TRACES_EXPORTER", "none");
        if disabled || self.otlp_endpoint.is_some() {
            return Ok(self.otlp_endpoint.clone());
        }
        let read = |name: &str, parse: fn(&str) -> Result<Uri, String>| {
            let url = parse(&variable(name)?);
            Some(url.map_err(|error| CliError::Message(format!("{name} {error}"))))
        };
        read("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", parse_url)
            .or_else(|| read("OTEL_EXPORTER_OTLP_ENDPOINT", parse_collector))
            .transpose()
    }
}

fn variable(name: &str) -> Option<String> {
    env::var_os(name).filter(|it| !it.is_empty()).map(|it| it.to_string_lossy().into_owned())
}

/// Accepts a collector's base URL or its traces URL, and returns the latter.
fn parse_collector(text: &str) -> Result<Uri, String> {
    parse_url(&format!("{}{TRACES_PATH}", text.trim_end_matches('/').trim_end_matches(TRACES_PATH)))
}

fn parse_level(text: &str) -> Result<Level, String> {
    text.parse().map_err(|_| "must be error, warn, info, debug or trace".to_owned())
}
