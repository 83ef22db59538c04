//! Reads `[reconciler]` in a process file. Files are named here rather than in the policy, so that
//! applying a policy cannot make a node send an arbitrary file.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use cluster::NodeId;

use super::Placeholder;
use crate::config::process::beside;
use crate::config::syntax::section::Section;
use crate::config::{Diagnostic, Policy, Severity, TenantBlocks};
use crate::net::text_file;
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

    /// Reads the value of `{secret:NAME}`. Blocks on the file system.
    pub(crate) fn secret(&self, name: &str) -> Result<String, String> {
        let dir = self.secrets_dir.as_ref();
        let file = dir.ok_or("set reconciler.secrets_dir in this node's process file")?.join(name);
        text_file::read_secret(&file).map_err(|error| format!("{}: {error}", file.display()))
    }

    /// Warns of each secret in the policy `text` that this process cannot read. `node` is `None`
    /// for a standalone gateway, which sends no lookups. Blocks on the file system.
    pub(crate) fn check_secrets(
        &self,
        node: Option<NodeId>,
        file: &Path,
        text: &str,
    ) -> Vec<Diagnostic> {
        let Ok((policy, _)) = Policy::parse_accepted(file, &TenantBlocks::without_tenants(text))
        else {
            return Vec::new();
        };
        let lookups = policy.listed().filter_map(|operation| operation.reconcile.as_ref());
        let names = lookups.flat_map(|it| it.request.placeholders()).filter_map(|it| match it {
            Placeholder::Secret(name) => Some(name),
            _ => None,
        });
        let warning = |name: &String| {
            let message = match node {
                Some(node) => format!(
                    "node {node} cannot read the secret \"{name}\", so its lookups fail: {}",
                    self.secret(name).err()?
                ),
                None => format!(
                    "a standalone gateway cannot tell whether the nodes have the secret \
                     \"{name}\"; run `oncegate policy check` against each node"
                ),
            };
            let finding = Diagnostic::of_file(file, "lookup-secret", message);
            Some(Diagnostic { severity: Severity::Warning, ..finding })
        };
        BTreeSet::from_iter(names).into_iter().filter_map(warning).collect()
    }
}
