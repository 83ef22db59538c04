//! Posts an event when the indeterminate queue grows, signed as Standard Webhooks specifies.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use cluster::{Client, QueueGrowth};
use http::Request;
use http::header::{CONTENT_TYPE, USER_AGENT};
use protocol::Timestamp;
use protocol::next::Actor;
use ring::hmac;
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::api::record_view::time;
use crate::config::process::webhook::WebhookSettings;
use crate::net::outbound::Outbound;
use crate::recovery::next::Forecast;
use crate::schemes::ClusterPolicy;
use crate::telemetry::metrics::process::WEBHOOKS;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The delay after growth is first seen, so that a burst becomes one event.
const GATHER_DELAY: Duration = Duration::from_secs(2);

const BACKOFF_MAX: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// How long an event may wait for the queue to be read.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);
const PAGE: usize = 100;

/// Runs on every node with a `[webhook]`; the cluster client picks the one that sends. Nothing is
/// queued: a retry describes the queue as it is then.
pub(crate) async fn run(
    client: Client,
    cluster: String,
    settings: WebhookSettings,
    policy: watch::Receiver<Option<Arc<ClusterPolicy>>>,
) {
    let http = Outbound::external(settings.tls.as_ref());
    let mut backoff = POLL_INTERVAL;
    loop {
        while client.queue_growth().await.is_none() {
            sleep(POLL_INTERVAL).await;
        }
        sleep(GATHER_DELAY).await;
        let Some(growth) = client.queue_growth().await else { continue };
        let active = policy.borrow().clone();
        let body = event(&cluster, &growth, count_for_operator(&client, active).await);
        match deliver(&http, &settings, body, client.wall()).await {
            Ok(()) => {
                client.acknowledge_growth(&growth);
                metrics::counter!(WEBHOOKS, "result" => "delivered").increment(1);
                backoff = POLL_INTERVAL;
                sleep(settings.min_interval).await;
            }
            Err(error) => {
                metrics::counter!(WEBHOOKS, "result" => "failed").increment(1);
                tracing::warn!(error, "webhook delivery failed and will be retried");
                sleep(backoff).await;
                backoff = (backoff * 2).min(BACKOFF_MAX);
            }
        }
    }
}

/// How many records of the queue wait for an operator, or `None` if they cannot all be read.
async fn count_for_operator(client: &Client, policy: Option<Arc<ClusterPolicy>>) -> Option<usize> {
    let forecast = Forecast::new(&client.clone().into(), &policy?);
    let deadline = Instant::now() + COUNT_TIMEOUT;
    let mut count = 0;
    let mut after = None;
    while Instant::now() < deadline {
        let page = client.unsettled(after, PAGE, deadline).await.ok()?;
        let now = client.time();
        let waiting =
            page.iter().filter_map(|queued| forecast.next(&queued.name, &queued.record, now));
        count += waiting.filter(|next| next.actor() == Actor::Operator).count();

        let Some(last) = page.get(PAGE - 1) else { return Some(count) };
        after = Some((last.since, last.name.clone()));
    }
    None
}

fn event(cluster: &str, growth: &QueueGrowth, needs_operator: Option<usize>) -> String {
    let data = json!({
        "cluster": cluster,
        "records": growth.summary.records,
        "needs_operator": needs_operator,
        "oldest_since": growth.summary.oldest.map(time),
        "complete": growth.summary.complete,
    });
    let timestamp = time(growth.latest);
    json!({ "type": "indeterminate_queue.grew", "timestamp": timestamp, "data": data }).to_string()
}

async fn deliver(
    http: &Outbound,
    settings: &WebhookSettings,
    body: String,
    now: Timestamp,
) -> Result<(), String> {
    // Derived from the body, so that a repeat has the same id even if another node sends it.
    let id = format!("msg_{}", URL_SAFE_NO_PAD.encode(&Sha256::digest(&body)[..18]));
    let timestamp = now.as_millis() / 1000;
    let signature = hmac::sign(&settings.key, format!("{id}.{timestamp}.{body}").as_bytes());
    let request = Request::post(&settings.url)
        .header(CONTENT_TYPE, "application/json")
        .header(USER_AGENT, concat!("oncegate/", env!("CARGO_PKG_VERSION")))
        .header("webhook-id", id)
        .header("webhook-timestamp", timestamp)
        .header("webhook-signature", format!("v1,{}", STANDARD.encode(signature)))
        .body(Bytes::from(body))
        .map_err(|error| error.to_string())?;
    let status = http.send(request, TIMEOUT, RESPONSE_BYTES_MAX).await?.status();
    if status.is_success() { Ok(()) } else { Err(format!("the receiver returned {status}")) }
}
