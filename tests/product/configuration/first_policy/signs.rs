//! What a running gateway tells its operator and its clients.

use std::fs;

use serde_json::Value;

use super::*;
use crate::configuration::namings::{apply, get};
use crate::operations::monitoring::Receiver;
use crate::support::{run, until};

#[test]
fn requests_that_the_policy_does_not_fit_are_counted_and_logged() {
    run(async {
        let (_, cluster) = start(BY_ID).await;
        for _ in 0..5 {
            let misspelled = [LIVE, ("idempotency-token", "k")];
            send(cluster.gateway(0), Method::POST, "/a", &misspelled, "").await.unwrap();
            post(&cluster, "/a", "k", &[("x-service-key", "1")]).await;
            post(&cluster, "/a", "k", &[("cookie", "sessionid=user")]).await;
        }

        let metrics = get(&cluster, "/metrics").await.text();
        for (series, remedy) in [
            (r#"reason="misspelled"}"#, "or set required = true"),
            (r#"cause="no-credential"}"#, "List what identifies the caller"),
            ("dropped_cookies_total", "renews no session"),
        ] {
            assert!(metrics.contains(&format!("{series} 5\n")), "{series}: {metrics}");
            until(remedy, async || cluster.log(0).contains(remedy)).await;
            assert!(cluster.log(0).matches(remedy).count() < 5, "{remedy}");
        }
    });
}

#[test]
fn retry_during_an_outage_is_told_to_keep_its_key() {
    run(async {
        let (api, cluster) = start(BY_ID).await;
        assert_eq!(post(&cluster, "/a", "k", &[LIVE]).await.status, 201);
        api.break_endpoint();

        let problem = post(&cluster, "/a", "k", &[LIVE]).await.json();
        assert_eq!(problem["executed"], "no");
        assert_eq!(
            problem["detail"],
            "the auth endpoint failed; this attempt was not executed, but an earlier one may have \
             been, so retry only with the same key"
        );
    });
}

#[test]
fn client_and_webhook_learn_which_blocked_keys_expire() {
    run(async {
        let api = Api::start().await;
        let receiver = Receiver::start("/hook").await;
        let gateway = format!(
            "[webhook]\nurl = 'http://{}/hook'\nsecret_file = 'hook'\nmin_interval = '1s'\n",
            receiver.address
        );
        let setup = Setup::single(with_admin(BY_ID), api.address);
        let mut cluster = Setup { gateway, ..setup }.prepare();
        fs::write(cluster.folder.path().join("hook"), "A".repeat(44)).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        until("keys can expire", async || {
            let status = get(&cluster, "/v1/admin/cluster").await.json();
            status["feature_version"]["active"] == ::cluster::features::SUPPORTED
        })
        .await;

        let pay = async |key| post(&cluster, "/pay?crash", key, &[LIVE]).await.json();
        pay("earlier").await;
        let money = format!("{BY_ID}[[operation]]\nmatch = 'POST /pay'\nmoney = true");
        apply(&cluster, &with_admin(&money)).await;
        pay("later").await;

        // It gains the week's retention of `money`, but still ends.
        until("the earlier key says when it ends", async || {
            let left = pay("earlier").await["expires_in_ms"].as_u64();
            left.is_some_and(|left| (604_000_000..=604_800_000).contains(&left))
        })
        .await;
        until("the later key waits for an operator", async || {
            let problem = pay("later").await;
            assert!(problem["expires_in_ms"].is_null(), "{problem}");
            problem["detail"].as_str().unwrap().contains("until an operator")
        })
        .await;
        until("an event counts both, and one for the operator", async || {
            receiver.requests().iter().any(|(_, body)| {
                let event: Value = serde_json::from_slice(body).unwrap();
                event["data"]["records"] == 2 && event["data"]["needs_operator"] == 1
            })
        })
        .await;
    });
}
