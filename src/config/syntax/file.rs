//! Parses TOML and detects the kind of configuration file.

use std::ops::Range;

use toml::de::DeTable;

use super::diagnostic::Diagnostics;
use crate::config::TenantBlocks;

/// The two kinds of configuration files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `oncegate.toml`.
    Process,
    /// `policy.toml`.
    Policy,
}

impl Kind {
    /// Infers the kind from the top-level tables. Returns `None` for an empty document.
    pub fn of(text: &str) -> Option<Self> {
        let blocks = TenantBlocks::of(text);
        let (table, errors) = DeTable::parse_recoverable(&blocks.rest);
        if blocks.tenants.is_empty() && table.get_ref().is_empty() && errors.is_empty() {
            return None;
        }
        let process = ["cluster", "node", "api", "gateway"];
        let named = |name: &str| table.get_ref().keys().any(|key| key.get_ref() == name);
        Some(if process.iter().any(|name| named(name)) { Self::Process } else { Self::Policy })
    }
}

/// Returns the root table and its span, or reports every syntax error and returns `None`.
pub(crate) fn document<'a>(
    diagnostics: &Diagnostics<'_>,
    text: &'a str,
) -> Option<(DeTable<'a>, Range<usize>)> {
    let (table, errors) = DeTable::parse_recoverable(text);
    for error in &errors {
        let at = error.span().unwrap_or(0..0);
        diagnostics.error(&at, "syntax", error.message());
    }
    let at = table.span();
    errors.is_empty().then(|| (table.into_inner(), at))
}
