//! A stub upstream that keeps a ledger of what it executed.
//!
//! `GET`, `HEAD` and `OPTIONS` return `200`. Other methods execute and return `201 {"n":N}` with
//! `Location: /orders/N`, unless the test has set a handler for the path. Query parameters:
//! - `delay=MS`: wait before executing.
//! - `hold=MS`: wait between executing and responding.
//! - `slow-read=MS`: wait before responding to a read.
//! - `status=CODE`: return this status.
//! - `drop=before|after`: close the connection before or after executing, without a response.
//! - `drop=first`: like `after`, for the first execution of a key.
//!
//! A handler's journal is in whichever database its request names, unless its marker names one.

use std::collections::HashMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ::http::{HeaderMap, Method, Request, Response, StatusCode};
use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use protocol::journal::{Marker, has_flag, parameter};
use tokio::net::TcpListener;

/// One execution.
#[derive(Clone, Debug)]
pub(crate) struct Execution {
    pub(crate) headers: HeaderMap,
    pub(crate) key: String,
    pub(crate) fence: u64,
    pub(crate) attempt: u32,
    pub(crate) body_bytes: usize,
}

/// An upstream response.
pub(crate) type Reply = Response<UnsyncBoxBody<Bytes, Infallible>>;

/// Builds the response to an execution, given its number.
type Responder = Arc<dyn Fn(usize, &Execution) -> Reply + Send + Sync>;

/// The upstream; it serves until the test's runtime ends.
#[derive(Clone)]
pub(crate) struct Upstream {
    pub(crate) address: SocketAddr,
    ledger: Arc<Mutex<Vec<Execution>>>,
    responses: Arc<Mutex<HashMap<String, Responder>>>,
    /// The number of read-only requests.
    reads: Arc<AtomicUsize>,
    is_released: tokio::sync::watch::Sender<bool>,
}

/// A response body sent in one piece.
pub(crate) fn whole(body: impl Into<Bytes>) -> UnsyncBoxBody<Bytes, Infallible> {
    Full::new(body.into()).boxed_unsync()
}

impl Upstream {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let upstream = Self {
            address: listener.local_addr().unwrap(),
            ledger: Arc::default(),
            responses: Arc::default(),
            reads: Arc::default(),
            is_released: Default::default(),
        };
        tokio::spawn(upstream.clone().serve(listener));
        upstream
    }

    /// Everything executed so far.
    pub(crate) fn ledger(&self) -> Vec<Execution> {
        self.ledger.lock().unwrap().clone()
    }

    /// How often `key` was executed.
    pub(crate) fn executions(&self, key: &str) -> usize {
        self.ledger.lock().unwrap().iter().filter(|execution| execution.key == key).count()
    }

    /// The number of read-only requests received.
    pub(crate) fn reads(&self) -> usize {
        self.reads.load(Ordering::SeqCst)
    }

    /// Lets the requests with `?gated` respond. They have executed already.
    pub(crate) fn release(&self) {
        self.is_released.send_replace(true);
    }

    /// Sets the handler for `path`. Its requests still count as executions.
    pub(crate) fn on(
        &self,
        path: &str,
        responses: impl Fn(usize, &Execution) -> Reply + Send + Sync + 'static,
    ) {
        self.responses.lock().unwrap().insert(path.to_owned(), Arc::new(responses));
    }

    async fn serve(self, listener: TcpListener) {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            stream.set_nodelay(true).unwrap();
            let upstream = self.clone();
            tokio::spawn(async move {
                let service = service_fn(move |request| {
                    let upstream = upstream.clone();
                    async move { upstream.respond(request).await }
                });
                // Some tests drop the connection deliberately.
                drop(http1::Builder::new().serve_connection(TokioIo::new(stream), service).await);
            });
        }
    }

    /// Handles a request. An error closes the connection without a response.
    async fn respond(&self, request: Request<Incoming>) -> Result<Reply, &'static str> {
        let (head, body) = request.into_parts();
        let how: HashMap<String, String> =
            form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes())
                .into_owned()
                .collect();
        let millis = |name: &str| how.get(name).map_or(0, |value| value.parse().unwrap());
        if [Method::GET, Method::HEAD, Method::OPTIONS].contains(&head.method) {
            self.reads.fetch_add(1, Ordering::SeqCst);
            if how.contains_key("slow-read") {
                tokio::time::sleep(Duration::from_millis(millis("slow-read"))).await;
            }
            let mut response = Response::new(whole("seen"));
            if let Some(user) = head.headers.get("x-user") {
                response.headers_mut().insert("x-user", user.clone());
            }
            return Ok(response);
        }
        let drop = how.get("drop").map(String::as_str);
        let body = body.collect().await.map_err(|_| "the request broke off")?.to_bytes();
        tokio::time::sleep(Duration::from_millis(millis("delay"))).await;
        if drop == Some("before") {
            return Err("dropped before the execution");
        }
        let (number, execution) = self.execute(&head, body.len());
        tokio::time::sleep(Duration::from_millis(millis("hold"))).await;
        if how.contains_key("gated") {
            self.is_released.subscribe().wait_for(|it| *it).await.unwrap();
        }
        let is_first = || self.executions(&execution.key) == 1;
        if drop == Some("after") || (drop == Some("first") && is_first()) {
            return Err("dropped after the execution");
        }
        let given = self.responses.lock().unwrap().get(head.uri.path()).cloned();
        if let Some(given) = given {
            return Ok(repeating_pin(given(number, &execution), &execution));
        }
        let status = how.get("status").map_or(201, |status| status.parse().unwrap());
        Ok(Response::builder()
            .status(StatusCode::from_u16(status).unwrap())
            .header("location", format!("/orders/{number}"))
            .header("content-type", "application/json")
            .body(whole(format!("{{\"n\":{number}}}")))
            .unwrap())
    }

    fn execute(&self, head: &http::request::Parts, body_bytes: usize) -> (usize, Execution) {
        let header = |name: &str| {
            head.headers.get(name).map_or("", |value| value.to_str().unwrap()).to_owned()
        };
        let execution = Execution {
            headers: head.headers.clone(),
            key: header("idempotency-key"),
            fence: header("idempotency-fence").parse().unwrap_or(0),
            attempt: header("idempotency-attempt").parse().unwrap_or(0),
            body_bytes,
        };
        let mut ledger = self.ledger.lock().unwrap();
        ledger.push(execution.clone());
        (ledger.len(), execution)
    }
}

/// Adds `pin` to a marker that names no database, as a library does that has checked it.
pub(crate) fn with_pin(marker: &str, pin: &str) -> String {
    let has_begun = Marker::parse(marker).is_some() && !has_flag(marker, "unstarted");
    match parameter(marker, "database") {
        None if has_begun => format!("{marker}; database=\"{pin}\""),
        _ => marker.to_owned(),
    }
}

fn repeating_pin(mut reply: Reply, request: &Execution) -> Reply {
    const JOURNAL: &str = "idempotency-journal";
    let text = |headers: &HeaderMap| Some(headers.get(JOURNAL)?.to_str().ok()?.to_owned());
    if let (Some(header), Some(marker)) = (text(&request.headers), text(reply.headers()))
        && let Some(pin) = parameter(&header, "database")
    {
        reply.headers_mut().insert(JOURNAL, with_pin(&marker, pin).parse().unwrap());
    }
    reply
}
