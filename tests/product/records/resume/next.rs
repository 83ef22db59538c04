//! What operators see of unfinished requests, and what their commands tell them.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::future::join_all;

use super::stored::{STORED, SUCCEEDS, abandon, completed, failing, found};
use super::*;
use crate::configuration::namings::apply;
use crate::records::record_details::records;

/// Makes the step `ship` fail after `charge`. Clients leave at once, because of `Retry-After`.
fn fail_to_ship(upstream: &Upstream) {
    let report = r#"{"steps":[{"name":"charge","kind":"call","state":"finished"}],"finished":1,
        "step":"ship","error":"CarrierDown"}"#;
    let marker = format!("incomplete; report=\"{}\"", URL_SAFE_NO_PAD.encode(report));
    upstream.on("/orders", move |_, _| {
        let response = Response::builder().status(503).header(JOURNAL, &marker);
        response.header("retry-after", 600).body(whole("")).unwrap()
    });
}

async fn until_counted(cluster: &Cluster, actor: &str, requests: usize) {
    let line = format!(
        "unfinished_requests{{node=\"1\",operation=\"orders\",actor=\"{actor}\"}} {requests}\n"
    );
    until(&line, async || {
        tokio::time::sleep(Duration::from_millis(200)).await;
        metrics(cluster).await.contains(&line)
    })
    .await;
}

#[test]
fn failing_step_is_listed_logged_and_paused_before_it_reaches_the_queue() {
    run(async {
        let (cluster, upstream) = failing(STORED).await;
        let says = async |command: &str, expected: &str| {
            let output = records(&cluster, command).await.unwrap();
            assert!(output.contains(expected), "{command}: {output}");
        };
        fail_to_ship(&upstream);
        let keys = ["a", "b", "c"];
        join_all(keys.map(|key| abandon(&cluster, Order::new(key)))).await;

        until_counted(&cluster, "gateway", 3).await;
        until("the step is logged", async || cluster.log(0).contains("CarrierDown")).await;
        says("list", "next gateway (resend)").await;
        says("list --step ship", "3 waiting").await;
        says("list --by-step", "3  operation orders  step ship  partly-done 3").await;
        says("list --next operator", "0 waiting").await;
        says("list --json", r#""records":[]"#).await;
        assert_eq!(records(&cluster, "export --step ship").await.unwrap(), "");

        says("pause --all --reason outage", "3 paused").await;
        until_counted(&cluster, "operator", 3).await;
        until_counted(&cluster, "gateway", 0).await;

        script(&upstream, SUCCEEDS);
        says("resume --all --next operator --reason repaired", "next for 3: gateway").await;
        join_all(keys.map(|key| completed(&cluster, key))).await;
        assert_eq!(found(&cluster, "a").await["next"], Value::Null);
        says("list", "0 waiting").await;
    });
}

#[test]
fn release_that_leaves_the_key_blocked_fails_with_the_remedy() {
    run(async {
        let (cluster, upstream) = start("").await;
        fail_to_ship(&upstream);
        Order::new("k").post(cluster.gateway(0)).await;
        let waits_for = async |reason: &str| {
            until(reason, async || found(&cluster, "k").await["next"]["reason"] == reason).await;
        };
        waits_for("retry").await;

        apply(&cluster, &without_resume(&rules(""))).await;
        waits_for("resume_removed").await;
        assert_eq!(record(&cluster, "k").await["resumable"], Value::Null);

        let release = async |flags: &str| {
            let record = found(&cluster, "k").await;
            let id = record["record"].as_str().unwrap();
            let fence = &record["fence"];
            let command =
                format!("resolve --record {id} --fence {fence} --released --reason x {flags}");
            records(&cluster, &command).await
        };
        let refusal = release("--force").await.unwrap_err();
        assert!(refusal.contains("stays blocked") && refusal.contains("--abandon"), "{refusal}");

        release("--force --abandon").await.unwrap();
        script(&upstream, &[(201, "")]);
        assert_eq!(Order::new("k").post(cluster.gateway(0)).await.status, 201);
    });
}

#[test]
fn gateway_is_named_while_it_resends_a_request_whose_token_the_api_rejects() {
    run(async {
        let auth = "[auth.passthrough]\ntenant = 'app'\ncredentials = 'stable'\n";
        let (cluster, upstream) = failing(&format!("{STORED}{auth}")).await;
        script(&upstream, &[(500, "incomplete"), (401, "")]);
        Order::new("k").tenant("unlisted").post(cluster.gateway(0)).await;

        // An attempt may be running at that moment.
        until("the advice names the credential", async || {
            let next = found(&cluster, "k").await["next"].take();
            assert_ne!(next["actor"], "operator");
            next["actor"] == "gateway" && next["advice"].as_str().unwrap().contains("credential")
        })
        .await;
        script(&upstream, &[(201, "complete")]);
        super::stored::completed(&cluster, "k").await;
    });
}

#[test]
fn unstored_request_waits_for_an_operator_while_its_caller_has_another_tenant() {
    run(async {
        let auth = "[auth.passthrough]\ntenant = 'app'\ncredentials = 'stable'\n";
        let (cluster, upstream) = start(auth).await;
        fail_to_ship(&upstream);
        let waits_for = async |key: &str, reason: &str| {
            until(reason, async || found(&cluster, key).await["next"]["reason"] == reason).await;
        };

        for (caller, before, after) in [("a", "\"a\"", "\"b\""), ("guest", "'app'", "'shop'")] {
            let order = Order::new(caller).tenant(caller);
            order.post(cluster.gateway(0)).await;
            apply(&cluster, &rules(auth).replace(before, after)).await;
            waits_for(caller, "rerouted").await;
            assert_eq!(order.post(cluster.gateway(0)).await.code(), "outcome-indeterminate");

            apply(&cluster, &rules(auth)).await;
            waits_for(caller, "retry").await;
        }
    });
}
