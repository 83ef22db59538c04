//! An upstream and a client for every protocol, with bodies that may stay open.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper::{client, server};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{TcpListener, TcpStream};

use crate::support::http::HttpResponse;

pub(super) const JSON: &str = "application/json";
pub(super) const GRPC: &str = "application/grpc";
pub(super) const GRPC_WEB: &str = "application/grpc-web";
pub(super) const CONNECT: &str = "application/connect+json";

/// A message of gRPC, gRPC-Web or Connect.
pub(super) fn frame(flags: u8, text: &str) -> Vec<u8> {
    [&[flags][..], &(text.len() as u32).to_be_bytes(), text.as_bytes()].concat()
}

/// Starts an upstream that responds with `{"n":N}` in the request's protocol. Returns its address
/// and its count of executions.
pub(super) async fn start_upstream() -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let started = (listener.local_addr().unwrap(), Arc::new(AtomicUsize::new(0)));
    let executions = started.1.clone();
    tokio::spawn(async move {
        loop {
            tokio::spawn(serve(listener.accept().await.unwrap().0, executions.clone()));
        }
    });
    started
}

async fn serve(stream: TcpStream, executions: Arc<AtomicUsize>) -> hyper::Result<()> {
    let (service, mut start) = (service_fn(|it| respond(it, executions.clone())), [0; 3]);
    stream.set_nodelay(true).unwrap();
    let is_http2 = stream.peek(&mut start).await.is_ok() && start == *b"PRI";
    let io = TokioIo::new(stream);
    if is_http2 {
        server::conn::http2::Builder::new(TokioExecutor::new()).serve_connection(io, service).await
    } else {
        server::conn::http1::Builder::new().serve_connection(io, service).await
    }
}

async fn respond(
    request: Request<Incoming>,
    executions: Arc<AtomicUsize>,
) -> std::io::Result<Response<Body>> {
    let (head, body) = request.into_parts();
    let (query, received) = (head.uri.query().unwrap_or_default(), tokio::spawn(body.collect()));
    if query != "open" {
        received.await?.map_err(std::io::Error::other)?;
    }
    let Some(media_type) = head.headers.get("content-type") else { return Ok(Response::default()) };
    let result = format!("{{\"n\":{}}}", executions.fetch_add(1, Ordering::Relaxed));
    if query.ends_with("drop=after") {
        return Err(std::io::Error::other("dropped after the execution"));
    }
    let data = |flags, text| Frame::data(Bytes::from(frame(flags, text)));
    let end = match media_type.to_str().unwrap() {
        GRPC => Frame::trailers(HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())])),
        GRPC_WEB => data(0x80, "grpc-status:0\r\n"),
        CONNECT => data(2, "{}"),
        _ => {
            let response = Response::builder().status(201).header("content-type", JSON);
            return Ok(response.body(result.into()).unwrap());
        }
    };
    let body = StreamBody::new(stream::iter([data(0, &result), end].map(Ok::<_, Infallible>)));
    Ok(Response::builder().header("content-type", media_type).body(Body::new(body)).unwrap())
}

/// Posts a body of undeclared length over HTTP/2. If the query is `open`, the body never ends.
pub(super) async fn stream(
    gateway: SocketAddr,
    target: &str,
    headers: &[(&str, &str)],
    body: Vec<u8>,
) -> hyper::Result<HttpResponse> {
    let socket = TcpStream::connect(gateway).await.unwrap();
    socket.set_nodelay(true).unwrap();
    let (mut sender, connection) =
        client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(socket)).await?;
    let connection = tokio::spawn(connection);
    let request = Request::post(format!("http://{gateway}{target}"));
    let request = headers.iter().fold(request, |it, (name, value)| it.header(*name, *value));
    let rest = stream::pending().take(usize::from(target.ends_with("?open")));
    let body = Body::from_stream(stream::iter([Ok::<_, Infallible>(body)]).chain(rest));
    let (head, body) = sender.send_request(request.body(body).unwrap()).await?.into_parts();
    let body = body.collect().await?.to_bytes();
    connection.abort();
    Ok(HttpResponse { status: head.status, headers: head.headers, body })
}

/// Sends large uploads and open streams without a key, and describes those that were not served.
pub(super) async fn unserved_keyless(gateway: SocketAddr, path: &str) -> Vec<String> {
    let requests = [
        ("application/octet-stream", "", vec![0; 2 << 20]),
        (JSON, "", format!("[{}]", " ".repeat(2 << 20)).into_bytes()),
        ("application/x-ndjson", "?open", b"{\"line\":1}\n".to_vec()),
        (GRPC, "?open", frame(0, "first")),
        (CONNECT, "?open", frame(0, "{}")),
    ];
    let results = requests.map(|(media_type, query, body)| async move {
        let (target, headers) = (format!("{path}{query}"), [("content-type", media_type)]);
        let response = stream(gateway, &target, &headers, body);
        match tokio::time::timeout(Duration::from_secs(20), response).await {
            Ok(Ok(response)) if response.text().contains("{\"n\":") => None,
            other => Some(format!("{media_type} without a key: {other:?}")),
        }
    });
    futures_util::future::join_all(results).await.into_iter().flatten().collect()
}
