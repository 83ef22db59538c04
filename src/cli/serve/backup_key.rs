//! Founds no cluster that would copy its responses to a backup in clear.

use std::time::Duration;

use cluster::backup::holds_backup;
use tokio::runtime::Builder;
use tokio::time::timeout;

use crate::cli::{CliError, may_form_cluster};
use crate::config::Process;
use crate::net::object_storage::{Location, ObjectStorage, Retries};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Refuses a founding node that has a backup location but no key. The successor of a cluster
/// without a key may start, because a restore must need nothing that the lost cluster lacked.
pub(super) fn require(process: &Process) -> Result<(), CliError> {
    let Some(location) = &process.runtime.backup else { return Ok(()) };
    if process.runtime.encrypts() || !may_form_cluster(process) {
        return Ok(());
    }

    let doubt = match awaits_restore(location.clone()) {
        Ok(true) => return Ok(()),
        Ok(false) => String::new(),
        Err(error) => format!(". A restore needs no new key, but cannot find its backup: {error}"),
    };
    Err(CliError::Message(format!(
        "a new cluster with a continuous backup needs an encryption key, or the backup would hold \
         your API's responses in clear. Generate one with `openssl rand -hex 32`, and keep a copy. \
         Give it to every node as [encryption] key_file, without decrypt_only, or as \
         ONCEGATE_SECRET without --config{doubt}"
    )))
}

fn awaits_restore(location: Location) -> Result<bool, String> {
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    let found = runtime.block_on(async {
        let store = ObjectStorage::new(location, Retries::Few);
        timeout(TIMEOUT, holds_backup(&store)).await
    });
    // A call to a lost mount may never return.
    runtime.shutdown_background();
    found.map_err(|_| "its location does not respond")?.map_err(|error| error.to_string())
}
