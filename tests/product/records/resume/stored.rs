//! `resume_for`: requests that finish without their clients, and those that must not.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;

use super::*;
use crate::access::encryption::{ENCRYPTION, KEY_ID, has_ciphertext, on_disk, write_keys};
use crate::configuration::namings::apply;
use crate::replication::standalone_gateways::Gateway;
use crate::support::console::Admin;
use crate::support::http::HttpResponse;
use crate::support::policy::digest;
use crate::support::signer::Key;

pub(super) const STORED: &str = "resume_for = '1h'\nanswer_within = '3s'\nlease = '4s'\n";
const FAILS: &[(u16, &str)] = &[(500, "incomplete")];
pub(super) const SUCCEEDS: &[(u16, &str)] = &[(201, "complete")];
const JWT: &str = "[auth.jwt]\nissuer = 'https://id.example'\naudience = 'payments'\n\
                   jwks_file = 'jwks.json'\ntenant_claim = 'tid'\n";

/// A node with an encryption key, in front of an API that fails.
pub(super) async fn failing(settings: &str) -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let setup = Setup::single(rules(settings), upstream.address);
    let mut cluster = Setup { gateway: ENCRYPTION.to_owned(), ..setup }.prepare();
    write_keys(&cluster, &["ab"]);
    let keys = json!({ "keys": [Key::rsa().jwk("1")] });
    fs::write(cluster.folder.path().join("jwks.json"), keys.to_string()).unwrap();
    cluster.start(0, &[]);
    cluster.ready().await;
    script(&upstream, FAILS);
    (cluster, upstream)
}

pub(super) async fn abandon(cluster: &Cluster, order: Order) -> HttpResponse {
    let response = order.deliver(cluster.gateway(0)).await;
    assert_eq!(response.code(), "outcome-pending", "{response:?}");
    response
}

/// The admin API's view of a record, under whichever name it has.
pub(super) async fn found(cluster: &Cluster, key: &str) -> Value {
    tokio::time::sleep(Duration::from_millis(200)).await;
    let (path, admin) = (format!("/v1/admin/records?key={key}"), [("authorization", "Bearer ops")]);
    send(cluster.api(0), Method::GET, &path, &admin, "").await.unwrap().json()["records"][0].clone()
}

pub(super) async fn completed(cluster: &Cluster, key: &str) {
    until(key, async || found(cluster, key).await["state"] == "completed").await;
}

async fn waits(cluster: &Cluster, key: &str, obstacle: &str) {
    until(obstacle, async || {
        let record = found(cluster, key).await;
        record["progress"]["stored_request"]["obstacle"] == obstacle && record["state"] != "claimed"
    })
    .await;
}

async fn resume(cluster: &Cluster, key: &str) {
    let body =
        json!({ "record": found(cluster, key).await["record"], "reason": "ok", "force": true });
    let headers = [("authorization", "Bearer ops"), ("content-type", "application/json")];
    let path = "/v1/admin/records/resume";
    let response = send(cluster.api(0), Method::POST, path, &headers, body.to_string()).await;
    assert!(response.as_ref().unwrap().status.is_success(), "{response:?}");
}

/// Repairs the API, and checks that a later request finishes in the background while `key` waits.
async fn is_not_resent(cluster: &Cluster, upstream: &Upstream, key: &str) {
    let attempts = upstream.executions(key);
    script(upstream, FAILS);
    abandon(cluster, Order::new("later")).await;
    script(upstream, SUCCEEDS);
    completed(cluster, "later").await;
    assert_eq!(upstream.executions(key), attempts);
}

#[test]
fn request_survives_its_gateway_a_renaming_and_a_resharding() {
    run(async {
        let settings = format!("{STORED}forward.key = 'derived'\n");
        let (cluster, upstream) = failing(&settings).await;
        let other = Gateway::start_with(&cluster, &upstream, "gateway", ENCRYPTION).await;
        let pending = Order::new("k").deliver(other.listen).await.json();
        assert_eq!(pending["resume_for_ms"], 3_600_000, "{pending}");
        assert!(pending["detail"].as_str().unwrap().contains("will be finished"));
        drop(other);
        let gauge = "oncegate_stored_requests{operation=\"orders\"} 1";
        until("it is counted", async || metrics(&cluster).await.contains(gauge)).await;

        let hidden = format!("{settings}[encryption]\ndigest_key = '{KEY_ID}'");
        apply(&cluster, &rules(&hidden).replace("'orders'", "'purchases'")).await;
        cluster.cli(&format!("cluster reshard --shards 2 --api {}", cluster.api(0))).await.unwrap();
        script(&upstream, SUCCEEDS);
        completed(&cluster, "k").await;
        assert!(Order::new("k").deliver(cluster.gateway(0)).await.is_replay());
        let mut sent = Vec::from_iter(upstream.ledger().into_iter().map(|it| it.headers));
        for name in [
            "idempotency-fence",
            "idempotency-attempt",
            "idempotency-grant",
            "x-request-id",
            "idempotency-journal",
            "cdn-loop",
        ] {
            sent.iter_mut().for_each(|headers| drop(headers.remove(name)));
        }
        assert_eq!(sent.first(), sent.last());
        let journals = journals(&upstream, &upstream.ledger()[0].key);
        assert_eq!(journals.first(), journals.last());
    });
}

