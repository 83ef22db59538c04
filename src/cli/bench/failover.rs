//! Kills nodes and measures the time until every shard serves claims again.

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::StatusCode;

use super::claims::claim_body;

use super::{FailoverArgs, fresh_key, latency, print, record};
use crate::net::client::Client;

/// The pause before a claim that has failed is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A cluster that has not recovered by then has failed the measurement.
const GIVE_UP: Duration = Duration::from_secs(30);

pub(super) async fn run(args: &FailoverArgs) -> Result<(), String> {
    claim(args.api, &args.api_key, claim_body(&fresh_key(), &fresh_key()))
        .await
        .map_err(|error| format!("a test claim failed, so no process was killed: {error}"))?;
    let killed =
        Command::new("kill").arg("-KILL").args(args.kill.iter().map(u32::to_string)).status();
    if !killed.map_err(|error| format!("kill: {error}"))?.success() {
        return Err(format!("--kill: could not kill all of the processes {:?}", args.kill));
    }
    let begin = Instant::now();
    let mut probes = tokio::task::JoinSet::new();
    for _ in 0..args.probes {
        probes.spawn(time_to_response(args.api, args.api_key.clone(), begin));
    }
    let mut all = latency();
    while let Some(took) = probes.join_next().await {
        record(&mut all, took.map_err(|error| error.to_string())??);
    }
    let measured = serde_json::json!({
        "what": "claims answered again",
        "probes": all.len(),
        "p50_ms": all.value_at_quantile(0.5) as f64 / 1000.0,
        "slowest_ms": all.max() as f64 / 1000.0,
    });
    print(args.json, &measured);
    Ok(())
}

/// How long after `begin` a fresh key is granted. The probe waits for each response, because a
/// fixed timeout would abandon every claim of a cluster whose regions are far enough apart.
async fn time_to_response(
    api: SocketAddr,
    api_key: String,
    begin: Instant,
) -> Result<Duration, String> {
    let body = claim_body(&fresh_key(), &fresh_key());
    loop {
        match claim(api, &api_key, body.clone()).await {
            Ok(()) => return Ok(begin.elapsed()),
            // Retrying the same attempt is safe.
            Err(_) if begin.elapsed() < GIVE_UP => tokio::time::sleep(RETRY_PAUSE).await,
            Err(error) => return Err(format!("a shard did not recover in {GIVE_UP:?}: {error}")),
        }
    }
}

/// Succeeds if the claim is granted.
async fn claim(api: SocketAddr, api_key: &str, body: Bytes) -> Result<(), String> {
    let authorization = format!("Bearer {api_key}");
    let headers = [("authorization", authorization.as_str()), ("content-type", "application/json")];
    let call = async { Client::connect(api).await?.post("/v1/claims", &headers, body).await };
    match tokio::time::timeout(GIVE_UP, call).await.map_err(|_| "no response")?? {
        (StatusCode::CREATED, _) => Ok(()),
        (status, _) => Err(status.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::net::TcpListener;

    use super::*;

    async fn serve(api: axum::Router) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(axum::serve(listener, api).into_future());
        address
    }

    #[tokio::test]
    async fn wrong_api_key_is_reported_before_the_kill() {
        let api = serve(axum::Router::new().fallback(async || StatusCode::UNAUTHORIZED)).await;
        let args =
            FailoverArgs { api, kill: Vec::new(), api_key: "wrong".into(), probes: 1, json: false };
        let error = run(&args).await.unwrap_err();
        assert!(error.contains("no process was killed: 401"), "{error}");
    }

    #[tokio::test]
    async fn probe_retries_a_refusal_and_waits_for_a_slow_grant() {
        let calls = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&calls);
        let api = axum::Router::new().fallback(move || async move {
            if counted.fetch_add(1, Ordering::Relaxed) == 0 {
                return StatusCode::SERVICE_UNAVAILABLE;
            }
            tokio::time::sleep(Duration::from_millis(400)).await;
            StatusCode::CREATED
        });
        time_to_response(serve(api).await, "key".into(), Instant::now()).await.unwrap();
        assert_eq!(calls.load(Ordering::Relaxed), 2);
    }
}
