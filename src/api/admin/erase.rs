//! Erases a tenant's stored responses while its keys stay used.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Request, State};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster::{ScanCursor, request_wipe};
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::record::{self, Revision};
use protocol::response::StoredBody;
use protocol::{Command, Outcome, Record, RecordName};
use serde::{Deserialize, Serialize};

use super::{Call, reason_of};
use crate::api::claims::SUBMIT_TIMEOUT;
use crate::api::claims::outcome::rendered;
use crate::api::{Api, extract};
use crate::claim::submit;
use crate::config::Role;
use crate::problem::Problem;

/// Commands in flight. They share one shard's mailbox with claims.
const CONCURRENCY: usize = 256;

#[derive(Deserialize, Serialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct EraseBody {
    pub(crate) tenant: String,
    /// Recorded in the audit log.
    pub(crate) reason: String,
    /// Count the records without changing them.
    #[serde(default)]
    pub(crate) dry_run: bool,
    /// `next` of the previous step.
    pub(crate) after: Option<String>,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub(crate) struct EraseStep {
    /// Completed records whose content this step erased.
    pub(crate) erased: usize,
    /// Records that have no outcome yet. They only lose their stored requests.
    pub(crate) unfinished: usize,
    /// `null` after the last step.
    pub(crate) next: Option<String>,
    /// The `id` for `GET /v1/admin/records/erasure`. The last step has it, except in a dry run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) erasure: Option<u64>,
}

/// Runs one bounded step of erasing a tenant's stored responses.
#[utoipa::path(
    post,
    path = "/v1/admin/records/erase",
    operation_id = "erase_responses",
    request_body = EraseBody,
    responses((status = 200, description = "The step is durable", body = EraseStep)),
)]
pub(in crate::api) async fn erase(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive_for_tenants(&api, request, Role::Operator).await?;
    let EraseBody { tenant, reason, dry_run, after } = extract::body(&call.body)?;
    let reason = reason_of(&reason)?;
    if tenant.is_empty() {
        return Err(Problem::invalid("\"tenant\" must not be empty"));
    }
    call.admin.require_tenant(&tenant)?;
    let cursor = after.as_deref().map(decode).transpose()?.unwrap_or_default();
    let page = api.backend.scan_erasable(&tenant, cursor, call.deadline).await?;
    let (commands, unfinished, requests) = plan(page.records);
    let mut erased = commands.len() - requests;
    // The first step records that an erasure was made, even if it finds nothing.
    if !dry_run && (!commands.is_empty() || after.is_none()) {
        let entry = call.entry("record.erase", Some(reason))?.tenant(&tenant);
        call.audit(entry.detail("records", erased).detail("unfinished", unfinished)).await?;
        let admin = &call.admin.name;
        tracing::info!(admin, tenant, reason, records = erased, "erasing stored responses");
        let submit =
            |command| submit::command(&api.backend, command, Instant::now() + SUBMIT_TIMEOUT);
        let outputs: Vec<_> =
            stream::iter(commands).map(submit).buffer_unordered(CONCURRENCY).try_collect().await?;
        // The others have expired or been forgotten since the scan.
        erased = outputs.iter().filter(|it| matches!(it.outcome, Outcome::Revised { .. })).count();
    }

    // Even if nothing was found, the files may have the tenant's expired or forgotten records.
    let erasure = match api.backend.client().filter(|_| !dry_run && page.next.is_none()) {
        Some(client) => Some(request_wipe(client, Instant::now() + SUBMIT_TIMEOUT).await?),
        None => None,
    };
    Ok(rendered(&EraseStep { erased, unfinished, next: page.next.as_ref().map(encode), erasure }))
}

/// The commands for records that still have content, the number of unfinished records, and how many
/// of those lose a stored request.
fn plan(records: Vec<(RecordName, Record)>) -> (Vec<Command>, usize, usize) {
    let has_content =
        |it: &Revision| !it.response.headers.is_empty() || it.response.body != StoredBody::Omitted;
    let (mut commands, mut unfinished, mut requests) = (Vec::new(), 0, 0);
    for (name, record) in records {
        let Record::Live(generation) = record else { continue };
        let has_details = generation.print.details().is_some()
            || generation.recorded_attempts().iter().any(|it| !it.details.is_empty());
        match &generation.state {
            record::State::Done { revisions, .. } => {
                if has_details || revisions.iter().any(has_content) {
                    commands.push(Command::Erase { name, generation: generation.id });
                }
            }
            _ if generation.tombstone().is_some()
                && (has_details || !generation.has_released_request()) =>
            {
                commands.push(Command::Erase { name, generation: generation.id });
            }
            record::State::Forgotten { .. } => {}
            _ => {
                unfinished += 1;
                if generation.stored.as_ref().is_some_and(|it| it.is_kept()) {
                    requests += 1;
                    commands.push(Command::Erase { name, generation: generation.id });
                }
            }
        }
    }
    (commands, unfinished, requests)
}

fn encode(cursor: &ScanCursor) -> String {
    URL_SAFE_NO_PAD.encode(serde_json::to_vec(cursor).expect("a cursor holds only numbers"))
}

fn decode(text: &str) -> Result<ScanCursor, Problem> {
    let cursor = URL_SAFE_NO_PAD.decode(text).ok().and_then(|it| serde_json::from_slice(&it).ok());
    cursor.ok_or_else(|| Problem::invalid("\"after\" must be the \"next\" of the previous step"))
}
