//! Serves the application to the gateways and the reconciler, over HTTP/1.1 and HTTP/2.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use percent_encoding::percent_decode_str;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::application::{Application, Delivery, JOURNAL_HEADER};
use super::expiry::CRASH_HEADER;
use super::intent::ATTEMPT_HEADER;
use super::journal::pin;
use super::responses::{CONNECTION_AGE, receipt};
use super::tokens;
use super::wire::Response;
use crate::http::AbortOnDrop;

/// What stands before the path of an attempt that only a journal may serve.
const PREFIX: &str = "/.oncegate/journal/v1/required/attempt/of/";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Condition {
    #[default]
    Healthy,
    /// Every request gets a 500 before it has an effect.
    Failing,
    /// New connections wait in the accept queue.
    Draining,
    /// The server exits when the next handler ends, before its response.
    Crashing,
    /// The listener and its connections are closed.
    Exited,
}

#[derive(Clone)]
pub(super) struct Server {
    pub(super) application: Arc<Application>,
    pub(super) condition: watch::Sender<Condition>,
    pub(super) is_gunicorn: bool,
}

/// Starts listening. Dropping the result closes the listener and its connections.
pub(super) async fn listen(address: SocketAddr, server: Server) -> io::Result<AbortOnDrop> {
    let listener = TcpListener::bind(address).await?;
    Ok(AbortOnDrop(tokio::spawn(async move {
        let (mut connections, mut condition) = (JoinSet::new(), server.condition.subscribe());
        while *condition.borrow() != Condition::Exited {
            let accepts = *condition.borrow() != Condition::Draining;
            tokio::select! {
                accepted = listener.accept(), if accepts => {
                    let Ok((stream, _)) = accepted else { continue };
                    connections.spawn(serve(stream, server.clone()));
                }
                _ = condition.changed() => {}
            }
            while connections.try_join_next().is_some() {}
        }
    })))
}

async fn serve(stream: TcpStream, server: Server) {
    let mut start = [0; 3];
    if stream.set_nodelay(true).is_err() || stream.peek(&mut start).await.is_err() {
        return;
    }
    let (stream, closing) = (TokioIo::new(stream), Arc::new(Notify::new()));
    let service = service_fn(|request| respond(request, server.clone(), closing.clone()));
    // A crashing handler ends its connection with an error.
    if &start != b"PRI" {
        return drop(http1::Builder::new().serve_connection(stream, service).await);
    }
    let builder = http2::Builder::new(TokioExecutor::new());
    let mut connection = pin!(builder.serve_connection(stream, service));
    tokio::select! {
        biased;
        () = closing.notified() => connection.as_mut().graceful_shutdown(),
        _ = connection.as_mut() => return,
    }
    drop(connection.await);
}

async fn respond(
    request: http::Request<Incoming>,
    Server { application, condition, is_gunicorn }: Server,
    closing: Arc<Notify>,
) -> io::Result<http::Response<BoxBody<Bytes, Infallible>>> {
    let (head, body) = request.into_parts();
    body.collect().await.map_err(io::Error::other)?;
    if let Some(tenant) = head.uri.path().strip_prefix("/lookup/") {
        let key = percent_decode_str(head.uri.query().unwrap_or_default()).decode_utf8_lossy();
        let found = application.look_up(tenant, key.trim_start_matches("key="));
        let rows = Vec::from_iter(found.map(|intent| json!({ "receipt": receipt(intent) })));
        return encode(Response::json(200, &json!({ "data": rows })));
    }
    let header = |name| Some(head.headers.get(name)?.to_str().ok()?.to_owned());
    if head.uri.path() == tokens::ENDPOINT {
        return encode(tokens::describe_user(header("authorization").as_deref()));
    }
    if head.headers.contains_key(CRASH_HEADER) {
        return Err(io::Error::other("crashed"));
    }
    let Some(attempt) = header(ATTEMPT_HEADER).and_then(|attempt| attempt.parse().ok()) else {
        return encode(Response::json(200, &json!({})));
    };
    let (key, journal) = (header("idempotency-key"), header(JOURNAL_HEADER));
    let replica = usize::from(is_gunicorn);
    let is_old = application.deployment().is_old[replica];
    let has_prefix = head.uri.path().starts_with(PREFIX);
    if !has_prefix && let Some(refusal) = application.check_path(attempt) {
        return encode(refusal);
    }
    if has_prefix && is_old {
        return encode(Response::json(404, &json!({ "detail": "Not Found" })));
    }
    if *condition.borrow() == Condition::Failing {
        let failure = Response::json(500, &json!({ "error": "the database is down" }));
        return encode(match journal.filter(|_| !is_old) {
            Some(header) if pin(&header).is_some() => {
                failure.with(JOURNAL_HEADER, "incomplete; unstarted")
            }
            Some(_) => failure.with(JOURNAL_HEADER, "incomplete"),
            None => failure,
        });
    }
    // The handler outlives its connection, as most real ones do.
    let delivery = Delivery { replica, is_old, attempt, key, journal };
    let handler = async move { application.handle(delivery).await };
    let response = tokio::spawn(handler).await?.ok_or_else(|| io::Error::other("crashed"))?;
    if *condition.borrow() == Condition::Crashing {
        condition.send_replace(Condition::Exited);
        return Err(io::Error::other("crashed"));
    }
    if is_gunicorn && head.version == http::Version::HTTP_11 {
        return encode(response.with("server", "gunicorn").with("connection", "close"));
    }
    if response.header("grpc-message") == Some(CONNECTION_AGE) {
        closing.notify_one();
    }
    encode(response)
}

fn encode(response: Response) -> io::Result<http::Response<BoxBody<Bytes, Infallible>>> {
    let mut head = http::Response::builder().status(response.status);
    let mut trailers = HeaderMap::new();
    for (name, value) in response.headers {
        if name == "grpc-status" && value == "0" {
            trailers.insert("grpc-status", HeaderValue::from_static("0"));
        } else {
            head = head.header(name, value);
        }
    }
    let body = Full::new(Bytes::from(response.body));
    let body = if trailers.is_empty() {
        body.boxed()
    } else {
        body.with_trailers(std::future::ready(Some(Ok(trailers)))).boxed()
    };
    head.body(body).map_err(io::Error::other)
}
