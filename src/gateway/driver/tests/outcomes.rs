//! Tests what is returned and stored for each kind of upstream response.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use sha2::{Digest, Sha256};

use super::*;

#[tokio::test]
async fn first_response_is_durable_before_the_client_sees_it() {
    let stub = Stub::responding(CREATED).await;
    let bench = Bench::new(stub.address);
    bench.backend.hold(Kind::Complete);
    let mut client = bench.start("{}");
    bench.backend.until(Kind::Complete, 1).await;
    assert!(client.try_recv().is_err(), "not a byte before the outcome is durable");
    bench.backend.let_go();
    assert_eq!(receive(client).await.status, 201);
    assert!(bench.backend.record().as_ref().is_some_and(is_done));
}

#[tokio::test]
async fn first_client_gets_all_headers_and_a_retry_the_stored_ones() {
    let stub = Stub::responding(CREATED).await;
    let bench = Bench::new(stub.address);
    let first = bench.send_request("{}").await;
    assert_eq!((first.status.as_u16(), first.is_replay()), (201, false));
    assert_eq!(first.header("set-cookie"), Some("a=1"));
    assert_eq!(first.header("date"), Some("now"));
    assert_eq!(first.header("location"), Some("/orders/1"));
    assert_eq!(first.header("idempotency-expires"), Some("86400"));

    for _ in 0..3 {
        let again = bench.send_request("{}").await;
        assert_eq!((again.status.as_u16(), again.is_replay()), (201, true));
        assert_eq!(again.body, first.body);
        assert_eq!(again.header("location"), Some("/orders/1"));
        assert_eq!(again.header("content-type"), Some("application/json"));
        assert_eq!((again.header("set-cookie"), again.header("date")), (None, None));
        let left: u64 = again.header("idempotency-expires").unwrap().parse().unwrap();
        assert!((86_390..=86_400).contains(&left), "{left}");
    }
    assert_eq!(stub.seen().len(), 1);
}

#[tokio::test]
async fn upstream_receives_key_fence_and_attempt() {
    let stub = Stub::responding(CREATED).await;
    let bench = Bench::new(stub.address);
    bench.send_request("{\"amount\":1}").await;
    let seen = &stub.seen()[0];
    assert!(seen.head.starts_with("POST /orders?a=1 HTTP/1.1\r\n"), "{}", seen.head);
    assert_eq!(seen.one("idempotency-key"), Some("k"));
    assert_eq!(seen.one("idempotency-fence"), Some("1"));
    assert_eq!(seen.one("idempotency-attempt"), Some("1"));
    assert_eq!(seen.one("accept-encoding"), Some("identity"));
    assert_eq!(seen.one("host"), Some("shop"));
    assert_eq!(seen.one("content-length"), Some("12"));
    assert_eq!(seen.body, b"{\"amount\":1}");
}

/// The loser of a race fails immediately, and a mismatch takes precedence over "in progress".
#[tokio::test]
async fn one_request_runs_and_the_others_are_rejected_at_once() {
    let (stub, go) = waiting_stub().await;
    let bench = Bench::new(stub.address);
    let first = bench.start("x");
    stub.requests(1).await;
    let twin = bench.send_request("x").await;
    assert_eq!((twin.status.as_u16(), twin.code().as_str()), (409, "key-in-progress"));
    let wait: u64 = twin.header("retry-after").unwrap().parse().unwrap();
    assert!((1..=2).contains(&wait), "{wait}");
    let other = bench.send_request("y").await;
    assert_eq!((other.status.as_u16(), other.code().as_str()), (422, "key-reused"));
    go.notify_one();
    assert_eq!(receive(first).await.status, 201);
    assert_eq!(bench.send_request("y").await.status, 422);
    assert!(bench.send_request("x").await.is_replay());
    assert_eq!(stub.seen().len(), 1);
}

