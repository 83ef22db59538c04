//! A process that cannot read all of the active policy serves the rest, and guesses nothing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ::http::Method;
use cluster::meta::{Change, PolicyDocument};
use cluster::{Remote, SystemClock};
use oncegate::config::Process;
use serde_json::json;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{self, Order};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const REFUNDS: &str = "[[operation]]\nmatch = \"POST /refunds\"\nname = \"refunds\"\n";

fn policy_with(rest: &str) -> String {
    policy(&["a"], &(admin("ops", "operator") + rest))
}

/// Activates a policy without validation, as a release with other rules would, and restarts the
/// node so that it has no earlier policy in memory.
async fn force(cluster: &mut Cluster, text: String) {
    let (process, _) = Process::load(&cluster.folder.path().join("1.toml")).unwrap();
    let config = process.cluster.remote_config(None);
    let remote = Remote::start(config, Arc::new(SystemClock));
    let base = remote.client().meta().wait_for(|meta| meta.version > 0).await.unwrap().version;
    let change = Change::Policy(PolicyDocument { text, ..PolicyDocument::default() });
    let deadline = Instant::now() + Duration::from_secs(30);
    remote.client().change(base, change, deadline).await.unwrap().unwrap();
    remote.stop().await;
    cluster.stop(0).await;
    cluster.start_under(None, 0, &[]);
    let api = cluster.api(0);
    until("the node serves the forced policy", || async move {
        let metrics = http::send(api, Method::GET, "/metrics", &[], "").await;
        metrics.is_ok_and(|metrics| metrics.text().contains("oncegate_policy_version 2"))
    })
    .await;
}

#[test]
fn stricter_rules_and_missing_files_do_not_disable_the_active_policy() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(policy_with(""), upstream.address).start().await;
        let order = Order::new(&fresh_key());
        assert_eq!(order.post(cluster.gateway(0)).await.status, 201);
        let lax = policy_with(
            "[defaults]\nretention = \"1h\"\n[auth.jwt]\nissuer = \"i\"\naudience = \"a\"\n\
             tenant_claim = \"t\"\njwks_file = \"absent.json\"\n",
        );
        assert_eq!(cluster.apply(0, &lax, false).await.status, 400);
        force(&mut cluster, lax).await;
        cluster.ready().await;
        assert!(order.post(cluster.gateway(0)).await.is_replay());
        assert_eq!(cluster.apply(0, &policy_with(""), false).await.status, 200);
    });
}

#[test]
fn only_unreadable_operations_and_tenants_are_disabled() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(policy_with(REFUNDS), upstream.address).start().await;
        let (order, refund) = (Order::new(&fresh_key()), Order::new(&fresh_key()).path("/refunds"));
        let gateway = cluster.gateway(0);
        for request in [&order, &refund] {
            assert_eq!(request.post(gateway).await.status, 201);
        }
        let newer = format!("{REFUNDS}unknown = 1\n{}", policy(&["b"], "unknown = 1\n"));
        force(&mut cluster, policy_with(&newer)).await;
        cluster.ready().await;
        assert!(order.post(gateway).await.is_replay());
        assert_eq!(Order::new(&fresh_key()).post(gateway).await.status, 201);
        assert_eq!(Order::new(&fresh_key()).tenant("b").post(gateway).await.status, 401);
        assert_eq!(refund.try_post(gateway).await.unwrap().status, 503);
        let keyless = http::send(gateway, Method::POST, "/refunds", &[], "").await.unwrap();
        assert_eq!(keyless.status, 503);
        for operation in ["refunds", "POST /refunds"] {
            let claim = json!({"operation": operation, "key": "k", "payload": 1, "attempt": "1"});
            let response = http::claims(cluster.api(0), "a", "/v1/claims", &claim).await.unwrap();
            assert_eq!(response.status, 503);
        }
        assert_eq!(cluster.apply(0, &policy_with(REFUNDS), true).await.status, 200);
        assert!(refund.post(gateway).await.is_replay());
        assert_eq!(upstream.executions(&refund.key), 1);
    });
}

#[test]
fn an_unreadable_default_disables_writes_but_not_reads_or_the_admin_api() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(policy_with(""), upstream.address).start().await;
        force(&mut cluster, policy_with("[defaults]\nscope = \"region\"\n")).await;
        let (gateway, api) = (cluster.gateway(0), cluster.api(0));
        until("readiness names the policy", || async move {
            let ready = http::send(api, Method::GET, "/readyz", &[], "").await.unwrap();
            ready.status == 503 && ready.text().contains("cannot read the active policy")
        })
        .await;
        let order = Order::new(&fresh_key());
        assert_eq!(order.try_post(gateway).await.unwrap().status, 503);
        http::send(gateway, Method::GET, "/orders", &[], "").await.unwrap();
        assert_eq!((upstream.reads(), upstream.executions(&order.key)), (1, 0));
        assert_eq!(cluster.apply(0, &policy_with(""), true).await.status, 200);
        assert_eq!(order.post(gateway).await.status, 201);
    });
}
