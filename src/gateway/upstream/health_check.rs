//! Active health checks.

use std::error::Error;
use std::sync::{Arc, Weak};

use axum::body::Body;
use http::header::{CONNECTION, CONTENT_TYPE, HOST, TE, USER_AGENT};
use http::{Method, Request, StatusCode};
use http_body_util::BodyExt;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::pool::Pool;
use super::replica::Replica;
use super::version::RequestKind;
use crate::config::process::upstream::HealthCheck;
use crate::stats::check_failures;

/// The method of gRPC's standard health service.
const GRPC_PATH: &str = "/grpc.health.v1.Health/Check";

/// The frame of an empty `HealthCheckRequest`, which asks about the whole server.
const GRPC_REQUEST: &[u8] = &[0; 5];

/// The frame of a `HealthCheckResponse` with the status `SERVING`.
const GRPC_SERVING: &[u8] = &[0, 0, 0, 0, 2, 8, 1];

/// The replica has answered, but not with a success.
#[derive(Debug, thiserror::Error)]
#[error("status {0}")]
struct ErrorStatus(StatusCode);

/// Checks a replica until its gateway is dropped.
pub(super) async fn run(
    service: String,
    check: HealthCheck,
    replica: Arc<Replica>,
    pool: Weak<Pool>,
) {
    let mut failures = 0;
    while let Some(pool) = pool.upgrade() {
        let started = Instant::now();
        let deadline = started + check.timeout;
        let result = timeout_at(deadline, probe(&check, &replica, &pool, deadline)).await;
        drop(pool);
        replica.health.note_silence((Instant::now() >= deadline).then_some(started));
        let result = result.unwrap_or_else(|_| Err("timed out".into()));
        replica.health.note_check(started, result.is_ok());
        if !replica.is_backup {
            let answer =
                result.as_ref().err().and_then(|error| error.downcast_ref::<ErrorStatus>());
            let status = answer.map(|ErrorStatus(status)| status.as_u16());
            check_failures::note(&service, replica.index, check.path.path(), status);
        }

        // A check that has hung has had its pause, so the next one confirms the outage at once.
        let next = if result.is_ok() { Instant::now() } else { started } + check.interval;
        match result {
            Ok(()) => {
                failures = 0;
                replica.health.checked(true, &"health check passed");
            }
            Err(error) => {
                failures += 1;
                let reason = format!("health check failed: {error}");
                replica.health.checked(failures < check.failures, &reason);
            }
        }
        sleep_until(next).await;
    }
}

/// Uses a new connection, which also verifies that the replica is still listening.
async fn probe(
    check: &HealthCheck,
    replica: &Arc<Replica>,
    pool: &Pool,
    deadline: Instant,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let is_grpc = check.path.path() == GRPC_PATH;
    let request = Request::get(&check.path)
        .header(HOST, replica.rewrite.host())
        .header(USER_AGENT, "oncegate-health-check")
        .header(CONNECTION, "close");
    let request = match is_grpc {
        false => request.body(Body::empty())?,
        true => request
            .method(Method::POST)
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .body(Body::from(GRPC_REQUEST))?,
    };
    let mut connection = pool.open(replica, RequestKind::of(request.headers()), deadline).await?;
    let response = connection.sender.send(request).await.map_err(|failure| {
        connection.has_wrong_version();
        failure.source
    });
    let (head, mut body) = response.inspect(|it| replica.backlog.observe(it))?.into_parts();
    let mut start = Vec::<u8>::new();
    // Closing with unread data would show up as a reset in the replica's log.
    while let Some(frame) = body.frame().await.transpose()? {
        let data = frame.into_data().unwrap_or_default();
        start.extend(data.iter().take(GRPC_SERVING.len() - start.len()));
    }
    if !head.status.is_success() {
        return Err(ErrorStatus(head.status).into());
    }
    if is_grpc && start != GRPC_SERVING { Err("not SERVING".into()) } else { Ok(()) }
}
