//! Applies `--set` to the settings of `oncegate dev`.

use std::collections::BTreeMap;

use http::Uri;
use serde_json::Value;

use crate::cli::CliError;
use crate::cli::setting::setting;
use crate::config::process::edge::EdgeSettings;
use crate::config::{GatewaySettings, RuntimeSettings, Severity};

/// The arguments become a process file, so that the same rules validate both.
pub(super) fn apply(
    arguments: &[String],
    upstream: &Uri,
    gateway: GatewaySettings,
) -> Result<EdgeSettings, CliError> {
    if arguments.is_empty() {
        return Ok(EdgeSettings { gateway, runtime: RuntimeSettings::default() });
    }
    let invalid = |error: String| CliError::Message(format!("--set: {error}"));

    let fixed = [
        ("gateway.listen", gateway.listen.to_string()),
        ("gateway.upstream", upstream.to_string()),
        ("gateway.region", gateway.region),
    ];
    let fixed = fixed.map(|(name, value)| (name.to_owned(), Value::from(value).to_string()));
    let fixed = BTreeMap::from(fixed);
    let mut settings = fixed.clone();
    for argument in arguments {
        let (name, value) = setting(argument).map_err(invalid)?;
        let table = name.split('.').next().unwrap_or_default();
        if fixed.contains_key(&name) || !EdgeSettings::TABLES.contains(&table) {
            return Err(invalid(format!("cannot change {name}; see `oncegate dev --help`")));
        }
        settings.insert(name, value);
    }

    let lines = Vec::from_iter(settings.iter().map(|(name, value)| format!("{name} = {value}")));
    let (edge, warnings) = EdgeSettings::parse(&lines.join("\n")).map_err(|refused| {
        let errors = refused.findings.into_iter().filter(|found| found.severity == Severity::Error);
        invalid(Vec::from_iter(errors.map(|error| error.message)).join("; "))
    })?;
    if edge.gateway.tls.is_some() {
        return Err(invalid("this gateway serves no TLS; use `oncegate serve`".to_owned()));
    }
    for warning in warnings {
        eprintln!("warning: --set: {}", warning.message);
    }
    Ok(edge)
}
