//! Reads `[reconciler]` in a process file. Files are named here rather than in the policy, so that
//! applying a policy cannot make a node send an arbitrary file.

use std::path::PathBuf;

use crate::config::process::beside;
use crate::config::syntax::section::Section;
use crate::net::tls::ClientTls;

/// What a node needs to send lookups.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReconcilerSettings {
    pub(crate) secrets_dir: Option<PathBuf>,
    /// Replaces the system's trusted CAs.
    pub(crate) tls: Option<ClientTls>,
}

impl ReconcilerSettings {
    pub(in crate::config) fn read(root: &Section<'_>) -> Option<Self> {
        let Some(section) = root.table("reconciler") else {
            return (!root.has("reconciler")).then(Self::default);
        };
        let path = |name| section.text(name).map(|it| beside(section.findings.file(), it.value));
        let (secrets_dir, ca_file) = (path("secrets_dir"), path("ca_file"));
        section.finish();
        if let Some(dir) = secrets_dir.as_ref().filter(|dir| !dir.is_dir()) {
            section.wrong_value("secrets_dir", &format!("is not a directory: {}", dir.display()));
        }
        let tls = ca_file.map(|file| ClientTls::new(Some(&file), None)).transpose();
        let tls = tls.map_err(|error| section.wrong_value("ca_file", &error.to_string())).ok()?;
        Some(Self { secrets_dir, tls })
    }
}
