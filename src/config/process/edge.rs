//! Reads the tables of a process file that do not describe its cluster.

use std::path::Path;

use super::{gateway_settings, webhook};
use crate::config::reconcile::ReconcilerSettings;
use crate::config::syntax::diagnostic::{ConfigError, Diagnostic, Diagnostics};
use crate::config::syntax::file::document;
use crate::config::syntax::section::Section;
use crate::config::{GatewaySettings, Kind, ProcessOptions};

/// The settings of a process that makes up its own cluster, as `oncegate dev` does.
pub(crate) struct EdgeSettings {
    pub(crate) gateway: GatewaySettings,
    pub(crate) options: ProcessOptions,
}

impl EdgeSettings {
    pub(crate) const TABLES: [&str; 4] = ["gateway", "memory", "reconciler", "webhook"];

    /// Adds the settings in `text` to `options`. Paths are relative to the working directory.
    pub(crate) fn parse(
        text: &str,
        options: ProcessOptions,
    ) -> Result<(Self, Vec<Diagnostic>), ConfigError> {
        let diagnostics = Diagnostics::new(Path::new(""), text).of_kind(Kind::Process);
        let settings = document(&diagnostics, text).and_then(|(table, at)| {
            Self::read(&Section::new(&diagnostics, "the settings", at, &table, None), options)
        });
        diagnostics.conclude(settings)
    }

    fn read(root: &Section<'_>, mut options: ProcessOptions) -> Option<Self> {
        let table = root.require("gateway", root.table("gateway"))?;
        let gateway = gateway_settings(&table, String::new(), &mut options.gateway)?.settings;
        options.resources.read_memory(root, Some(gateway.max_request_body));
        options.reconciler = ReconcilerSettings::read(root)?;
        options.webhook = webhook::read(root)?;
        Some(Self { gateway, options })
    }
}
