//! Asks a person before a policy locks out its last admin. Scripts are never asked.

use std::io::{self, IsTerminal};
use std::path::Path;

use crate::cli::CliError;
use crate::config::Policy;
use crate::service::policy::lockout::{LAST_ADMIN, has_operator};
use crate::telemetry::text::printable;

/// Whether to check the policy before it is applied, so that [`ask`] can get its warnings.
pub(super) fn may_ask(file: &Path, text: &str, is_json: bool) -> bool {
    let has_person = !is_json && io::stdin().is_terminal() && io::stderr().is_terminal();
    has_person && !has_operator(&Policy::parse_partially(file, text))
}

/// `warnings` are the rules and the messages of a check.
pub(super) fn ask<'a>(
    mut warnings: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<(), CliError> {
    let Some((_, message)) = warnings.find(|(rule, _)| *rule == LAST_ADMIN) else { return Ok(()) };
    eprintln!("warning: {}\nApply it anyway? [y/N]", printable(message));

    // An unreadable answer is no consent.
    let mut answer = String::new();
    let _ = io::stdin().read_line(&mut answer);
    if matches!(&*answer.trim().to_lowercase(), "y" | "yes") {
        Ok(())
    } else {
        Err(CliError::Message("nothing was changed".to_owned()))
    }
}
