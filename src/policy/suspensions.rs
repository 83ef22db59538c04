//! Keeps resuming suspended when a handler's requests go to an operation with another name.
//!
//! The cluster notes under an operation's name that its handler keeps no journal. The previous key
//! scheme could lead to that note, but it retires with its last record, so the change copies the
//! note.

use std::sync::Arc;
use std::time::Instant;

use cluster::SubmitError;
use cluster::meta::Meta;

use super::barrier::STEP;
use super::plan::Plan;
use crate::config::OperationSettings;
use crate::schemes::PolicyChange;
use crate::store::Store;

/// Copies the notes before the new policy is active, and advances `metadata` past these writes.
pub(super) async fn carry_over(
    store: &Store,
    plan: &Plan,
    metadata: &mut Arc<Meta>,
) -> Result<(), SubmitError> {
    let heirs = heirs(store, plan);
    for name in &heirs {
        if !store.note_journal(name, false, Instant::now() + STEP).await {
            return Err(SubmitError::TimedOut);
        }
    }

    // Each note counts as a version. Any other change must still make the commit fail.
    let latest = Arc::clone(&store.meta().borrow());
    if latest.version == metadata.version + heirs.len() as u64 {
        *metadata = latest;
    }
    Ok(())
}

/// The new operations that take requests from a suspended one, and are not suspended yet.
fn heirs(store: &Store, plan: &Plan) -> Vec<String> {
    let is_suspended =
        |operation: &OperationSettings| store.has_journal(&operation.name) == Some(false);
    let Some(old) = plan.replaced.as_ref().filter(|old| old.listed().any(is_suspended)) else {
        return Vec::new();
    };

    let change = PolicyChange { old, new: &plan.policy };
    let heirs = plan
        .policy
        .listed()
        .filter(|new| !is_suspended(new) && change.sources(new).into_iter().any(is_suspended));
    heirs.map(|new| new.name.clone()).collect()
}
