//! Updates the replicated policy and reloads it in every process at runtime.

mod access;
mod apply;
mod audit;
mod barrier;
mod census;
mod default_quotas;
mod diff;
mod document;
pub(crate) mod drain;
mod earlier_keys;
pub(crate) mod edits;
mod last;
pub(crate) mod lockout;
mod path_variants;
mod plan;
mod progress;
mod reload;
mod restore;
pub(crate) mod restriction;
pub(crate) mod retry;
mod revival;
mod sets;
mod settings;
pub(crate) mod since_backup;
mod suspensions;
#[cfg(test)]
mod tests;
mod upgrade;

pub(crate) use access::{revived_access, widened_access};
pub(crate) use apply::{ApplyError, BackupNamings, PolicyUpdate, apply};
pub(crate) use audit::Purpose;
pub(crate) use diff::difference;
use document::read;
pub(crate) use document::{document, place, refuse_empty};
pub(crate) use last::LastPolicy;
pub(crate) use progress::{DrainingNaming, NamingProgress};
pub(crate) use reload::{PolicyApplied, ReloadableRouter, watch_policy};
pub(crate) use restore::{
    AUTHOR as RESTORE_AUTHOR, PolicyCheck, PolicyChoice, Regions, RestoreError, RestorePolicy,
};
pub(crate) use revival::{is_earlier_version, newest_earlier_version};
pub(crate) use sets::reshard;
