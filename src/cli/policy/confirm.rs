//! Asks a person before a policy locks out its last admin. A script only gets the warning.

use std::io::{self, IsTerminal};
use std::path::Path;

use toml_edit::DocumentMut;

use crate::cli::CliError;
use crate::config::{Policy, TenantBlocks};
use crate::policy::lockout::has_operator;
use crate::telemetry::text::printable;

/// Whether `text` could lock out the last admin.
pub(super) fn lacks_operator(file: &Path, text: &str) -> bool {
    admins_of(file, text).is_some_and(|policy| !has_operator(&policy))
}

/// A policy with nothing but its admins. The rest can be large, and can name a node's own files.
fn admins_of(file: &Path, text: &str) -> Option<Policy> {
    let mut document: DocumentMut = TenantBlocks::without_tenants(text).parse().ok()?;
    document.retain(|name, _| matches!(name, "admin" | "sso"));
    Some(Policy::parse_partially(file, &document.to_string()))
}

pub(super) fn has_person(is_json: bool) -> bool {
    !is_json && io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Fails unless the person accepts the warning.
pub(super) fn ask(warning: &str) -> Result<(), CliError> {
    eprintln!("warning: {}\nApply it anyway? [y/N]", printable(warning));

    // An unreadable answer is no consent.
    let mut answer = String::new();
    let _ = io::stdin().read_line(&mut answer);
    if matches!(&*answer.trim().to_lowercase(), "y" | "yes") {
        Ok(())
    } else {
        Err(CliError::Message("nothing was changed".to_owned()))
    }
}