#[test]
fn request_is_nowhere_in_clear_and_waits_after_a_restore() {
    run(async {
        let (mut cluster, upstream) = failing(STORED).await;
        let order = |key| Order::new(key).body(r#"{"card":"private-card"}"#);
        tokio::join!(abandon(&cluster, order("resumed")), abandon(&cluster, order("retried")));
        until("one is resent", async || {
            !metrics(&cluster).await.contains("orders\",result=\"failed\"} 0")
        })
        .await;
        cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
        cluster.kill(0);
        let folder = cluster.folder.path().to_owned();
        fs::rename(folder.join("data"), folder.join("lost")).unwrap();
        cluster.start(0, &["--log-level=debug"]);
        cluster.ready().await;
        cluster.cli("cluster restore backup --config 1.toml --policy policy.toml").await.unwrap();
        waits(&cluster, "resumed", "restored").await;

        let mut shown = record(&cluster, "resumed").await.to_string() + &metrics(&cluster).await;
        let get = "records get --json --tenant a --operation orders --key resumed";
        for command in
            [get, "records list --json", "records list --json --key resumed", "records export"]
        {
            shown += &cluster.cli(&format!("{command} --api {}", cluster.api(0))).await.unwrap();
        }
        fs::write(folder.join("responses"), shown).unwrap();
        is_not_resent(&cluster, &upstream, "resumed").await;
        script(&upstream, FAILS);
        abandon(&cluster, order("retried")).await;
        script(&upstream, SUCCEEDS);
        resume(&cluster, "resumed").await;
        tokio::join!(completed(&cluster, "resumed"), completed(&cluster, "retried"));
        // The last three are the body's text in Base64, at each alignment.
        for secret in
            [&*api_key("a"), "private-card", "cHJpdmF0ZS1j", "cml2YXRlLWNh", "aXZhdGUtY2Fy"]
        {
            assert!(!on_disk(&cluster, secret), "{secret}");
        }
        assert!(has_ciphertext(&cluster), "the search covers the records");
    });
}

#[test]
fn time_and_the_removal_of_the_setting_stop_it_until_an_operator_resumes() {
    run(async {
        let (cluster, upstream) = failing(&STORED.replace("1h", "8s")).await;
        abandon(&cluster, Order::new("late")).await;
        apply(&cluster, &rules(STORED)).await;
        abandon(&cluster, Order::new("removed")).await;
        waits(&cluster, "late", "time_passed").await;
        apply(&cluster, &rules("answer_within = '3s'")).await;
        waits(&cluster, "removed", "setting_removed").await;
        apply(&cluster, &rules(STORED)).await;
        is_not_resent(&cluster, &upstream, "removed").await;
        for key in ["late", "removed"] {
            resume(&cluster, key).await;
            completed(&cluster, key).await;
        }
    });
}

#[test]
fn erasure_and_the_end_of_the_retention_delete_it() {
    run(async {
        let short = "'4s'\nretention = '9s'\nshort_retention = true\n\
                     retry_budget = { attempts = 1, max_backoff = '500ms' }";
        let (cluster, upstream) = failing(&STORED.replace("'1h'", short)).await;
        abandon(&cluster, Order::new("expired")).await;
        waits(&cluster, "expired", "deleted").await;
        apply(&cluster, &rules("")).await;
        fs::write(cluster.folder.path().join("next.toml"), rules(STORED)).unwrap();
        cluster.cli("policy apply next.toml --config 1.toml").await.unwrap();
        apply(&cluster, &rules(STORED)).await;
        abandon(&cluster, Order::new("erased")).await;
        let erase = format!("records erase --tenant a --reason asked --api {}", cluster.api(0));
        cluster.cli(&erase).await.expect_err("the records are unfinished");
        waits(&cluster, "erased", "deleted").await;
        is_not_resent(&cluster, &upstream, "erased").await;
    });
}

#[test]
fn operator_is_told_how_to_find_and_release_a_request_that_is_being_resent() {
    run(async {
        let (cluster, _upstream) = failing(STORED).await;
        let records = async |words: &str| {
            cluster.cli(&format!("records {words} --api {}", cluster.api(0))).await
        };
        abandon(&cluster, Order::new("k")).await;
        assert!(records("list").await.unwrap().contains("key k"));
        let refusal = async || {
            let record = found(&cluster, "k").await;
            let (id, fence) = (record["record"].as_str().unwrap(), &record["fence"]);
            let release = format!("resolve --record {id} --fence {fence} --released --reason x");
            records(&release).await.unwrap_err()
        };
        // An attempt may change the fence meanwhile.
        until("it names the remedy", async || refusal().await.contains("pause it")).await;

        apply(&cluster, &without_resume(&rules(""))).await;
        until("it names the wait", async || refusal().await.contains("executing until")).await;
    });
}

#[test]
fn revoked_key_and_another_service_stop_it() {
    run(async {
        let settings = format!("{STORED}resume_auth = 'first_attempt'\n");
        let (cluster, upstream) = failing(&settings).await;
        abandon(&cluster, Order::new("k")).await;
        apply(&cluster, &rules(&settings).replace(&digest(&api_key("a")), &digest("new"))).await;
        waits(&cluster, "k", "credential_rejected").await;
        let record = found(&cluster, "k").await;
        assert_eq!(record["next"]["actor"], "operator");
        assert_eq!(record["progress"]["stored_request"]["scheduled"], false);
        let resume = format!("records resume --all --reason hope --api {}", cluster.api(0));
        assert!(cluster.cli(&resume).await.unwrap().contains("resuming cannot finish it"));

        let refused = Order::new("k").deliver(cluster.gateway(0)).await;
        assert_eq!(
            json!([refused.status.as_u16(), refused.json()["executed"]]),
            json!([401, "unknown"])
        );

        let attempts = upstream.executions("k");
        apply(
            &cluster,
            &rules(&format!("{settings}[[service]]\nname = 'other'\npath = '/orders'")),
        )
        .await;
        waits(&cluster, "k", "rerouted").await;
        assert_eq!(upstream.executions("k"), attempts);
    });
}

#[test]
fn expired_token_is_replaced_only_by_its_subject_unless_the_operation_opts_in() {
    run(async {
        let sharing = format!("{STORED}isolate = 'tenant'\n");
        let (cluster, upstream) = failing(&format!("{sharing}{JWT}")).await;
        // Tokens are accepted for 30 seconds beyond their expiry.
        let post = async |key, subject: &str, seconds: u64| {
            let expiry = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + seconds - 30;
            let claims = json!({
                "iss": "https://id.example", "aud": "payments", "sub": subject, "tid": "a",
                "exp": expiry,
            });
            let token = format!("Bearer {}", Key::rsa().sign(Some("1"), &claims));
            let headers = [("authorization", &*token), ("idempotency-key", key)];
            send(cluster.gateway(0), Method::POST, "/orders", &headers, "").await.unwrap().code()
        };
        let retried = async |key, subject| {
            until(key, async || post(key, "ann", 4).await == "outcome-pending").await;
            waits(&cluster, key, "credential_rejected").await;
            assert_eq!(post(key, subject, 3600).await, "outcome-pending");
        };
        tokio::join!(retried("own", "ann"), retried("shared", "bob"));
        waits(&cluster, "shared", "credential_rejected").await;
        script(&upstream, SUCCEEDS);
        completed(&cluster, "own").await;
        assert_ne!(found(&cluster, "shared").await["state"], "completed");
        apply(&cluster, &rules(&format!("{sharing}resume_auth = 'first_attempt'\n{JWT}"))).await;
        completed(&cluster, "shared").await;
    });
}

#[test]
fn auth_endpoint_is_asked_before_each_background_attempt() {
    run(async {
        let is_allowed = Arc::new(AtomicBool::new(true));
        let (verdict, listener) =
            (is_allowed.clone(), tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap());
        let auth = format!(
            "[auth.forward]\nurl = 'http://{}/'\ntenant = 'app'\ncaller_header = 'x-user'\n\
             cache = '1s'",
            listener.local_addr().unwrap()
        );
        let endpoint = axum::Router::new().fallback(move || {
            let status = if verdict.load(Ordering::SeqCst) { 200 } else { 403 };
            std::future::ready((http::StatusCode::from_u16(status).unwrap(), [("x-user", "ann")]))
        });
        tokio::spawn(axum::serve(listener, endpoint).into_future());
        let (cluster, upstream) =
            failing(&format!("{STORED}resume_auth = 'first_attempt'\n{auth}")).await;
        abandon(&cluster, Order::new("k").tenant("unlisted")).await;
        is_allowed.store(false, Ordering::SeqCst);
        waits(&cluster, "k", "credential_rejected").await;
        is_not_resent(&cluster, &upstream, "k").await;
        is_allowed.store(true, Ordering::SeqCst);
        completed(&cluster, "k").await;
    });
}

#[test]
fn request_that_may_have_run_without_a_journal_is_not_resent_by_a_later_marker() {
    run(async {
        let (cluster, upstream) = failing(STORED).await;
        script(&upstream, &[(201, ""), (500, "")]);
        assert_eq!(Order::new("unmarked").deliver(cluster.gateway(0)).await.status, 201);
        let response = Order::new("k").deliver(cluster.gateway(0)).await;
        assert_eq!(response.json()["resume_for_ms"], Value::Null);
        assert_eq!(found(&cluster, "k").await["next"]["reason"], "unmarked");
        is_not_resent(&cluster, &upstream, "k").await;
        assert_eq!(upstream.executions("k"), 1);
    });
}

#[test]
fn background_attempts_respect_retry_after() {
    run(async {
        let (cluster, upstream) = failing(STORED).await;
        upstream.on("/orders", |_, _| {
            let response = Response::builder().status(503).header(JOURNAL, "incomplete");
            response.header("retry-after", 600).body(whole("")).unwrap()
        });
        abandon(&cluster, Order::new("k")).await;
        is_not_resent(&cluster, &upstream, "k").await;
        resume(&cluster, "k").await;
        completed(&cluster, "k").await;
    });
}

#[test]
fn request_counts_towards_the_quota_and_a_large_one_is_refused() {
    run(async {
        let (cluster, upstream) = failing("").await;
        let post = async |key, bytes| {
            Order::new(key).body(&"x".repeat(bytes)).deliver(cluster.gateway(0)).await
        };
        script(&upstream, SUCCEEDS);
        assert_eq!(post("earlier", 300_000).await.status, 201);
        apply(
            &cluster,
            &rules(STORED).replace("credentials =", "quota.bytes = '200KB'\ncredentials ="),
        )
        .await;
        assert!(post("earlier", 300_000).await.is_replay());
        let refused = post("large", 262_145).await.json();
        assert_eq!(json!([refused["code"], refused["executed"]]), json!(["body-too-large", "no"]));
        assert_eq!(found(&cluster, "large").await, Value::Null);

        script(&upstream, FAILS);
        assert_eq!(post("k", 262_144).await.code(), "outcome-pending");
        assert_eq!(post("next", 1).await.code(), "quota-exceeded");
        script(&upstream, SUCCEEDS);
        completed(&cluster, "k").await;
        assert_eq!(post("next", 1).await.status, 201);
    });
}

#[test]
fn nothing_is_stored_or_sent_without_an_encryption_key() {
    run(async {
        let (cluster, upstream) = start(STORED).await;
        let refused = Order::new("k").try_post(cluster.gateway(0)).await.unwrap();
        assert!(refused.status == 503 && refused.text().contains("key_file"), "{refused:?}");
        assert!(upstream.ledger().is_empty());
        apply(&cluster, &rules("")).await;
        let refused = cluster.apply(0, &rules(STORED), false).await;
        assert!(refused.status == 409 && refused.text().contains("key_file"), "{refused:?}");
        fs::write(cluster.folder.path().join("next.toml"), rules(STORED)).unwrap();
        let refused = cluster.cli("policy apply next.toml --config 1.toml").await.unwrap_err();
        assert!(refused.contains("key_file"), "{refused}");
    });
}

#[test]
fn policy_that_adds_both_settings_at_once_warns_of_processes_that_are_cut_off() {
    run(async {
        let (cluster, _upstream) = failing(STORED).await;
        for (before, warns) in [(rules(""), false), (without_resume(&rules("")), true)] {
            apply(&cluster, &before).await;
            let applied = cluster.apply(0, &rules(STORED), false).await;
            assert_eq!(applied.text().contains("resume-for-added"), warns, "{applied:?}");
        }
    });
}

#[test]
fn request_that_is_retried_with_other_escapes_finishes_in_one_journal() {
    run(async {
        let (cluster, upstream) = failing(STORED).await;
        Admin("ops", cluster.api(0)).features_active().await;
        abandon(&cluster, Order::new("k").path("/orders?ids=1,2")).await;
        let retry = Order::new("k").path("/orders?ids=1%2C2");
        assert_ne!(retry.deliver(cluster.gateway(0)).await.code(), "key-reused");

        script(&upstream, SUCCEEDS);
        completed(&cluster, "k").await;
        assert!(retry.deliver(cluster.gateway(0)).await.is_replay());
        let sent = journals(&upstream, "k");
        assert!(sent.iter().all(|header| *header == sent[0]), "{sent:?}");
    });
}
