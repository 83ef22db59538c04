//! The copy of the active policy with which a gateway serves reads until it reaches the cluster.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, fs};

use cluster::meta::{Meta, PolicyDocument};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::document::{is_staged, read};
use crate::schemes::ClusterPolicy;

const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Saved {
    format: u32,
    cluster: String,
    policy: PolicyDocument,
}

/// The file that holds a gateway's last policy.
#[derive(Clone)]
pub(crate) struct LastPolicy {
    file: PathBuf,
    cluster: String,
}

impl LastPolicy {
    /// The file of the gateway that `config` describes: in its state directory, or beside `config`.
    pub(crate) fn of(config: &Path, cluster: &str) -> Self {
        let beside = config.with_extension("last-policy.json");
        let state = env::var_os("STATE_DIRECTORY").and_then(|it| env::split_paths(&it).next());
        let file = state.zip(beside.file_name()).map(|(folder, name)| folder.join(name));
        Self { file: file.unwrap_or(beside), cluster: cluster.to_owned() }
    }

    /// Reads the policy. A trusted proxy may have been revoked since, so it names no caller.
    pub(crate) fn load(&self, folder: &Path) -> Option<ClusterPolicy> {
        let saved = serde_json::from_slice::<Saved>(&fs::read(&self.file).ok()?).ok();
        let saved = saved.filter(|it| it.format == FORMAT && it.cluster == self.cluster);
        let Some((mut policy, _)) = saved.and_then(|it| read(&it.policy, folder).ok()) else {
            tracing::warn!(file = %self.file.display(), "the last policy is unusable, and ignored");
            return None;
        };
        if let Some(proxy) = &mut policy.auth.trusted_header {
            proxy.caller = None;
        }
        Some(policy)
    }

    /// Saves each active policy until the cluster's client stops.
    pub(crate) async fn keep(self, mut updates: watch::Receiver<Arc<Meta>>) {
        let mut version = None;
        loop {
            let metadata = Arc::clone(&updates.borrow_and_update());
            let active = metadata.policy.as_ref();
            if let Some(policy) = active.filter(|it| !is_staged(it) && Some(it.version) != version)
            {
                version = Some(policy.version);
                let (copy, policy) = (self.clone(), policy.clone());
                if let Ok(Err(error)) = tokio::task::spawn_blocking(move || copy.save(policy)).await
                {
                    tracing::warn!(
                        file = %self.file.display(),
                        %error,
                        "cannot save the policy, which serves reads after a restart in an outage; \
                         set STATE_DIRECTORY to a writable directory"
                    );
                }
            }
            if updates.changed().await.is_err() {
                return;
            }
        }
    }

    fn save(&self, policy: PolicyDocument) -> io::Result<()> {
        let saved = Saved { format: FORMAT, cluster: self.cluster.clone(), policy };
        let mut next = tempfile::NamedTempFile::new_in(self.file.with_file_name("."))?;
        next.write_all(&serde_json::to_vec(&saved)?)?;
        next.as_file().sync_all()?;
        next.persist(&self.file)?;
        Ok(())
    }
}
