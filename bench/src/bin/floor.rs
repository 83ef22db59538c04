//! A bare hyper server and proxy: the least that an HTTP request can cost on oncegate's stack.
//!
//! usage: floor LISTEN [UPSTREAM]

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// An upstream and its idle connections.
struct Upstream {
    address: String,
    idle: Mutex<Vec<SendRequest<Incoming>>>,
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let listener = TcpListener::bind(arguments.next().context("LISTEN is missing")?).await?;
    let upstream = arguments.next().map(|address| Upstream { address, idle: Mutex::default() });
    let upstream = Arc::new(upstream);
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let upstream = Arc::clone(&upstream);
        tokio::spawn(async move {
            let service = service_fn(|request| async {
                match &*upstream {
                    Some(upstream) => upstream.forward(request).await,
                    None => respond(request).await,
                }
            });
            Builder::new().serve_connection(TokioIo::new(stream), service).await
        });
    }
}

async fn respond(request: Request<Incoming>) -> Result<Response<Full<Bytes>>> {
    request.into_body().collect().await?;
    let response = Response::builder().status(StatusCode::CREATED);
    Ok(response.body(Full::from(r#"{"id":1}"#))?)
}

impl Upstream {
    async fn forward(&self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>> {
        let idle = self.idle().pop();
        let mut sender = match idle {
            Some(sender) => sender,
            None => self.connect().await?,
        };
        sender.ready().await?;
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = body.collect().await?.to_bytes();
        self.idle().push(sender);
        Ok(Response::from_parts(head, Full::new(body)))
    }

    async fn connect(&self) -> Result<SendRequest<Incoming>> {
        let stream = TcpStream::connect(&self.address).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(sender)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<SendRequest<Incoming>>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
