//! Tests gRPC calls and HTTP/2 upstreams against scripted servers.

use axum::body::Body;
use bytes::Bytes;
use h2::Reason;
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::http2::handshake;
use hyper_util::rt::{TokioExecutor, TokioIo};
use protocol::command::{Command, Grant};
use protocol::record::Record;
use protocol::response::{StoredBody, StoredHeader, StoredResponse};
use tokio::net::TcpStream;

use super::client::{Served, keyed};
use super::http2_stub::{Act, Http2Stub};
use super::stub::{Step, Stub};
use crate::store::tests::Kind;

const HEAD: Act = Act::Head(":status: 200\ncontent-type: application/grpc+proto");
const PAID: &[u8] = b"\0\0\0\0\x04paid";
const OK: &[Act] =
    &[HEAD, Act::Data(PAID), Act::End("grpc-status: 0\nreceipt: 1\nx-request-id: a")];
const STREAM: &str = "[defaults]\nstream = true\n";

/// A complete response, with its headers and trailers together.
struct Call {
    metadata: HeaderMap,
    messages: Bytes,
}

impl Call {
    fn get(&self, name: &str) -> &str {
        self.metadata.get(name).map_or("", |value| value.to_str().unwrap())
    }

    /// The status, and the code of oncegate's problem if there is one.
    fn status(&self) -> (&str, &str) {
        (self.get("grpc-status"), self.get("idempotency-problem").split(';').next().unwrap())
    }
}

async fn start(served: &Served, content_type: &str) -> Response<Incoming> {
    let stream = TokioIo::new(TcpStream::connect(served.address).await.unwrap());
    let (mut sender, connection) = handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let request = Request::post("http://shop/shop.Payments/Charge")
        .header("authorization", "Bearer acme-key")
        .header("idempotency-key", "k")
        .header("content-type", content_type)
        .header("grpc-timeout", "1n")
        .header("grpc-accept-encoding", "gzip");
    sender.send_request(request.body(Body::from(&[0; 5][..])).unwrap()).await.unwrap()
}

async fn finish(response: Response<Incoming>) -> Call {
    assert_eq!(response.status(), 200);
    let (head, body) = response.into_parts();
    let (mut metadata, body) = (head.headers, body.collect().await.unwrap());
    metadata.extend(body.trailers().cloned().unwrap_or_default());
    Call { metadata, messages: body.to_bytes() }
}

async fn call(served: &Served) -> Call {
    finish(start(served, "application/grpc+proto").await).await
}

#[tokio::test]
async fn call_is_replayed_with_its_trailers_and_stored_as_grpc_web() {
    let stub = Http2Stub::scripted(&[OK]).await;
    let served = Served::before(stub.address, "").await;
    for (replayed, request_id) in [("", "a"), ("true", "")] {
        let got = call(&served).await;
        assert_eq!((got.status(), &got.messages[..]), (("0", ""), PAID));
        assert_eq!((got.get("content-type"), got.get("receipt")), ("application/grpc+proto", "1"));
        assert_eq!(
            [got.get("idempotent-replayed"), got.get("x-request-id")],
            [replayed, request_id]
        );
    }
    let Some(Record::Live(generation)) = served.backend.record() else { panic!("no record") };
    let stored = protocol::command::Replay::stored_in(&generation).unwrap().response;
    assert_eq!(stored.headers[0].value, b"application/grpc-web+proto");
    let trailers = b"\x80\0\0\0\x2dgrpc-status: 0\r\nreceipt: 1\r\nx-request-id: a\r\n";
    assert_eq!(stored.body, StoredBody::Whole([PAID, trailers].concat().into()));
    assert_eq!(stub.requests(), 1);
}

#[tokio::test]
async fn unprocessed_request_is_sent_once_more_and_then_releases_the_key() {
    for refusal in
        [Act::GoAwayBefore(Reason::NO_ERROR), Act::GoAwayBefore(Reason::ENHANCE_YOUR_CALM)]
    {
        let stub = Http2Stub::scripted(&[&[refusal], &[refusal], &[refusal], OK]).await;
        let served =
            Served::before(stub.address, "[defaults]\nmoney = true\nrequired = true").await;
        let refused = call(&served).await;
        assert_eq!(refused.status(), ("14", "upstream-unreachable"), "{refusal:?}");
        assert_eq!((refused.get("grpc-retry-pushback-ms"), stub.requests()), ("1000", 2));
        assert_eq!((call(&served).await.status(), stub.requests()), (("0", ""), 4));
    }
}

