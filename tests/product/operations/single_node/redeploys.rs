//! What a redeploy does with `--policy`.

use std::fs;

use http::Method;

use super::{Host, Instance, SECRET};
use crate::support::http::{Order, send};
use crate::support::policy::policy;
use crate::support::upstream::Upstream;
use crate::support::{run, until};

const KEYED_BY_BODY: &str = "[[operation]]\nmatch = 'POST /refunds'\nkey_from = ['json:/id']\n";

/// Writes the policy, and returns its option.
fn edit(host: &Host, text: &str) -> &'static str {
    fs::write(host.path("policy.toml"), text).unwrap();
    "--policy policy.toml"
}

/// Sends the same refund twice, starting as soon as the port is open.
async fn refund_twice(node: &Instance) {
    let headers = [("authorization", "Bearer secret of a"), ("content-type", "application/json")];
    for _ in 0..2 {
        until("the refund succeeds", || async {
            let response = send(node.gateway, Method::POST, "/refunds", &headers, r#"{"id":"r"}"#);
            response.await.is_ok_and(|it| it.status == 201)
        })
        .await;
    }
}

async fn assert_revoked(node: Instance) {
    assert_eq!(Order::new("k").tenant("b").post(node.gateway).await.status, 401);
}

#[test]
fn edit_is_active_before_the_first_request() {
    run(async {
        let upstream = Upstream::start().await;
        let host = Host::new(&upstream);
        let policy =
            |tenants: &[&str], rest| format!("protect = 'listed'\n{}", policy(tenants, rest));
        host.deploy(edit(&host, &policy(&["a"], ""))).await;
        refund_twice(&host.spawn(edit(&host, &policy(&["a"], KEYED_BY_BODY)))).await;
        host.refuses(edit(&host, &policy(&["a", "c"], "")), "would no longer be protected").await;
        // Neither a rollback nor a forgotten option ends the protection.
        refund_twice(&host.spawn(edit(&host, &policy(&["a"], "")))).await;
        refund_twice(&host.spawn("")).await;
        assert_eq!(upstream.ledger().len(), 1);
    });
}

#[test]
fn rollback_keeps_reading_keys_from_the_body() {
    run(async {
        let upstream = Upstream::start().await;
        let (host, first) = (Host::new(&upstream), policy(&["a"], ""));
        host.deploy(edit(&host, &first)).await;
        host.deploy(edit(&host, &policy(&["a"], KEYED_BY_BODY))).await;
        refund_twice(&host.spawn(edit(&host, &first))).await;
        assert_eq!(upstream.ledger().len(), 1);

        host.deploy(edit(&host, &policy(&["a", "b"], KEYED_BY_BODY))).await;
        let node = host.deploy(edit(&host, &first)).await;
        node.logs("key_from was removed").await;
        assert_revoked(node).await;
    });
}

#[test]
fn resume_for_is_added_only_with_the_secret() {
    run(async {
        let mut host = Host::new(&Upstream::start().await);
        host.deploy("").await;
        let resumed = format!(
            "{KEYED_BY_BODY}on_unknown = 'resume'\njournal = 'always'\nresume_for = '1h'\n"
        );
        let option = edit(&host, &policy(&["a"], &resumed));
        host.refuses(option, "set ONCEGATE_SECRET").await;
        host.set("ONCEGATE_SECRET", SECRET);
        let _node = host.deploy(option).await;
        assert!(host.cli("policy show").await.contains("resume_for"));
    });
}

#[test]
fn revoked_key_never_returns() {
    run(async {
        let upstream = Upstream::start().await;
        let (host, both) = (Host::new(&upstream), policy(&["a", "b"], ""));
        let node = host.deploy(edit(&host, &both)).await;
        edit(&host, &policy(&["a"], ""));
        host.cli("policy apply policy.toml").await;
        drop(node);
        let node = host.deploy(edit(&host, &both.replace('\n', "\r\n"))).await;
        node.logs("differs from the active policy").await;
        assert_revoked(node).await;
        let stale = both.clone() + KEYED_BY_BODY;
        host.refuses(edit(&host, &stale), "would undo changes to tenant").await;

        let active = fs::read_to_string(host.path("volume/active-policy.toml")).unwrap();
        refund_twice(&host.spawn(edit(&host, &(active + KEYED_BY_BODY)))).await;
        host.refuses(edit(&host, &stale.replace("\"b\"", "\"c\"")), "revoked access").await;
        assert_revoked(host.deploy(edit(&host, &both)).await).await;
        assert_eq!(upstream.ledger().len(), 1);
    });
}
