//! Replica digests, for consistency checks.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use cluster::ShardId;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::api::Api;
use crate::api::claims::outcome::rendered;
use crate::api::extract;
use crate::config::Role;
use crate::problem::{Code, Problem};

/// Selects a shard.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct DigestQuery {
    shard: u16,
}

/// A replica's digest at a log index.
#[derive(Serialize, ToSchema)]
struct DigestResponse {
    shard: u16,
    applied_index: u64,
    digest: String,
}

/// `GET /v1/admin/cluster/digest?shard=`: hashes the local replica.
///
/// Replicas with the same `applied_index` must have the same digest.
#[utoipa::path(
    get,
    path = "/v1/admin/cluster/digest",
    operation_id = "get_digest",
    params(DigestQuery),
    responses((status = 200, description = "The digest", body = DigestResponse))
)]
pub(in crate::api) async fn digest(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    api.admin(request.headers(), Role::Viewer).await?;
    let DigestQuery { shard }: DigestQuery = extract::query(request.uri())?;
    let Some(found) = api.backend.digest(ShardId(shard)).await? else {
        return Err(Problem::new(Code::NotFound, "this process has no replica of the shard"));
    };
    let digest = hex::encode(found.digest);
    Ok(rendered(&DigestResponse { shard, applied_index: found.applied_index, digest }))
}
