//! Finds the [feature version](crate::features) that a value needs.

use protocol::annex::LookupResult;
use protocol::cause::Cause;
use protocol::envelope::version_written;
use protocol::untagged::Record;
use serde::Serialize;

use crate::codec;
use crate::error::SubmitError;
use crate::features::{
    ActiveVersion, BASELINE, ENVELOPES, RECORD_ANNEX, RECORD_DETAILS, RELEASE_0_8, SUPPORTED,
};

/// The oldest version that reads the envelopes in `value`.
fn envelope_version(value: &impl Serialize) -> u16 {
    version_written(|| codec::traverse(value))
}

/// The oldest version in which every replica can store `record`.
pub(crate) fn version_for(record: &protocol::Record) -> u16 {
    let version = envelope_version(record);
    if record.is_packed() {
        return version.max(RELEASE_0_8);
    }
    if version > ENVELOPES {
        return version;
    }
    match protocol::untagged::to_untagged(record) {
        None => ENVELOPES,
        Some(Record::Live(it)) if has_variant_of_version_8(&it) => ENVELOPES,
        Some(Record::Live(it))
            if it.print.has_annex()
                || it.print.is_provisional()
                || it.cause() == Cause::Quarantined =>
        {
            RECORD_ANNEX
        }
        Some(Record::Live(it)) if it.print.details().is_some() => RECORD_DETAILS,
        Some(_) => BASELINE,
    }
}

/// The released types share these enums, so a conversion does not reveal their newer variants.
fn has_variant_of_version_8(generation: &protocol::untagged::Generation) -> bool {
    let lookup = generation.trail().and_then(|trail| trail.lookup);
    matches!(generation.cause(), Cause::HandlerError | Cause::Incomplete | Cause::Blocked)
        || lookup.is_some_and(|it| it.result == LookupResult::Declined)
}

impl ActiveVersion {
    /// Refuses a command that some replica could not read. It costs one load unless an upgrade is
    /// in progress.
    ///
    /// The process that builds a command checks it, since a leader may learn the version later.
    /// The error is definite, and the router retries it in case the version is being activated.
    pub(crate) fn check(
        &self,
        command: &impl Serialize,
        has_legacy_form: impl FnOnce() -> bool,
    ) -> Result<(), SubmitError> {
        let active = self.get();
        if active >= SUPPORTED {
            return Ok(());
        }
        let needed = envelope_version(command);
        if needed <= active || (needed == ENVELOPES && has_legacy_form()) {
            return Ok(());
        }
        tracing::warn!(needed, active, "command needs a newer feature version; finish the upgrade");
        Err(SubmitError::NoLeader)
    }
}

#[cfg(test)]
mod tests;
