//! Has the nodes remove erased bytes from their files, and observes them.

use std::collections::BTreeMap;
use std::time::Instant;

use super::Client;
use crate::control::wipes::REQUEST;
use crate::error::SubmitError;
use crate::meta::{Constants, MetaCommand};
use crate::router::shard_commands::persist;
use crate::runtime::random;
use crate::types::NodeId;

/// Has every node wipe whatever was erased, deleted or replaced before this call. Returns the ID
/// for [`wipe_progress`].
///
/// # Errors
/// See [`SubmitError`]; the call is safe to repeat.
pub async fn request_wipe(client: &Client, deadline: Instant) -> Result<u64, SubmitError> {
    let propose = |until| {
        // Each attempt has a value of its own, because nodes ignore one that they have served.
        let constants = Constants::from([(REQUEST.to_owned(), random::draw())]);
        client.extend(0, MetaCommand::SetConstants { constants, replace: true }, until)
    };
    // Only a cluster that is not formed yet refuses.
    persist(deadline, propose).await?.map_err(|_| SubmitError::NoLeader)
}

/// Whether each member says that it has finished the wipe `id`; `None` for one that says nothing.
/// There is no result for an ID that the cluster cannot have issued.
///
/// # Errors
/// See [`SubmitError`]; any may be retried.
pub async fn wipe_progress(
    client: &Client,
    id: u64,
    deadline: Instant,
) -> Result<Option<BTreeMap<NodeId, Option<bool>>>, SubmitError> {
    // Older metadata could lack a member.
    let is_ahead = client.router().meta_state().version < id;
    let is_unknown = id == 0 || (is_ahead && client.latest_metadata(deadline).await?.version < id);
    if is_unknown || client.constant(REQUEST).is_none() {
        return Ok(None);
    }
    let wipes = client.control().wipes.of_members().await.into_iter();
    Ok(Some(wipes.map(|(node, last)| (node, last.map(|last| last.version >= id))).collect()))
}
