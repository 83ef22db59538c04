//! The settings of a process that describe neither its cluster nor a listener.

use std::time::Duration;

use bytesize::ByteSize;

use super::resources::ResourceSettings;
use super::webhook::{self, WebhookSettings};
use crate::config::encryption::EncryptionSettings;
use crate::config::reconcile::ReconcilerSettings;
use crate::config::syntax::section::Section;
use crate::net::object_storage::Location;

/// What the nodes, APIs and gateway of a process share. `oncegate dev` has these without a file.
#[derive(Clone, Debug, Default)]
pub(crate) struct RuntimeSettings {
    /// Where the continuous backup is kept.
    pub(crate) backup: Option<Location>,
    pub(crate) encryption: Option<EncryptionSettings>,
    /// The digest of the admin token in the data directory, which no file can set.
    pub(crate) local_admin: Option<[u8; 32]>,
    /// How long clients of a starting gateway wait for its policy, instead of getting 503.
    pub(crate) startup_wait: Duration,
    pub(crate) resources: ResourceSettings,
    pub(crate) reconciler: ReconcilerSettings,
    pub(crate) webhook: Option<WebhookSettings>,
}

impl RuntimeSettings {
    /// Whether new records are encrypted.
    pub(crate) fn encrypts(&self) -> bool {
        self.encryption.as_ref().is_some_and(|it| !it.decrypt_only)
    }

    /// Reads all settings before failing, to report errors together. `largest` is the gateway's
    /// request body limit.
    pub(crate) fn read(root: &Section<'_>, largest: Option<ByteSize>) -> Option<Self> {
        let encryption = EncryptionSettings::read(root);
        let webhook = webhook::read(root);
        let backup = backup(root);
        let mut resources = ResourceSettings::default();
        resources.read_http(root);
        resources.read_memory(root, largest);
        Some(Self {
            backup,
            encryption,
            local_admin: None,
            startup_wait: Duration::ZERO,
            resources,
            reconciler: ReconcilerSettings::read(root)?,
            webhook: webhook?,
        })
    }
}

/// Returns `None` without the table, or after an error.
fn backup(root: &Section<'_>) -> Option<Location> {
    let section = root.table("backup")?;
    if !root.has("node") {
        root.wrong_value("backup", "needs [node]; set it on the nodes, not on gateways");
    }
    let url = section.require("url", section.text("url"));
    if section.flag("must_exist").is_some_and(|must_exist| !must_exist.value) {
        let message = "cannot be false, because a new cluster would then run a lost cluster's keys \
                       while its backup is not mounted; remove it, and create the location";
        section.wrong_value("must_exist", message);
    }
    section.finish();
    let location = Location::parse(url?.value.as_ref());
    let location = match location.map_err(|error| section.wrong_value("url", &error)).ok()? {
        Location::Directory(path) => {
            Location::Directory(super::beside(section.findings.file(), path.to_str()?))
        }
        bucket => bucket,
    };
    Some(location)
}
