//! Asks a person before a policy locks out its last admin. A script only gets the warning.

use std::io::{self, IsTerminal};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};
use toml_edit::DocumentMut;

use super::PATH;
use crate::api::responses::{PolicyResponse, WarningView};
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;
use crate::cli::response::decode;
use crate::config::{Diagnostic, Policy, TenantBlocks};
use crate::service::policy::lockout::{self, LAST_ADMIN, has_operator};
use crate::telemetry::text::printable;

/// How long reading the active policy may delay a change.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The warning for replacing the active policy with `text`. A node of 0.10.0 gives none itself.
pub(super) fn warning(api: &ApiArgs, file: &Path, text: &str) -> Option<Diagnostic> {
    let new = admins_of(file, text).filter(|new| !has_operator(new))?;

    // The request that follows reports any failure.
    let (_, active) = api.send(Method::GET, PATH, Bytes::new(), FETCH_TIMEOUT).ok()?;
    let active = decode::<PolicyResponse<'_>>(&active).ok()?;
    lockout::warning(&admins_of(file, active.policy)?, &new, file)
}

/// Whether `text` could cause that warning.
pub(super) fn lacks_operator(file: &Path, text: &str) -> bool {
    admins_of(file, text).is_some_and(|policy| !has_operator(&policy))
}

/// A policy with nothing but its admins. The rest can be large, and can name a node's own files.
fn admins_of(file: &Path, text: &str) -> Option<Policy> {
    let mut document: DocumentMut = TenantBlocks::without_tenants(text).parse().ok()?;
    document.retain(|name, _| matches!(name, "admin" | "sso"));
    Some(Policy::parse_partially(file, &document.to_string()))
}

/// Adds the warning to a node's response, unless the node has given it.
pub(super) fn add_to(response: &mut Value, warning: Diagnostic) {
    if let Some(warnings) = response.get_mut("warnings").and_then(Value::as_array_mut)
        && warnings.iter().all(|given| given["rule"] != LAST_ADMIN)
    {
        warnings.push(json!(WarningView::from(warning)));
    }
}

pub(super) fn has_person(is_json: bool) -> bool {
    !is_json && io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Fails unless the person accepts the warning.
pub(super) fn ask(warning: &Diagnostic) -> Result<(), CliError> {
    eprintln!("warning: {}\nApply it anyway? [y/N]", printable(&warning.message));

    // An unreadable answer is no consent.
    let mut answer = String::new();
    let _ = io::stdin().read_line(&mut answer);
    if matches!(&*answer.trim().to_lowercase(), "y" | "yes") {
        Ok(())
    } else {
        Err(CliError::Message("nothing was changed".to_owned()))
    }
}
