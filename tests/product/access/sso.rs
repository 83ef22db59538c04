//! Single sign-on against a real OpenID Connect provider.

use std::fs;

use serde_json::json;

use crate::access::audit::await_entry;
use crate::support::cluster::Setup;
use crate::support::console::{Admin, Scenario};
use crate::support::http::Order;
use crate::support::policy::{admin, policy};
use crate::support::sso::{Provider, group};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

#[test]
#[ignore = "needs Chromium and oidc-provider"]
fn users_sign_in_through_any_node_and_see_only_their_tenants() {
    let browser = Scenario::find("sso.cjs");
    run(async {
        let provider = Provider::start().await;
        let upstream = Upstream::start().await;
        let admins = [
            admin("ops", "operator"),
            provider.settings(),
            group("platform", "viewer", &[]),
            group("team-a", "operator", &["a"]),
        ];
        let policy = policy(&["a", "b"], &admins.concat());
        let cluster = Setup::new(policy, upstream.address).start().await;
        let ops = Admin("ops", cluster.api(0));
        ops.features_active().await;
        for (tenant, key) in [("a", "-key-of-a"), ("b", "key-of-b")] {
            let order = Order::new(key).tenant(tenant).path("/orders?status=504");
            order.deliver(cluster.gateway(0)).await;
        }
        until("both are queued", || async { ops.get("records").await["records"][1].is_object() })
            .await;

        let token = provider.token("ann", "team-a").await;
        fs::write(cluster.folder.path().join("token"), token).unwrap();
        let access = format!("--api {} --token-file token", cluster.api(1));
        let listed = cluster.cli(&format!("records list {access}")).await.unwrap();
        assert!(listed.contains("key-of-a") && !listed.contains("key-of-b"), "{listed}");
        let found = cluster.cli(&format!("records list --key -key-of-a {access}")).await.unwrap();
        assert_eq!(found, listed);
        let refusal = cluster.cli(&format!("policy show {access}")).await.unwrap_err();
        assert!(refusal.contains("limited to tenants"), "{refusal}");

        browser.run(&[provider.address(), cluster.api(0), cluster.api(1), cluster.api(2)]).await;
    });
}

#[test]
#[ignore = "needs oidc-provider"]
fn audit_entries_have_the_providers_user_id() {
    run(async {
        let provider = Provider::start().await;
        let upstream = Upstream::start().await;
        let admins = [admin("ops", "operator"), provider.settings(), group("all", "operator", &[])];
        let text = policy(&["a"], &admins.concat());
        let cluster = Setup::single(text.clone(), upstream.address).start().await;
        let ops = Admin("ops", cluster.api(0));
        ops.features_active().await;
        let ann = Admin(provider.token("ann", "all").await.leak(), cluster.api(0));
        let response = json!({ "status": 201 });
        let import =
            json!({ "tenant": "a", "operation": "POST /orders", "key": "k", "response": response });
        for (route, body, action) in [
            ("records/import", import, "record.import"),
            ("records/erase", json!({ "tenant": "a", "reason": "asked" }), "record.erase"),
            ("policy", json!({ "policy": text + "# changed" }), "policy.apply"),
        ] {
            let response = ann.post(route, &body).await;
            assert!(response.status.is_success(), "{response:?}");
            let query = format!("action={action}&by=sso:ann@example.com");
            assert_eq!(await_entry(ops, &query, "succeeded").await["details"]["user_id"], "ann");
        }
    });
}
