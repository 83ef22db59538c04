//! Active health checks.

use std::error::Error;
use std::sync::{Arc, Weak};

use axum::body::Body;
use http::Request;
use http::header::{CONNECTION, HOST, USER_AGENT};
use http_body_util::BodyExt;
use tokio::time::{Instant, sleep, timeout_at};

use super::pool::Pool;
use super::replica::Replica;
use crate::config::process::upstream::HealthCheck;

/// Checks a replica until its gateway is dropped.
pub(super) async fn run(check: HealthCheck, replica: Arc<Replica>, pool: Weak<Pool>) {
    let mut failures = 0;
    while let Some(pool) = pool.upgrade() {
        let deadline = Instant::now() + check.timeout;
        let result = timeout_at(deadline, probe(&check, &replica, &pool, deadline)).await;
        drop(pool);
        match result.unwrap_or_else(|_| Err("timed out".into())) {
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
        sleep(check.interval).await;
    }
}

/// Uses a new connection, which also verifies that the replica is still listening.
async fn probe(
    check: &HealthCheck,
    replica: &Arc<Replica>,
    pool: &Pool,
    deadline: Instant,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let request = Request::get(&check.path)
        .header(HOST, replica.rewrite.host())
        .header(USER_AGENT, "oncegate-health-check")
        .header(CONNECTION, "close")
        .body(Body::empty())?;
    let mut connection = pool.open(replica, deadline).await?;
    let (head, mut body) = connection.sender.send_request(request).await?.into_parts();
    // Closing with unread data would show up as a reset in the replica's log.
    while body.frame().await.transpose()?.is_some() {}
    if head.status.is_success() { Ok(()) } else { Err(format!("status {}", head.status).into()) }
}
