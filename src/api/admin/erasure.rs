//! Shows whether the bytes of an erasure have left the nodes' files.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Request, State};
use axum::response::Response;
use cluster::wipe_progress;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::api::claims::SUBMIT_TIMEOUT;
use crate::api::claims::outcome::rendered;
use crate::api::{Api, extract};
use crate::config::Role;
use crate::problem::Problem;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct ErasureQuery {
    /// `erasure` of the last step of `POST /v1/admin/records/erase`.
    id: u64,
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct ErasureView {
    /// Whether every node has confirmed that its files no longer have the erased bytes.
    pub(crate) complete: bool,
    /// The nodes that have confirmed it.
    pub(crate) wiped: Vec<u64>,
    /// The nodes that have not finished.
    pub(crate) pending: Vec<u64>,
    /// The nodes that do not respond, or run an earlier release.
    pub(crate) unknown: Vec<u64>,
}

/// Shows which nodes have removed the bytes of an erasure from their files.
#[utoipa::path(
    get,
    path = "/v1/admin/records/erasure",
    operation_id = "get_erasure",
    params(ErasureQuery),
    responses((status = 200, description = "What each node reports now", body = ErasureView)),
)]
pub(in crate::api) async fn erasure(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    // Whoever may erase must see the result, and it names no tenant.
    api.tenant_admin(request.headers(), Role::Viewer).await?;
    let ErasureQuery { id } = extract::query(request.uri())?;
    let unknown = || Problem::invalid("\"id\" must be the \"erasure\" of an erasure's last step");
    let client = api.backend.client().ok_or_else(unknown)?;
    let nodes = wipe_progress(client, id, Instant::now() + SUBMIT_TIMEOUT).await?;

    let mut view = ErasureView::default();
    for (node, is_wiped) in nodes.ok_or_else(unknown)? {
        match is_wiped {
            Some(true) => view.wiped.push(node.0),
            Some(false) => view.pending.push(node.0),
            None => view.unknown.push(node.0),
        }
    }
    view.complete = view.pending.is_empty() && view.unknown.is_empty();
    Ok(rendered(&view))
}
