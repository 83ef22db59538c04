//! Changes requested from a process with stale metadata, or during an upgrade.

use cluster::NodeId;
use cluster::features::{OLDEST, SUPPORTED};
use cluster::meta::{Change, Member, MemberState, Meta, PolicyDocument};

use super::*;

fn metadata(version: u64, text: &str, nodes: &[u64]) -> Meta {
    let member = |id: &u64| {
        let member = Member {
            addr: ([127, 0, 0, 1], *id as u16).into(),
            region: "eu".to_owned(),
            instance: Some([*id as u8; 16]),
            standing: MemberState::Active,
        };
        (NodeId(*id), member)
    };
    let policy = PolicyDocument { version, text: text.to_owned(), ..PolicyDocument::default() };
    let nodes = nodes.iter().map(member).collect();
    Meta { version, nodes, policy: Some(policy), ..Meta::default() }
}

/// With stale metadata, applying the previous policy would look like a no-op and leave a revoked
/// credential valid.
#[tokio::test]
async fn concurrently_replaced_policy_is_not_treated_as_active() {
    let served = serve();
    let (first, second) = (policy(), format!("{}# without a guest\n", policy()));
    served.backend.tell(metadata(2, &second, &[1]), metadata(1, &first, &[1]));
    let body = json!({ "policy": first });
    let (status, response) = served.send("POST", "/v1/admin/policy", "ops", body).await;
    assert_eq!((status, &response["version"]), (200, &json!(3)), "{response}");
    let changes = served.backend.changes();
    assert!(
        matches!(&changes[..], [(2, Change::Policy(policy))] if policy.text == first),
        "{changes:?}"
    );
}

/// A newer release may reject a policy that an older one accepted.
#[tokio::test]
async fn unreadable_active_policy_is_replaced_only_on_request() {
    let served = serve();
    let refused = "[[operation]]\nmatch = \"POST /v1/*\"\nname = \"all\"\n";
    served.backend.tell(metadata(1, refused, &[1]), metadata(1, refused, &[1]));
    let body = json!({ "policy": policy(), "check": true });
    let (status, response) = served.send("POST", "/v1/admin/policy", "ops", body.clone()).await;
    assert_eq!(status, 409, "{response}");
    assert!(response["detail"].as_str().unwrap().contains("--abandon-old-names"), "{response}");
    let mut confirmed = body;
    confirmed["abandon_old_names"] = json!(true);
    let (status, response) = served.send("POST", "/v1/admin/policy", "ops", confirmed).await;
    assert_eq!((status, &response["renames"]), (200, &json!(true)), "{response}");
}

#[tokio::test]
async fn a_node_that_was_added_a_moment_ago_can_be_removed_anywhere() {
    let served = serve();
    served.backend.tell(metadata(2, &policy(), &[1, 7]), metadata(1, &policy(), &[1]));
    let call = "/v1/admin/cluster/remove-node";
    let (status, response) = served.send("POST", call, "ops", json!({ "id": 7 })).await;
    assert_eq!(status, 200, "{response}");
    let leaves = Change::Stand { node: NodeId(7), standing: MemberState::Leaving };
    assert_eq!(served.backend.changes(), [(2, leaves)]);
    let known = served.backend.meta().borrow().version;
    assert_eq!(known, 3, "who asks next how far it is would be told of before");
}

/// An older member would keep the previous policy, and accept credentials that this one revokes.
#[tokio::test]
async fn a_newer_setting_is_rejected_until_every_member_is_upgraded() {
    let served = serve();
    served.backend.tell(metadata(1, "", &[1]), metadata(1, "", &[1]));
    let body = json!({ "policy": "defaults.fingerprint.ignore = ['header:x-trace']" });
    served.backend.set_feature_version(OLDEST);
    let (status, response) = served.send("POST", "/v1/admin/policy", "ops", body.clone()).await;
    assert_eq!(status, 409, "{response}");
    assert!(response["detail"].as_str().unwrap().contains("fingerprint.ignore"), "{response}");
    assert!(served.backend.changes().is_empty());
    served.backend.set_feature_version(SUPPORTED);
    assert_eq!(served.send("POST", "/v1/admin/policy", "ops", body).await.0, 200);
}

#[tokio::test]
async fn guests_share_keys_with_forward_auth_only_once_nobody_can_go_back() {
    let served = serve();
    let separate = "[[tenant]]\nname = 'shop'\n[auth.forward]\nurl = 'http://127.0.0.1:1/me'\n\
                    from = ['cookie:sid']\ntenant = 'shop'\ncaller = 'json:/id'\n";
    let shared = format!(
        "{separate}[[operation]]\nmatch = 'POST /a'\ntenant = 'shop'\nisolate = 'tenant'\n"
    );
    let check = async |active: &str, version| {
        served.backend.tell(metadata(1, active, &[1]), metadata(1, active, &[1]));
        served.backend.set_feature_version(version);
        let body = json!({ "policy": format!("{shared}# edited"), "check": true });
        served.send("POST", "/v1/admin/policy", "ops", body).await
    };
    let (status, response) = check(separate, 21).await;
    assert_eq!(status, 409, "{response}");
    assert!(response["detail"].as_str().unwrap().contains("beside forward auth"), "{response}");
    for (active, version) in [(separate, SUPPORTED), (&shared, 21)] {
        let (status, response) = check(active, version).await;
        assert_eq!(status, 200, "{response}");
    }
}
