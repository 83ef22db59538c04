use axum::response::IntoResponse;
use bytes::Bytes;
use http::HeaderValue;
use http_body_util::BodyExt;

use super::*;
use crate::problem::{Code, PROBLEM, Problem};

const FRAMED: [&str; 4] = [
    "application/grpc",
    "application/grpc-web+proto",
    "Application/gRPC-Web-Text; charset=utf-8",
    "application/connect+json",
];

fn content(media_type: &'static str) -> HeaderMap {
    HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(media_type))])
}

#[test]
fn other_media_types_are_not_rpcs() {
    for media_type in ["", "application/json", "application/grpcx", "text/plain; application/grpc"]
    {
        assert_eq!(RpcProtocol::of_request(&content(media_type)), None, "{media_type}");
    }
}

#[test]
fn final_frame_is_found_at_any_chunk_boundary() {
    for protocol in FRAMED.map(|it| RpcProtocol::of_body(&content(it)).unwrap()) {
        let flags = if protocol == RpcProtocol::ConnectStream { 2 } else { 0x80 };
        // A payload can look like a final frame.
        let messages: [(u8, &[u8]); 3] =
            [(0, b""), (1, &[flags, 0, 0, 0, 1, 7]), (0, &[0x82; 300])];
        let frames = |it: RpcProtocol| messages.map(|(flags, data)| it.frame(flags, data)).concat();
        let body = [&frames(protocol), &protocol.frame(flags, b"end")[..]].concat();
        for size in 1..=body.len() {
            let (mut splitter, mut passed) = (Splitter::new(protocol), Vec::new());
            for chunk in body.chunks(size) {
                assert_eq!(splitter.final_frame(), None);
                passed.extend(splitter.push(Bytes::copy_from_slice(chunk)).unwrap());
            }
            assert_eq!(passed, frames(RpcProtocol::Grpc), "{protocol:?} {size}");
            assert_eq!(splitter.final_frame(), Some((flags, &b"end"[..])));
        }
    }
}

#[test]
fn truncated_or_extended_body_has_no_status() {
    let (protocol, headers) = (RpcProtocol::GrpcWeb, HeaderMap::new());
    let body = [protocol.frame(0, b"paid"), protocol.frame(0x80, b"Grpc-Status:14")].concat();
    assert_eq!(RpcStatus::read(protocol, &headers, &body).unwrap().code, RpcCode::Unavailable);
    for broken in (0..body.len()).map(|length| &body[..length]).chain([&body.repeat(2)[..]]) {
        assert!(RpcStatus::read(protocol, &headers, broken).is_none(), "{broken:?}");
    }
}

#[tokio::test]
async fn every_problem_is_an_error_status_that_says_whether_to_retry() {
    let mut unary = content("application/proto");
    unary.insert("connect-protocol-version", HeaderValue::from(1));
    for request in FRAMED.map(content).into_iter().chain([unary]) {
        for code in Code::ALL {
            let problem = Problem::new(code, "100% é\n").into_response();
            let (head, body) = ErrorFormat::of(&request).unwrap().apply(problem).into_parts();
            let body = body.collect().await.unwrap().to_bytes();
            let protocol = RpcProtocol::of_request(&request).unwrap();
            let status = RpcStatus::read(protocol, &head.headers, &body).unwrap();
            assert_eq!(status.message, format!("{}: 100% é\n", code.name()));
            assert!(status.code != RpcCode::Ok && status.metadata.contains_key(PROBLEM));
            assert_eq!(status.metadata[PUSHBACK], if code.retryable() { "1000" } else { "-1" });
            assert!(status.code != RpcCode::Unavailable || code.retryable(), "{code:?}");
        }
    }
}
