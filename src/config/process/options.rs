//! The settings of a process that [`Process`](crate::config::Process) does not expose.
//!
//! That type can be built as a literal, so a new field would break callers.

use super::network::NetworkOptions;
use super::resources::ResourceSettings;
use super::upstream::GatewayOptions;
use super::webhook::{self, WebhookSettings};
use crate::config::encryption::EncryptionSettings;
use crate::config::reconcile::ReconcilerSettings;
use crate::config::syntax::section::Section;
use crate::net::object_storage::Location;

/// Further settings of a process file.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProcessOptions {
    /// Where the continuous backup is kept.
    pub(crate) backup: Option<Location>,
    pub(crate) encryption: Option<EncryptionSettings>,
    pub(crate) network: NetworkOptions,
    /// Read together with the rest of `[gateway]`.
    pub(crate) gateway: GatewayOptions,
    /// Read together with `[node]`.
    pub(crate) resources: ResourceSettings,
    pub(crate) reconciler: ReconcilerSettings,
    pub(crate) webhook: Option<WebhookSettings>,
}

impl ProcessOptions {
    /// Reads all settings before failing, to report errors together.
    pub(crate) fn read(root: &Section<'_>) -> Option<Self> {
        let encryption = EncryptionSettings::read(root);
        let webhook = webhook::read(root);
        Some(Self {
            backup: super::backup::read(root),
            encryption,
            network: NetworkOptions::read(root),
            gateway: GatewayOptions::default(),
            resources: ResourceSettings::default(),
            reconciler: ReconcilerSettings::read(root)?,
            webhook: webhook?,
        })
    }
}
