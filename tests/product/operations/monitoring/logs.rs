//! The access log, the indeterminate warning and a quiet shutdown.

use nix::sys::signal::{Signal, kill};

use super::*;
use crate::support::cluster::Setup;
use crate::support::policy::{admin, policy};
use crate::support::run;
use crate::support::upstream::Upstream;

#[test]
fn indeterminate_warning_names_records_and_is_rate_limited() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &admin("ops", "operator"));
        let cluster = Setup::single(policy, upstream.address).start().await;
        abandon_claims(cluster.api(0), 40).await;
        let named = || events(&cluster, 0, "message", "record became indeterminate");
        until("the log accounts for every record", async || {
            let summaries = events(&cluster, 0, "message", "more records became");
            let omitted: u64 = summaries.iter().map(|it| it["count"].as_u64().unwrap()).sum();
            named().len() as u64 + omitted == 40
        })
        .await;
        assert!(named().len() < 40);
        let first = &named()[0];
        assert_eq!([&first["level"], &first["cause"]], ["WARN", "lease_expired"]);
        let (id, api) = (first["log_id"].as_str().unwrap(), cluster.api(0));
        let list = cluster.cli(&format!("records list --json --log-id {id} --api {api}")).await;
        assert!(list.unwrap().contains(id));
        assert_eq!(total(&cluster, "oncegate_indeterminate_transitions_total").await, 40.0);
        assert!(events(&cluster, 0, "target", "access").is_empty());
        assert_nothing_confidential(&cluster.log(0));
    });
}

#[test]
fn access_log_describes_requests_without_keys_bodies_or_credentials() {
    run(async {
        let upstream = Upstream::start().await;
        let orders = "[[operation]]\nname = \"orders\"\nmatch = \"POST /orders\"\n";
        let mut cluster = Setup::single(policy(&["a"], orders), upstream.address).prepare();
        cluster.start(0, &["--access-log", "--log-level=error"]);
        cluster.ready().await;
        post_order(cluster.gateway(0), ("accept", "*/*")).await;
        post_order(cluster.gateway(0), ("x-request-id", "private-key")).await;
        send(cluster.api(0), Method::GET, "/v1/claims?key=private", &[], "").await.unwrap();
        let job =
            json!({ "operation": "job", "key": "private", "attempt": fresh_key(), "payload": 1 });
        let claim = async || claims(cluster.api(0), "a", "/v1/claims", &job).await.unwrap();
        until("a grant", async || claim().await.status != 503).await;
        assert_eq!(cluster.stop(0).await, Some(0));

        let mut lines = events(&cluster, 0, "target", "access");
        lines.retain(|line| line["status"] != 503);
        let [first, replay, api, job] = &lines[..] else { panic!("{lines:?}") };
        let fields = ["method", "path", "tenant", "operation"].map(|name| &first[name]);
        assert_eq!(fields, ["POST", "/orders", "a", "orders"]);
        let forwarded = &upstream.ledger()[0].headers["x-request-id"];
        assert_eq!(first["request_id"], forwarded.to_str().unwrap());
        assert_eq!([&first["replayed"], &replay["replayed"]], [false, true]);
        assert_eq!(replay["log_id"], first["log_id"].as_str().unwrap());
        assert_eq!([&api["listener"], &api["code"]], ["api", "unauthenticated"]);
        assert_eq!(job["operation"], "job");
        assert_nothing_confidential(&cluster.log(0));
    });
}

#[test]
fn access_log_hides_the_key_in_the_request_id_of_a_refused_middleware_request() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(policy(&["a"], ""), upstream.address).prepare();
        cluster.start(0, &["--access-log", "--log-level=error"]);
        cluster.ready().await;

        // Middleware omits a body that exceeds its limit.
        let request = json!({
            "caller": "alice", "attempt": "1", "method": "POST", "target": "/orders",
            "headers": [["idempotency-key", "private-key"], ["x-request-id", "private-key"]],
        });
        let decision = claims(cluster.api(0), "a", "/v1/claims/http", &request).await.unwrap();
        assert_eq!(decision.json()["response"]["status"], 413);

        assert_eq!(cluster.stop(0).await, Some(0));
        assert_eq!(events(&cluster, 0, "path", "/v1/claims/http").len(), 1);
        assert_nothing_confidential(&cluster.log(0));
    });
}

#[test]
fn graceful_shutdown_logs_no_error() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::new(policy(&["a"], ""), upstream.address).start().await;
        post_order(cluster.gateway(0), ("accept", "*/*")).await;
        assert_eq!(cluster.stop(0).await, Some(0));
        kill(cluster.nodes[2].pid(), Signal::SIGTERM).unwrap();
        assert_eq!(cluster.stop(1).await, Some(0));
        cluster.ended(2).await;
        for node in 0..3 {
            assert_eq!(events(&cluster, node, "level", "ERROR"), Vec::<Value>::new());
        }
    });
}
