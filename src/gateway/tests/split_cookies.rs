//! Callers whose session cookie `sid` comes in pieces.

use super::callers::{
    ALICE, EXECUTED, REPLAYED, REUSED, approve, expect, forward, passthrough, post, reply, start,
};
use super::client::Served;
use super::stub::Stub;

const GUESTS: &str = "[[operation]]\nmatch = 'POST /orders'\ntenant = 'guests'\n";

fn counted(user: &str) -> String {
    format!("cookie: sid=chunks-2; sidC1=claims; sidC2={user}")
}

fn numbered(user: &str) -> String {
    format!("cookie: sid.0=claims; sid.1={user}")
}

async fn record_name(policy: &str, headers: &str) -> protocol::RecordName {
    let (served, _api) = start(policy).await;
    expect(&served, &[(headers, EXECUTED)]).await;
    served.backend.name().unwrap()
}

/// The request may be a retry with a renewed session, so it must not be reported as not executed.
async fn assert_other_caller(served: &Served, headers: &str) {
    let got = post(served, headers, r#"{"amount":1}"#).await;
    let expected = Some("key-reused; retryable=?0; executed=unknown");
    assert_eq!(got.one("idempotency-problem"), expected, "{headers}");
}

#[tokio::test]
async fn pieces_do_not_rename_the_record_of_a_request_that_is_accepted_without_them() {
    let endpoint = Stub::always(approve("alice")).await;
    let beside_token = format!("{ALICE}\r\n{}", numbered("alice"));
    for (policy, with_pieces, without) in [
        (passthrough("stable"), counted("alice"), "cookie: sid=chunks-2"),
        (passthrough("stable"), beside_token.clone(), ALICE),
        (passthrough("rotating"), beside_token, ALICE),
        (passthrough("stable") + GUESTS, numbered("alice"), "cookie: theme=dark"),
        (forward(&endpoint, GUESTS), numbered("alice"), "cookie: theme=dark"),
    ] {
        assert_eq!(record_name(&policy, &with_pieces).await, record_name(&policy, without).await);
        for (first, second) in [(&*with_pieces, without), (without, &*with_pieces)] {
            let (served, _api) = start(&policy).await;
            expect(&served, &[(first, EXECUTED), (first, REPLAYED)]).await;
            assert_other_caller(&served, second).await;
            assert_other_caller(&served, &with_pieces.replace("=alice", "=bob")).await;
        }
    }
    assert!(endpoint.seen().is_empty());
}

#[tokio::test]
async fn forward_auth_sends_the_pieces_and_caches_by_them() {
    for cookie in [counted, numbered] {
        let endpoint = Stub::scripted([approve("alice"), approve("bob")]).await;
        let (served, _api) = start(&forward(&endpoint, "cache = '5m'\ntimeout = '30s'")).await;
        let [alice, bob] = ["alice", "bob"].map(|user| cookie(user) + "; theme=dark");
        expect(&served, &[(&alice, EXECUTED), (&bob, EXECUTED), (&alice, REPLAYED)]).await;

        let sent = endpoint.seen();
        let sent = sent.iter().map(|it| format!("cookie: {}", it.one("cookie").unwrap()));
        assert_eq!(Vec::from_iter(sent), ["alice", "bob"].map(cookie));
    }
}

#[tokio::test]
async fn forward_auth_keeps_the_name_that_a_credential_beside_the_pieces_gives() {
    let policy = |endpoint: &Stub| forward(endpoint, "cache = '5m'\ntimeout = '30s'");
    let [alice, bob] = ["alice", "bob"].map(|user| format!("{ALICE}\r\n{}", numbered(user)));

    // The token is shared, and only the session names a user.
    let endpoint = Stub::scripted(["staff", "alice", "bob", "staff"].map(approve)).await;
    let (served, _api) = start(&policy(&endpoint)).await;
    expect(&served, &[(&alice, EXECUTED), (&alice, REPLAYED)]).await;
    assert_other_caller(&served, &bob).await;
    assert_eq!(served.backend.name().unwrap(), record_name(&policy(&endpoint), ALICE).await);

    // The endpoint cannot read the session, which then proves nothing.
    let endpoint = Stub::scripted([approve("staff"), reply(431, "", "")]).await;
    let (served, _api) = start(&policy(&endpoint)).await;
    expect(&served, &[(&alice, EXECUTED), (&alice, REPLAYED), (&bob, REUSED)]).await;

    // The token names the same user as the session, so that may change.
    let endpoint = Stub::always(approve("alice")).await;
    let (served, _api) = start(&policy(&endpoint)).await;
    expect(&served, &[(ALICE, EXECUTED), (&alice, REPLAYED), (&bob, REPLAYED)]).await;
}

#[tokio::test]
async fn forward_auth_turns_to_the_pieces_after_a_refusal_but_not_after_a_failure() {
    let request = format!("{ALICE}\r\n{}", counted("alice"));
    for (status, expected) in [(401, EXECUTED), (302, EXECUTED), (500, (503, false))] {
        let endpoint = Stub::scripted([reply(status, "", ""), approve("alice")]).await;
        let (served, _api) = start(&forward(&endpoint, "cache = '5m'\ntimeout = '30s'")).await;
        expect(&served, &[(&request, expected)]).await;
    }
}

#[tokio::test]
async fn only_a_lasting_answer_to_the_pieces_lets_a_request_run() {
    let request = format!("{ALICE}\r\n{}", counted("alice"));
    let lasting = [200, 302, 400, 401, 403, 404, 413, 431].map(|status| (status, EXECUTED));
    let passing = [(408, (503, false)), (429, (429, false)), (503, (503, false))];
    for (status, expected) in lasting.into_iter().chain(passing) {
        let endpoint = Stub::scripted([approve("alice"), reply(status, "", "")]).await;
        let (served, _api) = start(&forward(&endpoint, "timeout = '30s'")).await;
        expect(&served, &[(&request, expected)]).await;
    }
}