#[tokio::test]
async fn statuses_and_kept_headers_replay_as_they_were() {
    for (head, status, kept) in [
        ("201 Created\r\nlocation: /o/1\r\netag: \"1\"", 201, &["location", "etag"][..]),
        ("202 Accepted\r\nlocation: /jobs/1", 202, &["location"]),
        ("303 See Other\r\nlocation: /o/1", 303, &["location"]),
        ("422 Unprocessable Content\r\ncontent-type: text/plain", 422, &["content-type"]),
        ("404 Not Found\r\ncontent-language: de", 404, &["content-language"]),
    ] {
        let text = format!("HTTP/1.1 {head}\r\ncontent-length: 2\r\n\r\nno");
        let stub = Stub::responding(&text).await;
        let bench = Bench::new(stub.address);
        let first = bench.send_request("x").await;
        assert_eq!(first.status, status);
        for try_no in 2..=10 {
            let again = bench.send_request("x").await;
            assert_eq!((again.status, &again.body), (first.status, &first.body), "try {try_no}");
            assert!(again.is_replay());
            for name in kept {
                assert_eq!(again.header(name), first.header(name), "{head}");
            }
        }
        assert_eq!(stub.seen().len(), 1);
    }
}

#[tokio::test]
async fn repeated_header_lines_stay_apart_and_in_order() {
    let stub = Stub::responding(
        "HTTP/1.1 200 OK\r\nlink: <a>; rel=\"x, y\"\r\nx: 1\r\nlink: <b>\r\nlink: <c>\r\n\
         content-length: 0\r\n\r\n",
    )
    .await;
    let bench = Bench::new(stub.address);
    for _ in 0..2 {
        let seen = bench.send_request("x").await;
        let links: Vec<_> = seen.headers.get_all("link").iter().collect();
        assert_eq!(links, ["<a>; rel=\"x, y\"", "<b>", "<c>"]);
    }
}

#[tokio::test]
async fn a_field_that_an_operation_lists_is_kept_unless_it_is_about_the_connection() {
    for (connection, kept) in [("", Some("7")), ("connection: x-version\r\n", None)] {
        let head = format!("HTTP/1.1 200 OK\r\nx-version: 7\r\nx-other: 1\r\n{connection}");
        let stub = Stub::responding(&(head + "content-length: 0\r\n\r\n")).await;
        let listed = vec![http::HeaderName::from_static("x-version")];
        let bench = Bench::new(stub.address).with(|operation| operation.store_headers = listed);
        assert_eq!(bench.send_request("x").await.header("x-version"), kept);
        let again = bench.send_request("x").await;
        assert!(again.is_replay());
        assert_eq!((again.header("x-version"), again.header("x-other")), (kept, None));
    }
}

#[tokio::test]
async fn bodies_are_kept_byte_for_byte() {
    let all: Vec<u8> = (0..=255).collect();
    for body in [all.clone(), all.repeat(200), Vec::new()] {
        let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", body.len());
        let bytes = [head.as_bytes(), &body].concat();
        let stub = Stub::always(vec![Step::Write(bytes)]).await;
        let bench = Bench::new(stub.address);
        assert_eq!(bench.send_request("x").await.body, body);
        let again = bench.send_request("x").await;
        assert!(again.is_replay());
        assert_eq!(again.body, body);
    }
}

#[tokio::test]
async fn responses_without_a_body_are_stored() {
    for head in [
        "204 No Content",
        "304 Not Modified\r\ncontent-length: 5",
        "205 Reset Content\r\ncontent-length: 0",
        "200 OK\r\ncontent-length: 0",
    ] {
        let stub = Stub::responding(&format!("HTTP/1.1 {head}\r\n\r\n")).await;
        let bench = Bench::new(stub.address);
        let first = bench.send_request("x").await;
        let again = bench.send_request("x").await;
        assert!(again.is_replay(), "{head}");
        assert_eq!((again.status, again.body.len()), (first.status, 0));
        assert_eq!(again.header("content-length"), None);
        assert_eq!(stub.seen().len(), 1);
    }
}

