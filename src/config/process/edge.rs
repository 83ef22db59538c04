//! Reads the tables of a process file that do not describe its cluster.

use std::path::Path;

use bytesize::ByteSize;

use super::{body_memory, gateway_settings, webhook};
use crate::config::reconcile::ReconcilerSettings;
use crate::config::syntax::diagnostic::{ConfigError, Diagnostic, Diagnostics};
use crate::config::syntax::file::document;
use crate::config::syntax::section::Section;
use crate::config::{GatewaySettings, Kind, ProcessOptions};
use crate::net::body::budget::BodyMemory;

/// The settings of a process that makes up its own cluster, as `oncegate dev` does.
pub(crate) struct EdgeSettings {
    pub(crate) gateway: GatewaySettings,
    pub(crate) body_memory: ByteSize,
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
        let body_memory = match root.table("memory") {
            Some(table) => body_memory(&table, Some(gateway.max_request_body))?,
            None => BodyMemory::DEFAULT,
        };
        options.reconciler = ReconcilerSettings::read(root)?;
        options.webhook = webhook::read(root)?;
        Some(Self { gateway, body_memory, options })
    }
}
