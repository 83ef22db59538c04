//! Finds the [feature version](crate::features) that a value needs.

use protocol::envelope::version_written;
use serde::Serialize;

use crate::codec;
use crate::error::SubmitError;
use crate::features::{ActiveVersion, SUPPORTED};

/// The oldest version that reads the envelopes in `value`.
pub(crate) fn version_for(value: &impl Serialize) -> u16 {
    version_written(|| codec::traverse(value))
}

impl ActiveVersion {
    /// Refuses a command that some replica could not read. It costs one load unless an upgrade is
    /// in progress.
    ///
    /// The process that builds a command checks it, since a leader may learn the version later.
    /// The error is definite, and the router retries it in case the version is being activated.
    pub(crate) fn check(&self, command: &impl Serialize) -> Result<(), SubmitError> {
        let active = self.get();
        if active >= SUPPORTED {
            return Ok(());
        }
        self.require_window()?;
        let needed = version_for(command);
        if needed <= active {
            return Ok(());
        }
        tracing::warn!(needed, active, "command needs a newer feature version; finish the upgrade");
        Err(SubmitError::NoLeader)
    }
}

#[cfg(test)]
mod tests;