#[tokio::test]
async fn failure_after_sending_leaves_the_outcome_unknown() {
    let scripts: [&[Act]; 12] = [
        &[Act::Close],
        &[Act::Reset(Reason::REFUSED_STREAM)],
        &[Act::Reset(Reason::CANCEL)],
        &[Act::Reset(Reason::NO_ERROR)],
        &[Act::Reset(Reason::INTERNAL_ERROR)],
        &[Act::GoAwayAfter(Reason::NO_ERROR), Act::Close],
        &[Act::GoAwayAfter(Reason::REFUSED_STREAM), Act::Close],
        &[Act::GoAwayAfter(Reason::INTERNAL_ERROR), Act::Reset(Reason::CANCEL)],
        &[HEAD, Act::Reset(Reason::REFUSED_STREAM)],
        &[HEAD, Act::Data(PAID), Act::Reset(Reason::NO_ERROR)],
        &[HEAD, Act::Data(PAID), Act::End("receipt: 1")],
        &[HEAD, Act::Data(PAID), Act::End("grpc-status: 14")],
    ];
    for (script, operations) in scripts.iter().flat_map(|it| [(it, ""), (it, STREAM)]) {
        let stub = Http2Stub::scripted(&[script, OK]).await;
        let served = Served::before(stub.address, operations).await;
        let case = format!("{script:?} {operations}");
        assert_eq!(call(&served).await.status(), ("14", "outcome-unknown"), "{case}");
        let retry = call(&served).await;
        assert_eq!(retry.status(), ("2", "outcome-indeterminate"), "{case}");
        assert_eq!((retry.get("grpc-retry-pushback-ms"), stub.requests()), ("-1", 1), "{case}");
    }
}

#[tokio::test]
async fn streamed_status_is_withheld_unless_the_outcome_is_durable() {
    let web: &[Act] = &[
        Act::Head(":status: 200\ncontent-type: application/grpc-web"),
        Act::Data(b"\0\0\0\0\x04paid\x80\0\0\0\x0dgrpc-status:0"),
        Act::End(""),
    ];
    let stub = Http2Stub::scripted(&[OK, web]).await;
    for content_type in ["application/grpc", "application/grpc-web"] {
        let operations = format!("{STREAM}answer_within = '2s'");
        let served = Served::before(stub.address, &operations).await;
        served.backend.hold(Kind::Complete);
        let got = finish(start(&served, content_type).await).await;
        let text = format!("{:?} {:?}", got.metadata, got.messages).replace('"', "");
        assert!(got.messages.starts_with(PAID), "{text}");
        assert!(text.contains("grpc-status: 14") && !text.contains("grpc-status:0"), "{text}");
    }
}

#[tokio::test]
async fn shadow_mode_classifies_by_the_status() {
    for (trailers, expected) in
        [("grpc-status: 16", Kind::Release), ("grpc-status: 5", Kind::Complete)]
    {
        let stub = Http2Stub::scripted(&[&[HEAD, Act::End(trailers)]]).await;
        let served = Served::before(stub.address, "[defaults]\nmode = 'shadow'").await;
        assert!(trailers.ends_with(call(&served).await.get("grpc-status")));
        served.backend.until(expected, 1).await;
    }
}

#[tokio::test]
async fn grpc_falls_back_to_http1_for_a_bridge() {
    let head = "HTTP/1.1 200 OK\r\ncontent-type: application/grpc\r\n";
    for (rejection, rest) in [
        (
            Step::Write(b"HTTP/1.0 400 No\r\n\r\n".into()),
            "grpc-status: 0\r\ncontent-length: 9\r\n\r\n\0\0\0\0\x04paid",
        ),
        (
            Step::Write(b"HTTP/1.1 505 No\r\n\r\n".into()),
            "transfer-encoding: chunked\r\n\r\n9\r\n\0\0\0\0\x04paid\r\n\
             0\r\ngrpc-status: 0\r\n\r\n",
        ),
    ] {
        let response = Step::Write(format!("{head}{rest}").into());
        let stub = Stub::scripted([vec![rejection, Step::Close], vec![response]]).await;
        let served = Served::before(stub.address, "").await;
        for _ in 0..2 {
            let response = start(&served, "application/grpc").await;
            assert!(!response.headers().contains_key("grpc-status"));
            let got = finish(response).await;
            assert_eq!((got.status(), &got.messages[..]), (("0", ""), PAID));
        }
        let [_preface, seen] = &stub.seen()[..] else { panic!("{:?}", stub.seen()) };
        let sent = ["te", "grpc-timeout", "grpc-accept-encoding"].map(|name| seen.one(name));
        assert_eq!(sent, ["trailers", "60000m", "identity"].map(Some));
    }
}

#[tokio::test]
async fn plain_request_reaches_a_server_that_speaks_only_http2() {
    let created = [Act::Head(":status: 201"), Act::Data(b"{}"), Act::End("sum: 1")];
    let stub = Http2Stub::scripted(&[&created]).await;
    let served = Served::before(stub.address, "").await;
    for is_replay in [false, true] {
        let got = served.keyed("POST /orders", "k", "{}").await;
        assert_eq!((got.status(), got.is_replay(), &got.body[..]), (201, is_replay, &b"{}"[..]));
    }
    assert_eq!(served.send_request("OPTIONS * HTTP/1.1", "").await.status(), 201);
    assert_eq!(stub.requests(), 2);
}