#[tokio::test]
async fn oversized_response_is_delivered_and_never_runs_again() {
    let body = "a".repeat(1 << 20);
    let text = format!(
        "HTTP/1.1 201 Created\r\nlocation: /orders/9\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let stub = Stub::responding(&text).await;
    let bench = Bench::new(stub.address);
    bench.backend.hold(Kind::Complete);
    let mut client = bench.start("x");
    bench.backend.until(Kind::Complete, 1).await;
    assert!(client.try_recv().is_err(), "the marker is durable before the first byte");
    bench.backend.let_go();
    let first = receive(client).await;
    assert_eq!(first.body, body);
    assert_eq!(first.header("location"), Some("/orders/9"));
    for _ in 0..2 {
        let again = bench.send_request("x").await;
        assert_eq!(again.code(), "response-not-replayable");
        assert_eq!(again.status, 409);
        assert_eq!(again.header("location"), Some("/orders/9"));
        assert!(again.header("idempotency-expires").is_some());
        assert!(!again.is_replay());
    }
    assert_eq!(bench.send_request("y").await.code(), "key-reused");
    assert_eq!(stub.seen().len(), 1);

    // The body has finished streaming, so its summary can be recorded.
    bench.backend.until(Kind::Complete, 2).await;
    let again = bench.send_request("x").await.problem();
    assert_eq!(again["status_of_response"], 201);
    assert_eq!(again["bytes_of_response"], 1 << 20);
    let digest = BASE64.encode(Sha256::digest(&body));
    assert_eq!(again["digest_of_response"], format!("sha-256=:{digest}:"));
}

#[tokio::test]
async fn endless_response_flows_once_its_marker_is_durable() {
    let go = Arc::new(Notify::new());
    let head = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\
        transfer-encoding: chunked\r\n\r\n3\r\none\r\n";
    let script = vec![
        Step::Write(head.into()),
        Step::Wait(go.clone()),
        Step::Write(b"3\r\ntwo\r\n0\r\n\r\n".to_vec()),
    ];
    let stub = Stub::always(script).await;
    let bench = Bench::new(stub.address);
    let mut job = bench.job("x");
    job.store_policy.buffer_wait = Duration::from_millis(50);
    let response = timeout(TIMEOUT, run(job)).await.unwrap().unwrap();
    let Reply::Respond(response) = response else { panic!("the operation does not wait") };
    let mut body = response.into_body();
    let first = timeout(TIMEOUT, body.frame()).await.unwrap().unwrap().unwrap();
    assert_eq!(first.into_data().unwrap(), "one");
    assert_eq!(bench.send_request("x").await.code(), "response-not-replayable");
    go.notify_one();
    let rest = timeout(TIMEOUT, body.collect()).await.unwrap().unwrap().to_bytes();
    assert_eq!(rest, "two");
}

/// With no client to stream to, a slow but small response is buffered and stored.
#[tokio::test]
async fn slow_response_is_kept_when_its_client_has_left() {
    let go = Arc::new(Notify::new());
    let head = "HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\none";
    let script =
        vec![Step::Write(head.into()), Step::Wait(go.clone()), Step::Write(b"two".to_vec())];
    let stub = Stub::always(script).await;
    let mut bench = Bench::new(stub.address);
    let mut job = bench.job("x");
    job.store_policy.buffer_wait = Duration::from_millis(50);
    bench.client = None;
    let client = run(job);
    stub.requests(1).await;
    bench.backend.until(Kind::Renew, 1).await;
    assert_eq!(bench.send_request("x").await.code(), "key-in-progress", "longer than it may flow");
    go.notify_one();
    assert_eq!(receive(client).await.body, "onetwo");
    let again = bench.send_request("x").await;
    assert_eq!((again.is_replay(), &again.body[..]), (true, &b"onetwo"[..]));
}

/// After a client disconnect, the head is stored even if the body times out or is truncated.
#[tokio::test]
async fn response_too_slow_to_be_kept_leaves_its_marker_without_a_client() {
    for breaks_off in [false, true] {
        let go = Arc::new(Notify::new());
        let head = "HTTP/1.1 201 Created\r\nlocation: /orders/9\r\ncontent-length: 6\r\n\r\none";
        let script = vec![Step::Write(head.into()), Step::Wait(go.clone()), Step::Close];
        let stub = Stub::always(script).await;
        let longest = Millis::new(if breaks_off { 60_000 } else { 1000 });
        let mut bench = Bench::new(stub.address).with(|it| it.max_execution = longest);
        let mut job = bench.job("x");
        job.store_policy.buffer_wait = Duration::from_millis(50);
        bench.client = None;
        let client = run(job);
        if breaks_off {
            bench.backend.until(Kind::Renew, 1).await;
            go.notify_one();
        }
        timeout(TIMEOUT, client).await.unwrap().unwrap();
        let again = bench.send_request("x").await;
        assert_eq!(again.code(), "response-not-replayable", "breaks off: {breaks_off}");
        assert_eq!(again.problem()["status_of_response"], 201);
        assert_eq!(again.header("location"), Some("/orders/9"));
        assert_eq!(stub.seen().len(), 1);
    }
}

/// An unrequested transfer coding would be stored as bytes that clients cannot decode.
#[tokio::test]
async fn a_response_in_a_foreign_transfer_coding_is_unknown() {
    for coding in ["gzip, chunked", "identity, chunked"] {
        let response = format!(
            "HTTP/1.1 201 Created\r\ntransfer-encoding: {coding}\r\n\r\n1\r\nx\r\n0\r\n\r\n"
        );
        let stub = Stub::responding(&response).await;
        let bench = Bench::new(stub.address);
        let first = bench.send_request("x").await;
        assert_eq!((first.status.as_u16(), first.code().as_str()), (502, "outcome-unknown"));
        assert_eq!(bench.send_request("x").await.code(), "outcome-indeterminate");
        assert_eq!(stub.seen().len(), 1);
    }
}

/// A client disconnect during streaming does not interrupt the upstream.
#[tokio::test]
async fn oversize_response_is_read_to_its_end_without_its_client() {
    let go = Arc::new(Notify::new());
    let half = "a".repeat(1 << 20);
    let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", 2 << 20);
    let script = vec![
        Step::Write((head + &half).into_bytes()),
        Step::Wait(go.clone()),
        Step::Write(half.into_bytes()),
    ];
    let stub = Stub::always(script).await;
    let bench = Bench::new(stub.address);
    let response = timeout(TIMEOUT, bench.start("x")).await.unwrap().unwrap();
    drop(response);
    go.notify_one();
    let drained = async {
        while bench.upstream.idle() == 0 {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, drained).await.expect("the connection is idle again");
}

#[tokio::test]
async fn an_api_that_contradicts_itself_or_calls_a_refusal_final_closes_the_key() {
    for (head, runs_again) in [
        ("503 No\r\nidempotency-outcome: unknown\r\nidempotency-outcome: Unknown", false),
        ("503 No\r\nidempotency-outcome: retryable\r\nidempotency-outcome: final", false),
        ("201 Created\r\nidempotency-outcome: unknown, final", false),
        ("503 No\r\nidempotency-outcome: retryable,final", false),
        ("503 No\r\nidempotency-outcome: retryable, perhaps", false),
        ("503 No\r\nidempotency-outcome: perhaps", true),
        ("503 No\r\nidempotency-outcome: final", false),
        ("409 No\r\nidempotency-outcome: retryable\r\nidempotency-outcome: retryable", true),
        ("409 No\r\nidempotency-outcome: retryable, Retryable,", true),
        ("429 No\r\nidempotency-outcome: final", false),
        ("401 No\r\nidempotency-outcome: final", false),
    ] {
        let refused = format!("HTTP/1.1 {head}\r\ncontent-length: 2\r\n\r\nno");
        let scripts = [refused.as_str(), CREATED].map(|it| vec![Step::Write(it.into())]);
        let stub = Stub::scripted(scripts).await;
        let bench = Bench::new(stub.address);
        bench.send_request("x").await;
        let second = bench.send_request("x").await;
        assert_eq!(second.status.as_u16(), if runs_again { 201 } else { 409 }, "{head}");
        assert_eq!(stub.seen().len(), 1 + usize::from(runs_again), "{head}");
    }
}

#[tokio::test]
async fn response_declared_not_executed_passes_and_runs_again() {
    for (head, status) in [
        ("429 Too Many Requests\r\nretry-after: 7", 429),
        ("401 Unauthorized\r\nwww-authenticate: Bearer", 401),
        ("503 Service Unavailable\r\nretry-after: 7", 503),
        ("409 Conflict\r\nidempotency-outcome: retryable", 409),
    ] {
        let refused = format!("HTTP/1.1 {head}\r\ncontent-length: 2\r\n\r\nno");
        let scripts = [refused.as_str(), CREATED].map(|it| vec![Step::Write(it.into())]);
        let stub = Stub::scripted(scripts).await;
        let bench = Bench::new(stub.address);
        let first = bench.send_request("x").await;
        assert_eq!((first.status.as_u16(), &first.body[..]), (status, &b"no"[..]));
        assert_eq!(first.header("idempotency-expires"), None);
        assert_eq!(first.header("idempotency-outcome"), None);
        let second = bench.send_request("x").await;
        assert_eq!((second.status.as_u16(), second.is_replay()), (201, false), "{head}");
        assert!(bench.send_request("x").await.is_replay());
        assert_eq!(stub.seen().len(), 2);
    }
}

/// A partial response proves nothing, and the complete one is too large to buffer.
#[tokio::test]
async fn oversized_unstored_response_leaves_the_outcome_unknown() {
    let length = (1 << 20) + 1;
    let head = format!("HTTP/1.1 429 Too Many Requests\r\ncontent-length: {length}\r\n\r\n");
    let stub = Stub::responding(&(head + &"a".repeat(length))).await;
    let bench = Bench::new(stub.address);
    assert_eq!(bench.send_request("x").await.code(), "outcome-unknown");
    assert_eq!(bench.send_request("x").await.code(), "outcome-indeterminate");
    assert_eq!(stub.seen().len(), 1);
}

#[tokio::test]
async fn status_500_is_stored_and_502_is_not() {
    let text = "HTTP/1.1 500 Internal Server Error\r\ncontent-length: 2\r\n\r\nno";
    let stub = Stub::responding(text).await;
    let bench = Bench::new(stub.address);
    assert_eq!(bench.send_request("x").await.status, 500);
    assert!(bench.send_request("x").await.is_replay());
    assert_eq!(stub.seen().len(), 1);

    let stub = Stub::responding("HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n").await;
    let bench = Bench::new(stub.address);
    let first = bench.send_request("x").await;
    assert_eq!((first.status.as_u16(), first.code().as_str()), (504, "outcome-unknown"));
    assert_eq!(bench.send_request("x").await.code(), "outcome-indeterminate");
    assert_eq!(stub.seen().len(), 1);
}

#[tokio::test]
async fn indeterminate_status_can_be_503() {
    let stub = Stub::always(vec![Step::Reset]).await;
    let bench = Bench::new(stub.address)
        .with(|operation| operation.indeterminate_status = StatusCode::SERVICE_UNAVAILABLE);
    bench.send_request("x").await;
    let again = bench.send_request("x").await;
    assert_eq!((again.status.as_u16(), again.code().as_str()), (503, "outcome-indeterminate"));
}

#[tokio::test]
async fn interim_response_is_not_final() {
    let text = format!("HTTP/1.1 103 Early Hints\r\nlink: <a>\r\n\r\n{CREATED}");
    let stub = Stub::responding(&text).await;
    let bench = Bench::new(stub.address);
    assert_eq!(bench.send_request("x").await.status, 201);
    assert_eq!(bench.send_request("x").await.header("link"), None);
}

#[tokio::test]
async fn redirect_is_stored_and_not_followed() {
    let text = "HTTP/1.1 302 Found\r\nlocation: /orders/2\r\ncontent-length: 0\r\n\r\n";
    let stub = Stub::responding(text).await;
    let bench = Bench::new(stub.address);
    assert_eq!(bench.send_request("x").await.status, 302);
    assert_eq!(stub.seen().len(), 1);
}
