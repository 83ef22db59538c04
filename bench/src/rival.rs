//! A bare proxy that claims a key in another store, forwards the request and stores the response.
//!
//! It checks no caller and no fingerprint, and answers every retry with 409. Any real proxy on
//! that store does more.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result, ensure};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;

use crate::http::Connection;
use crate::keys::Key;
use crate::options::RivalOptions;
use crate::server::{open_store, when_ready};
use crate::stores::{Session, Store};

struct Rival {
    options: RivalOptions,
    store: Box<dyn Store>,
    /// These outlive their clients, because PostgreSQL starts a process for each session.
    idle: Mutex<Vec<Lane>>,
}

/// The connections that one request occupies.
struct Lane {
    session: Box<dyn Session>,
    upstream: Connection,
}

/// Listens once the store is ready.
pub async fn serve(options: RivalOptions) -> Result<()> {
    let store = when_ready(|| open_store(options.driver, &options.endpoints)).await?;
    let listener = TcpListener::bind(&options.listen).await?;
    let rival = Arc::new(Rival { options, store, idle: Mutex::default() });
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let rival = Arc::clone(&rival);
        tokio::spawn(async move {
            let service = service_fn(|request| rival.handle(request));
            if let Err(error) = Builder::new().serve_connection(TokioIo::new(stream), service).await
            {
                eprintln!("{error:?}");
            }
        });
    }
}

impl Rival {
    async fn handle(&self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>> {
        let idle = self.idle().pop();
        let mut lane = match idle.filter(|lane| lane.upstream.is_open()) {
            Some(lane) => lane,
            None => Lane {
                session: self.store.session(self.options.node).await?,
                upstream: Connection::open(&self.options.upstream).await?,
            },
        };
        let response = lane.run_once(request).await?;
        self.idle().push(lane);
        Ok(response.map(Full::new))
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Lane>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lane {
    async fn run_once(&mut self, request: Request<Incoming>) -> Result<Response<Bytes>> {
        let header = request.headers().get("idempotency-key").context("the key is missing")?;
        let id = header.to_str()?.to_owned();
        let key = Key { tenant: "app".to_owned(), operation: "charge", id, number: 0 };
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, Full::new(body.collect().await?.to_bytes()));

        let Some(token) = self.session.claim(&key).await? else {
            return Ok(Response::builder().status(StatusCode::CONFLICT).body(Bytes::new())?);
        };
        let response = self.upstream.exchange(request).await?;
        let is_stored = self.session.complete(&key, token, response.body()).await?;
        ensure!(is_stored, "another request has taken {}", key.id);
        Ok(response)
    }
}
