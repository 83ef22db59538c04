//! Kills nodes and measures the time until every shard serves claims again.

use std::process::Command;
use std::time::{Duration, Instant};

use http::StatusCode;

use super::claims::claim_body;

use super::{FailoverArgs, fresh_key, latency, print, record};
use crate::net::client::Client;

/// The pause before a claim that has failed is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A cluster that has not recovered by then has failed the measurement.
const GIVE_UP: Duration = Duration::from_secs(30);

pub(super) async fn run(args: &FailoverArgs) -> Result<(), String> {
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
    api: std::net::SocketAddr,
    api_key: String,
    begin: Instant,
) -> Result<Duration, String> {
    let authorization = format!("Bearer {api_key}");
    let headers = [("authorization", authorization.as_str()), ("content-type", "application/json")];
    let (key, attempt) = (fresh_key(), fresh_key());
    let mut last = "no response".to_owned();
    while let Some(left) = GIVE_UP.checked_sub(begin.elapsed()) {
        let claim = async {
            let mut client = Client::connect(api).await?;
            client.post("/v1/claims", &headers, claim_body(&key, &attempt)).await
        };
        last = match tokio::time::timeout(left, claim).await {
            Ok(Ok((StatusCode::CREATED, _))) => return Ok(begin.elapsed()),
            Ok(Ok((status, _))) => status.to_string(),
            Ok(Err(error)) => error,
            Err(_) => break,
        };
        // Retrying the same attempt is safe.
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Err(format!("a claim was not granted within {} s: {last}", GIVE_UP.as_secs()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::net::TcpListener;

    use super::*;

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
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(axum::serve(listener, api).into_future());
        time_to_response(address, "key".into(), Instant::now()).await.unwrap();
        assert_eq!(calls.load(Ordering::Relaxed), 2);
    }
}
