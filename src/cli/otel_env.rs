//! Reads the trace exporter's `OTEL_*` variables.
//!
//! A platform often sets them for all its processes, so an unusable value is only a warning.

use std::path::PathBuf;
use std::time::Duration;

use http::Uri;

use crate::config::process::webhook::parse_url;
use crate::net::otlp::Collector;

const TRACES_PATH: &str = "/v1/traces";
const DEFAULT_URL: &str = "http://localhost:4318/v1/traces";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads variables through `variable`, and collects the warnings.
pub(super) struct OtelEnv<F> {
    variable: F,
    pub(super) warnings: Vec<String>,
}

impl<F: Fn(&str) -> Option<String>> OtelEnv<F> {
    pub(super) fn new(variable: F) -> Self {
        Self { variable, warnings: Vec::new() }
    }

    /// Where to export traces, if anywhere. `flag` overrides the variables that decide this.
    pub(super) fn collector(&mut self, flag: Option<Uri>) -> Option<Collector> {
        let url = flag.or_else(|| self.url())?;
        if let Some((name, protocol)) = self.option("PROTOCOL")
            && !protocol.eq_ignore_ascii_case("http/protobuf")
        {
            self.warnings.push(format!("{name} is ignored: only http/protobuf is supported"));
        }
        let timeout = self.timeout().unwrap_or(DEFAULT_TIMEOUT);
        let file = |name| self.option(name).map(|(_, path)| PathBuf::from(path));
        let identity = file("CLIENT_CERTIFICATE").zip(file("CLIENT_KEY"));
        Some(Collector { url, timeout, ca_file: file("CERTIFICATE"), identity })
    }

    fn url(&mut self) -> Option<Uri> {
        let exporters = self.get("OTEL_TRACES_EXPORTER").map(|it| it.to_ascii_lowercase());
        let lists =
            |name| exporters.iter().flat_map(|it| it.split(',')).any(|it| it.trim() == name);
        let is_disabled =
            self.get("OTEL_SDK_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true"));
        if is_disabled || lists("none") {
            return None;
        }
        if exporters.is_some() && !lists("otlp") {
            self.warnings.push("OTEL_TRACES_EXPORTER is ignored: only otlp is supported".into());
        }
        let Some((name, text)) = self.option("ENDPOINT") else {
            return lists("otlp").then(|| Uri::from_static(DEFAULT_URL));
        };
        let url = if name.contains("TRACES") { parse_url(&text) } else { parse_collector(&text) };
        let advice = "name the collector's OTLP/HTTP port, as in http://collector:4318";
        url.map_err(|error| self.warnings.push(format!("traces are off: {name} {error}; {advice}")))
            .ok()
    }

    fn timeout(&mut self) -> Option<Duration> {
        let (name, text) = self.option("TIMEOUT")?;
        let millis = text.parse::<u32>().ok().filter(|millis| *millis > 0);
        if millis.is_none() {
            self.warnings
                .push(format!("{name} is ignored: it must be a positive number of milliseconds"));
        }
        millis.map(|millis| Duration::from_millis(millis.into()))
    }

    /// An exporter option and its variable. The one for traces overrides the one for all signals.
    fn option(&self, option: &str) -> Option<(String, String)> {
        let names = ["TRACES_", ""].map(|signal| format!("OTEL_EXPORTER_OTLP_{signal}{option}"));
        names.into_iter().find_map(|name| self.get(&name).map(|value| (name, value)))
    }

    /// An empty variable counts as unset.
    fn get(&self, name: &str) -> Option<String> {
        (self.variable)(name).filter(|value| !value.is_empty())
    }
}

/// Accepts a collector's base URL or its traces URL, and returns the latter.
pub(super) fn parse_collector(text: &str) -> Result<Uri, String> {
    parse_url(&format!("{}{TRACES_PATH}", text.trim_end_matches('/').trim_end_matches(TRACES_PATH)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `NAME=value` pairs, in which `~` stands for the exporter's prefix.
    fn read(pairs: &str) -> (Option<Collector>, usize) {
        let pairs = pairs.replace('~', "OTEL_EXPORTER_OTLP_");
        let mut env = OtelEnv::new(|name: &str| {
            let value = pairs.split(' ').find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
            value.map(str::to_owned)
        });
        (env.collector(None), env.warnings.len())
    }

    #[test]
    fn unusable_variables_are_warnings() {
        let base = Some("http://c:4318/v1/traces");
        for (pairs, url, warnings) in [
            ("", None, 0),
            ("~ENDPOINT=c:4317", None, 1),
            ("~ENDPOINT=http://c:4318/ ~TRACES_ENDPOINT=", base, 0),
            ("~ENDPOINT=c:4317 ~TRACES_ENDPOINT=http://t/own", Some("http://t/own"), 0),
            ("~ENDPOINT=c:4317 OTEL_SDK_DISABLED=TRUE", None, 0),
            ("~ENDPOINT=http://c:4318 OTEL_TRACES_EXPORTER=none", None, 0),
            ("~ENDPOINT=http://c:4318 ~PROTOCOL=grpc ~TIMEOUT=soon", base, 2),
            ("~ENDPOINT=http://c:4318 ~PROTOCOL=grpc ~TRACES_PROTOCOL=http/protobuf", base, 0),
            ("OTEL_TRACES_EXPORTER=console,otlp", Some(DEFAULT_URL), 0),
            ("OTEL_TRACES_EXPORTER=zipkin", None, 1),
        ] {
            let (collector, count) = read(pairs);
            let found = collector.map(|it| it.url.to_string());
            assert_eq!((found.as_deref(), count), (url, warnings), "{pairs}");
        }
    }

    #[test]
    fn options_for_traces_override_those_for_all_signals() {
        let pairs = "~ENDPOINT=https://c ~TIMEOUT=1 ~TRACES_TIMEOUT=250 ~CERTIFICATE=all \
                     ~TRACES_CERTIFICATE=own ~CLIENT_CERTIFICATE=cert ~CLIENT_KEY=key";
        let collector = read(pairs).0.unwrap();
        assert_eq!(collector.timeout, Duration::from_millis(250));
        assert_eq!(collector.ca_file, Some("own".into()));
        assert_eq!(collector.identity, Some(("cert".into(), "key".into())));
    }
}
