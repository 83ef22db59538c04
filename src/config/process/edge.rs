//! Reads the tables of a process file that do not describe its cluster.

use std::path::Path;

use super::{gateway_settings, webhook};
use crate::config::reconcile::ReconcilerSettings;
use crate::config::syntax::diagnostic::{ConfigError, Diagnostic, Diagnostics};
use crate::config::syntax::file::document;
use crate::config::syntax::section::Section;
use crate::config::{GatewaySettings, Kind, RuntimeSettings};

/// The settings of a process that makes up its own cluster, as `oncegate dev` does.
pub(crate) struct EdgeSettings {
    pub(crate) gateway: GatewaySettings,
    pub(crate) runtime: RuntimeSettings,
}

impl EdgeSettings {
    pub(crate) const TABLES: [&str; 4] = ["gateway", "memory", "reconciler", "webhook"];

    /// Paths in `text` are relative to the working directory.
    pub(crate) fn parse(text: &str) -> Result<(Self, Vec<Diagnostic>), ConfigError> {
        let diagnostics = Diagnostics::new(Path::new(""), text).of_kind(Kind::Process);
        let settings = document(&diagnostics, text).and_then(|(table, at)| {
            Self::read(&Section::new(&diagnostics, "the settings", at, &table, None))
        });
        diagnostics.conclude(settings)
    }

    fn read(root: &Section<'_>) -> Option<Self> {
        let table = root.require("gateway", root.table("gateway"))?;
        let gateway = gateway_settings(&table, String::new())?.settings;
        let mut runtime = RuntimeSettings::default();
        runtime.resources.read_memory(root, Some(gateway.max_request_body));
        runtime.reconciler = ReconcilerSettings::read(root)?;
        runtime.webhook = webhook::read(root)?;
        Some(Self { gateway, runtime })
    }
}
