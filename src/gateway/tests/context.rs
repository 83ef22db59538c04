//! Tests requests that have one key and one body, and differ only in their headers.
//!
//! Most such pairs are rows of `tests/pairs`. These need more than a row can say.

use serde_json::Value;

use super::authentication::{TRUSTED, unnamed_proxy};
use super::callers::{
    ALICE, EXECUTED, REPLAYED, REUSED, UNAUTHENTICATED, approve, expect, forward, jwt, key_set,
    passthrough, post, start,
};
use super::client::Served;
use super::stub::Stub;
use crate::auth::tenant::issuer::{Key, claims, with};
use crate::config::Policy;
use crate::request::context::account_headers;
use crate::schemes::ClusterPolicy;

const BODY: &str = r#"{"amount":1}"#;

fn rotating_by_cookie() -> &'static str {
    "[auth.passthrough]\ntenant = 'app'\ncredentials = 'rotating'\nfrom = ['cookie:sid']\n"
}

async fn refusal(served: &Served, headers: &str) {
    let got = post(served, headers, BODY).await;
    assert_eq!(got.problem(), (422, "key-reused".into()), "{headers}");
    let problem: Value = serde_json::from_slice(&got.body).unwrap();
    assert_eq!(problem["executed"], "unknown");
}

fn token(subject: &str, expiry: u64) -> String {
    let claims = with(with(claims(), "exp", expiry.into()), "sub", subject.into());
    format!("authorization: Bearer {}", Key::ec().sign(Some("k"), &claims))
}

#[tokio::test]
async fn users_of_a_proxy_that_names_none_share_responses_only_if_the_policy_says_so() {
    let unnamed = unnamed_proxy();
    let file = std::path::Path::new("policy.toml");
    let refused = Policy::parse(file, unnamed).unwrap_err().to_string();
    assert!(refused.contains("unnamed-users") && refused.contains("caller_header"), "{refused}");

    let [alice, bob] = ["alice", "bob"]
        .map(|user| format!("x-tenant: a\r\nx-gateway-secret: hello\r\nauthorization: {user}"));
    let (served, api) = start(TRUSTED).await;
    expect(&served, &[(&alice, EXECUTED), (&bob, REPLAYED)]).await;

    let stored = ClusterPolicy::from(Policy::parse_accepted(file, unnamed).unwrap().0);
    let served = Served::under(stored, &api).await;
    expect(&served, &[(&alice, EXECUTED), (&bob, REUSED), (&alice, REPLAYED)]).await;
}

#[tokio::test]
async fn name_of_the_machine_is_no_other_host() {
    let (served, _api) = start(&passthrough("stable")).await;
    let via = |host: &str| format!("{ALICE}\r\nx-forwarded-host: {host}");
    let machine = crate::request::details::machine_name();
    expect(&served, &[(&via("acme.shop.example"), EXECUTED), (&via(machine), REPLAYED)]).await;
}

#[tokio::test]
async fn anonymous_request_with_very_many_headers_is_still_compared_in_full() {
    let (served, _api) = start(rotating_by_cookie()).await;
    let lines = Vec::from_iter((100..190).map(|number| format!("x-{}{number}: 1", "n".repeat(70))));
    let first = lines.join("\r\n");
    expect(&served, &[(&first, EXECUTED), (&first, REPLAYED)]).await;
    for number in ["100", "189"] {
        refusal(&served, &first.replace(&format!("{number}: 1"), &format!("{number}: 2"))).await;
    }
}

#[tokio::test]
async fn record_from_before_the_upgrade_replays_in_any_context() {
    let (served, _api) = start(&passthrough("rotating")).await;
    served.backend.set_feature_version(17);
    expect(&served, &[(&format!("{ALICE}\r\nx-workspace: a"), EXECUTED)]).await;
    // An older member would replay its response to anyone.
    expect(&served, &[("x-door: 1", (503, false))]).await;

    served.backend.set_feature_version(18);
    expect(&served, &[(&format!("{ALICE}\r\nx-workspace: b"), REPLAYED)]).await;
}

#[tokio::test]
async fn anonymous_request_is_refused_where_its_retry_with_a_jwt_would_have_other_keys() {
    let issuer = Stub::always(key_set("k")).await;
    let user = token("alice", u64::MAX);
    for (tenant, setting, outcomes) in [
        ("fixed", "", [EXECUTED, REUSED]),
        ("fixed", "isolate = 'credential'", [UNAUTHENTICATED, EXECUTED]),
        ("app", "", [UNAUTHENTICATED, EXECUTED]),
    ] {
        let rotating = rotating_by_cookie().replace("app", tenant);
        let (served, _api) =
            start(&format!("{}{rotating}[defaults]\n{setting}", jwt(&issuer))).await;
        expect(&served, &[("x-door: 1", outcomes[0]), (&user, outcomes[1])]).await;
    }
}

