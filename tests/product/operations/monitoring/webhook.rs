//! The webhook that announces growth of the indeterminate queue.

use std::fs;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;

use super::*;
use crate::support::cluster::Setup;
use crate::support::policy::policy;
use crate::support::run;
use crate::support::upstream::Upstream;

const KEY: [u8; 32] = [7; 32];

async fn prepare(url: &str, secret: &str) -> Cluster {
    let gateway =
        format!("[webhook]\nurl = \"{url}\"\nsecret_file = \"hook\"\nmin_interval = \"1s\"\n");
    let upstream = Upstream::start().await;
    let cluster = Setup { gateway, ..Setup::new(policy(&["a"], ""), upstream.address) }
        .with_16_shards()
        .prepare();
    fs::write(cluster.folder.path().join("hook"), secret).unwrap();
    cluster
}

/// Verifies every request, and returns the queue sizes that they report.
fn sizes(receiver: &Receiver) -> Vec<u64> {
    let size = |(headers, body): (HeaderMap, Bytes)| {
        let header = |name: &str| headers[name].to_str().unwrap();
        let body = std::str::from_utf8(&body).unwrap();
        let signed = format!("{}.{}.{body}", header("webhook-id"), header("webhook-timestamp"));
        let tag = STANDARD.decode(header("webhook-signature").strip_prefix("v1,").unwrap());
        let key = hmac::Key::new(hmac::HMAC_SHA256, &KEY);
        hmac::verify(&key, signed.as_bytes(), &tag.unwrap()).unwrap();
        assert_nothing_confidential(body);
        serde_json::from_str::<Value>(body).unwrap()["data"]["records"].as_u64().unwrap()
    };
    receiver.requests().into_iter().map(size).collect()
}

#[test]
fn webhook_is_signed_sent_once_per_cluster_and_retried_after_a_failover() {
    run(async {
        let receiver = Receiver::start("/private").await;
        let secret = format!("\u{feff}whsec_{}\r\n", STANDARD.encode(KEY));
        let mut cluster = prepare(&format!("http://{}/private", receiver.address), &secret).await;
        (0..3).for_each(|node| cluster.start(node, &[]));
        cluster.ready().await;
        abandon_claims(cluster.api(1), 1).await;
        let deliveries = |result| format!("oncegate_webhook_deliveries_total{{result={result:?}}}");
        wait_for_total(&cluster, &deliveries("delivered"), 1.0).await;

        receiver.status.store(500, Ordering::SeqCst);
        abandon_claims(cluster.api(1), 1).await;
        until("a delivery fails", async || cluster.log(0).contains("webhook delivery failed"))
            .await;
        assert_eq!(total(&cluster, &deliveries("delivered")).await, 1.0);
        assert_nothing_confidential(&cluster.log(0));

        cluster.kill(0);
        wait_for_total(&cluster, "oncegate_shard_leaders", 16.0).await;
        receiver.status.store(204, Ordering::SeqCst);
        wait_for_total(&cluster, &deliveries("delivered"), 1.0).await;
        let sizes = sizes(&receiver);
        assert_eq!((sizes[0], sizes.iter().max()), (1, Some(&2)), "{sizes:?}");
    });
}

#[test]
fn invalid_webhook_settings_are_reported_together() {
    run(async {
        let cluster = prepare("hooks.example/path", "short").await;
        let error = cluster.cli("config check 1.toml").await.unwrap_err();
        assert!(error.contains("\"url\" must be an http") && error.contains("base64"), "{error}");
    });
}