#[tokio::test]
async fn grpc_web_text_is_classified_and_replayed_unchanged() {
    let response = |body: &str| {
        let head = "HTTP/1.1 200 OK\r\ncontent-type: application/grpc-web-text\r\ncontent-length";
        vec![Step::Write(format!("{head}: {}\r\n\r\n{body}", body.len()).into())]
    };
    let (unavailable, ok) = ("gAAAAA5ncnBjLXN0YXR1czoxNA==", "AAAAAAA=gAAAAA1ncnBjLXN0YXR1czow");
    let stub = Stub::scripted([response(unavailable), response(ok)]).await;
    let served = Served::new(&stub, "").await;
    let head = keyed("POST /a.B/C", "k") + "\r\ncontent-type: application/grpc-web-text";
    for (body, is_replay) in [(unavailable, false), (ok, false), (ok, true)] {
        let got = served.send_request(&head, "AAAAAAA=").await;
        assert_eq!((&got.body[..], got.is_replay()), (body.as_bytes(), is_replay));
    }
}

/// Earlier releases stored no trailers, and the reconciler stores the result of its lookup.
#[tokio::test]
async fn outcome_without_a_status_is_never_replayed_as_success() {
    for (content_type, body, status) in [
        ("application/grpc", PAID, "2"),
        ("application/grpc", b"", "2"),
        ("text/plain", b"ok", "6"),
    ] {
        let stub = Http2Stub::scripted(&[&[]]).await;
        let served = Served::before(stub.address, "[defaults]\nanswer_within = '1s'").await;
        assert_eq!(call(&served).await.status(), ("14", "outcome-pending"));
        let Some(Record::Live(generation)) = served.backend.record() else { panic!("no record") };
        let headers =
            vec![StoredHeader { name: "content-type".into(), value: content_type.into() }];
        served.backend.decide(Command::Complete {
            name: served.backend.name().unwrap(),
            grant: Grant { fence: generation.fence, token: generation.token },
            response: StoredResponse { status: 200, headers, body: StoredBody::Whole(body.into()) },
        });
        assert_eq!(call(&served).await.status(), (status, "response-not-replayable"));
    }
}

#[tokio::test]
async fn transient_status_releases_the_key_only_if_the_connection_stays_open() {
    let bare = Act::End(":status: 200\ncontent-type: application/grpc\ngrpc-status: 14");
    let go_away = Act::GoAwayAfter(Reason::NO_ERROR);
    let scripts: [(&[Act], usize); 10] = [
        (&[go_away, bare], 1),
        (&[bare, go_away], 1),
        (&[bare, Act::Close], 1),
        (&[HEAD, go_away, Act::End("grpc-status: 8")], 1),
        (&[bare], 2),
        (&[HEAD, Act::End("grpc-status: 8")], 2),
        (&[HEAD, go_away, Act::End("grpc-status: 16")], 2),
        (&[HEAD, Act::Pause, Act::End("grpc-status: 14\ngrpc-retry-pushback-ms: 5")], 1),
        (&[HEAD, go_away, Act::End("grpc-status: 14\ngrpc-retry-pushback-ms: 5")], 2),
        (&[HEAD, go_away, Act::End("grpc-status: 14\nidempotency-outcome: retryable")], 2),
    ];
    for (script, requests) in scripts {
        let stub = Http2Stub::scripted(&[script, OK]).await;
        let served = Served::before(stub.address, "").await;
        call(&served).await;
        let expected = if requests == 1 { ("2", "outcome-indeterminate") } else { ("0", "") };
        let retry = call(&served).await;
        assert_eq!((retry.status(), stub.requests()), (expected, requests), "{script:?}");
    }
}

#[tokio::test]
async fn error_page_is_classified_by_the_protocol_of_the_request() {
    let unknown = [("14", "outcome-unknown"), ("2", "outcome-indeterminate")];
    let unsent = ":status: 204\ngrpc-status: 14\nproxy-status: a; error=connection_refused";
    for (page, expected) in [
        (":status: 204\ngrpc-status: 14", unknown),
        (":status: 204\ngrpc-status: 4", unknown),
        (":status: 502\ncontent-type: application/grpc\ngrpc-status: 14", unknown),
        (":status: 200\ncontent-type: text/html", unknown),
        (":status: 500", unknown),
        (":status: 503", unknown),
        (unsent, [("14", ""), ("0", "")]),
        (":status: 204\ngrpc-status: 16", [("16", ""), ("0", "")]),
        (":status: 204\ngrpc-status: 12", [("12", ""), ("12", "")]),
    ] {
        let stub = Http2Stub::scripted(&[&[Act::End(page)], OK]).await;
        let served = Served::before(stub.address, "").await;
        for status in expected {
            assert_eq!(call(&served).await.status(), status, "{page}");
        }
    }
}

#[tokio::test]
async fn failed_handshake_does_not_select_http1() {
    let go_away = Step::Write(b"\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\0".into());
    for script in [vec![Step::Close], vec![go_away, Step::Close]] {
        let stub = Stub::always(script).await;
        let served = Served::before(stub.address, "").await;
        for _ in 0..2 {
            assert_eq!(call(&served).await.status(), ("14", "upstream-unreachable"));
        }
        assert!(stub.seen().iter().all(|seen| seen.head.starts_with("PRI ")));
    }
}