/// The version before the second table of names.
const FIRST_TABLE: u16 = cluster::features::SUCCESSORS - 1;

fn stored_context(served: &Served) -> Vec<u8> {
    served.backend.with_shard(|shard| {
        let (_, record) = shard.records.iter().next().unwrap();
        record.generation().unwrap().print.context().to_vec()
    })
}

#[tokio::test]
async fn retry_is_read_under_the_table_of_its_record() {
    let user = |more: &str| format!("{ALICE}\r\n{more}");
    let trackers = Vec::from_iter((0..60).map(|number| format!("_ga_{number}=1"))).join("; ");
    let trackers = format!("cookie: {trackers}");
    for (first, second, under_first, under_second) in [
        (user("x-shopper-id: 1"), user("x-shopper-id: 1"), REPLAYED, REPLAYED),
        (user("x-shopper-id: 1"), user("x-shopper-id: 2"), REPLAYED, REUSED),
        (user("prefer: tx=rollback"), ALICE.into(), REPLAYED, REUSED),
        (user("postman-token: 1"), user("postman-token: 2"), REPLAYED, REPLAYED),
        ("x-shopper-id: 1".into(), "x-shopper-id: 1".into(), REPLAYED, REPLAYED),
        ("x-shopper-id: 1".into(), "x-shopper-id: 2".into(), REUSED, REUSED),
        ("cookie: _ga=1; id=1".into(), "cookie: _ga=2; id=1".into(), REPLAYED, REPLAYED),
        (trackers.clone(), trackers, REPLAYED, REPLAYED),
    ] {
        // The retry may also reach a gateway that has not heard of the new version yet.
        let old = FIRST_TABLE;
        let new = FIRST_TABLE + 1;
        for (written, read) in [(old, old), (old, new), (new, old), (new, new)] {
            let (served, _api) = start(&passthrough("rotating")).await;
            served.backend.set_feature_version(written);
            expect(&served, &[(&first, EXECUTED)]).await;
            assert_eq!(stored_context(&served)[0] >> 2, u8::from(written == new));

            served.backend.set_feature_version(read);
            let expected = if written == old { under_first } else { under_second };
            expect(&served, &[(&second, expected)]).await;
        }
    }
}

#[tokio::test]
async fn only_an_account_keeps_a_lookup_from_releasing() {
    let others = "l5d-client-id: a\r\ndapr-caller-app-id: a\r\nx-site-deployment-id: a\r\n\
                  x-requested-with: a\r\nconsent-id: a\r\nprefer: tx=rollback";
    for version in [FIRST_TABLE, FIRST_TABLE + 1] {
        let (served, _api) = start(&passthrough("rotating")).await;
        served.backend.set_feature_version(version);
        expect(&served, &[(&format!("{ALICE}\r\n{others}\r\nx-tenant: a"), EXECUTED)]).await;
        assert_eq!(account_headers(&stored_context(&served)).unwrap(), ["x-tenant"]);
    }

    // The previous release has stored a hash for this header.
    let stored = [&[2, 4, 13][..], b"l5d-client-id", &[7; 8]].concat();
    assert_eq!(account_headers(&stored), Some(Vec::new()));
}

#[tokio::test]
async fn stored_policy_still_refuses_the_retry_of_a_guest_who_has_gained_a_cookie() {
    let endpoint = Stub::always(approve("alice")).await;
    let guests = "timeout = '30s'\n[[operation]]\nmatch = 'POST /orders'\ntenant = 'guests'";
    let (served, _api) = start(&forward(&endpoint, guests)).await;
    expect(&served, &[("x-door: 1", EXECUTED), ("cookie: sid=1", REUSED)]).await;
    assert_eq!(post(&served, "cookie: sid=1", "other").await.status(), 422);
}

#[tokio::test]
async fn users_beside_guests_share_no_response_even_before_the_feature_version() {
    let endpoint = Stub::scripted(["alice", "bob", "alice"].map(approve)).await;
    let policy = forward(&endpoint, "timeout = '30s'")
        .replace("tenant_header = 'X-Org'", "tenant = 'app'")
        + "[[operation]]\nmatch = 'POST /orders'\ntenant = 'app'\nisolate = 'tenant'";
    let (served, _api) = start(&policy).await;
    served.backend.set_feature_version(FIRST_TABLE);
    let steps =
        [("cookie: sid=a", EXECUTED), ("cookie: sid=b", REUSED), ("cookie: sid=c", REPLAYED)];
    expect(&served, &steps).await;
}
