//! An API that holds each write until the test gives it a response.
//!
//! Any read is answered as by an auth endpoint, which names its user in `X-User`.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use ::http::{HeaderMap, Method, Request, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

use super::request::split_line;
use crate::support::upstream::{self, whole};

/// A response of the API.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Reply {
    pub(super) status: u16,
    #[serde(default)]
    headers: Vec<String>,
    #[serde(default)]
    pub(super) body: String,
}

/// A write that has reached the API.
pub(super) struct Arrival {
    pub(super) headers: HeaderMap,
    pub(super) reply: oneshot::Sender<Reply>,
}

pub(super) struct Api {
    pub(super) address: SocketAddr,
    pub(super) arrivals: mpsc::Receiver<Arrival>,
    handler: Handler,
}

#[derive(Clone)]
struct Handler {
    arrivals: mpsc::Sender<Arrival>,
    user: Arc<Mutex<Option<String>>>,
}

impl Reply {
    pub(super) fn json(status: u16, body: &Value) -> Self {
        let headers = vec!["content-type: application/json".to_owned()];
        Self { status, headers, body: body.to_string() }
    }

    /// As middleware and imports describe a response.
    pub(super) fn described(&self) -> Value {
        let headers = Vec::from_iter(self.headers.iter().map(|line| split_line(line)));
        let body = BASE64_STANDARD.encode(&self.body);
        json!({ "status": self.status, "headers": headers, "body_base64": body })
    }

    fn into_response(self) -> upstream::Reply {
        let mut response = Response::builder().status(self.status);
        for (name, value) in self.headers.iter().map(|line| split_line(line)) {
            response = response.header(name, value);
        }
        response.body(whole(self.body)).unwrap()
    }
}

impl Api {
    pub(super) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, arrivals) = mpsc::channel(1);
        let handler = Handler { arrivals: sender, user: Arc::default() };
        tokio::spawn(handler.clone().serve(listener));
        Self { address, arrivals, handler }
    }

    /// Sets whom the auth endpoint names from now on. Without a user, it refuses.
    pub(super) fn sign_in(&self, user: Option<&str>) {
        *self.handler.user.lock().unwrap() = user.map(str::to_owned);
    }
}

impl Handler {
    async fn serve(self, listener: TcpListener) {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            stream.set_nodelay(true).unwrap();
            let handler = self.clone();
            let service = service_fn(move |request| handler.clone().respond(request));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }

    async fn respond(self, request: Request<Incoming>) -> Result<upstream::Reply, &'static str> {
        let (head, body) = request.into_parts();
        if [Method::GET, Method::HEAD, Method::OPTIONS].contains(&head.method) {
            return Ok(self.name_user());
        }
        body.collect().await.map_err(|_| "the request broke off")?;

        let (reply, replied) = oneshot::channel();
        let arrival = Arrival { headers: head.headers, reply };
        self.arrivals.send(arrival).await.map_err(|_| "the test has ended")?;
        replied.await.map(Reply::into_response).map_err(|_| "the test has given no response")
    }

    fn name_user(&self) -> upstream::Reply {
        let response = match self.user.lock().unwrap().as_deref() {
            Some(user) => Response::builder().header("x-user", user),
            None => Response::builder().status(401),
        };
        response.body(whole("")).unwrap()
    }
}
