//! Tests replay modes that fetch the latest resource state.

use protocol::record::{Record, State};

use super::client::{Got, Served, keyed};
use super::stub::{Step, Stub};
use crate::store::tests::Kind;

fn mode(replay: &str) -> String {
    format!("[[operation]]\nmatch = \"POST /orders\"\nname = \"orders\"\nreplay = \"{replay}\"\n")
}

fn script(status: &str, headers: &str, body: &str) -> Vec<Step> {
    let length = body.len();
    let text = format!("HTTP/1.1 {status}\r\n{headers}content-length: {length}\r\n\r\n{body}");
    vec![Step::Write(text.into())]
}

fn created(location: &str) -> Vec<Step> {
    script("201 Created", &format!("location: {location}\r\n"), "pending")
}

async fn retry(served: &Served) -> Got {
    let more = "content-type: text/plain\r\nif-match: x\r\nx-customer: c";
    served.send_request(&format!("{}\r\n{more}", keyed("POST /orders", "k")), "").await
}

/// The number of revisions in the sole record, including the original response.
fn revisions(served: &Served) -> usize {
    match served.backend.record() {
        Some(Record::Live(generation)) => match generation.state {
            State::Done { revisions, .. } => revisions.len(),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn newest_state_is_fetched_from_the_resource_location() {
    let paid = script("200 OK", "x-secret: 1\r\netag: \"2\"\r\n", "paid");
    let stub = Stub::scripted([
        created("/orders/1?full=1"),
        script("200 OK", "", "pending"),
        paid.clone(),
        paid,
        script("404 Not Found", "", "gone"),
        vec![Step::Reset],
    ])
    .await;
    let served = Served::new(&stub, &mode("latest")).await;
    assert_eq!(retry(&served).await.body, b"pending");
    let same = retry(&served).await;
    assert_eq!((same.status(), &same.body[..], same.is_replay()), (201, &b"pending"[..], true));
    assert_eq!(revisions(&served), 1, "what has not changed is no revision");
    for refresh in 0..2 {
        let newest = retry(&served).await;
        assert_eq!((newest.status(), &newest.body[..]), (200, &b"paid"[..]), "{refresh}");
        assert!(newest.is_replay() && newest.one("idempotency-expires").is_some());
        assert_eq!(newest.one("content-location"), Some("/orders/1?full=1"));
        assert_eq!((newest.one("etag"), newest.one("x-secret")), (Some("\"2\""), None));
        assert_eq!(revisions(&served), 2);
    }
    let refresh = &stub.seen()[1];
    assert!(refresh.head.starts_with("GET /orders/1?full=1 HTTP/1.1\r\n"), "{}", refresh.head);
    assert_eq!(refresh.one("authorization"), Some("Bearer acme-key"));
    assert_eq!((refresh.one("host"), refresh.one("x-customer")), (Some("shop"), Some("c")));
    for name in ["idempotency-key", "idempotency-fence", "content-type", "if-match"] {
        assert_eq!(refresh.one(name), None, "{name}");
    }
}

/// A fetched state is not replayed to an unauthorized client, or after the resource is deleted.
#[tokio::test]
async fn caller_without_access_to_the_resource_gets_the_first_outcome() {
    let looks = [
        script("200 OK", "", "paid by DE1"),
        script("403 Forbidden", "", "not yours"),
        script("404 Not Found", "", "gone"),
        vec![Step::Reset],
        script("200 OK", "", "paid by DE1"),
    ];
    let stub = Stub::scripted([created("/orders/1")].into_iter().chain(looks)).await;
    let served = Served::new(&stub, &mode("latest")).await;
    retry(&served).await;
    for body in ["paid by DE1", "pending", "pending", "pending", "paid by DE1"] {
        assert_eq!(retry(&served).await.body, body.as_bytes());
    }
    assert_eq!(revisions(&served), 2);
}

#[tokio::test]
async fn a_resource_that_changes_more_often_than_a_record_remembers_is_shown_as_it_is() {
    let states: Vec<_> = (0..20).map(|nth| format!("state {nth}")).collect();
    let looks = states.iter().map(|state| script("200 OK", "", state));
    let stub = Stub::scripted([created("/orders/1")].into_iter().chain(looks)).await;
    let served = Served::new(&stub, &mode("latest")).await;
    retry(&served).await;
    for state in states {
        assert_eq!(retry(&served).await.body, state.as_bytes());
    }
}

#[tokio::test]
async fn failed_refresh_replays_the_first_outcome() {
    let large = "a".repeat((64 << 10) + 1);
    for refresh in [
        script("401 Unauthorized", "", "who?"),
        script("404 Not Found", "", "gone"),
        script("500 Internal Server Error", "", "no"),
        script("200 OK", "", &large),
        vec![Step::Reset],
    ] {
        let stub = Stub::scripted([created("/orders/1"), refresh]).await;
        let served = Served::new(&stub, &mode("latest")).await;
        retry(&served).await;
        let again = retry(&served).await;
        assert_eq!((again.status(), &again.body[..]), (201, &b"pending"[..]));
        assert!(again.is_replay());
        assert_eq!((stub.seen().len(), revisions(&served)), (2, 1));
    }
}

#[tokio::test]
async fn resource_on_another_origin_is_never_fetched() {
    for (location, own) in [
        ("http://shop/orders/1", true),
        ("https://SHOP:443/orders/1", true),
        ("http://evil.example/orders/1", false),
        ("//evil.example/orders/1", false),
        ("http://shop:81/orders/1", false),
        ("http://shop@evil.example/orders/1", false),
        ("ftp://shop/orders/1", false),
        ("orders/1", true),
        ("../orders/1", true),
        ("?id=1", true),
        ("orders/a b", false),
    ] {
        let stub = Stub::scripted([created(location), script("200 OK", "", "paid")]).await;
        let served = Served::new(&stub, &mode("latest")).await;
        retry(&served).await;
        let newest = retry(&served).await;
        let body: &[u8] = if own { b"paid" } else { b"pending" };
        assert_eq!(
            (stub.seen().len(), &newest.body[..]),
            (1 + usize::from(own), body),
            "{location}"
        );
    }
}

#[tokio::test]
async fn revised_outcome_is_used_without_a_refresh() {
    let stub = Stub::scripted([created("/orders/1"), script("200 OK", "", "seen")]).await;
    let served = Served::new(&stub, &mode("latest")).await;
    retry(&served).await;
    served.revise("told");
    assert_eq!(retry(&served).await.body, b"told");
    assert_eq!(stub.seen().len(), 1);
}

#[tokio::test]
async fn retry_reports_that_the_resource_changed() {
    let stub = Stub::scripted([created("/orders/1"), script("200 OK", "", "paid")]).await;
    let served = Served::new(&stub, &mode("snapshot+freshness")).await;
    assert_eq!(retry(&served).await.one("idempotency-stale"), None);
    let stale = retry(&served).await;
    assert_eq!((stale.status(), &stale.body[..]), (201, &b"pending"[..]));
    assert_eq!(stale.one("idempotency-stale"), Some("true"));
    assert_eq!(served.backend.submitted(Kind::Revise), 1);
}

#[tokio::test]
async fn plain_replay_does_not_refresh() {
    for replay in ["snapshot", "redirect"] {
        let stub = Stub::scripted([created("/orders/1"), script("200 OK", "", "paid")]).await;
        let served = Served::new(&stub, &mode(replay)).await;
        retry(&served).await;
        retry(&served).await;
        assert_eq!(stub.seen().len(), 1, "{replay}");
    }
}
