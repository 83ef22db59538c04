//! Receives whole requests on a loopback port, and leaves their responses to a relay.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, EXPECT, TRANSFER_ENCODING};
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

use crate::gateway::dry_run::BODY_BYTES_MAX;

/// A request that waits for its response. Dropping it cuts its connection.
pub(super) struct Exchange {
    pub(super) request: Request<Bytes>,
    reply: oneshot::Sender<Response<Bytes>>,
}

impl Exchange {
    pub(super) fn respond(self, response: Option<Response<Bytes>>) {
        if let Some(response) = response {
            drop(self.reply.send(response));
        }
    }

    /// Resolves when the sender closes its connection.
    pub(super) async fn abandoned(&mut self) {
        self.reply.closed().await;
    }
}

pub(super) async fn listen(port: u16) -> io::Result<(SocketAddr, mpsc::Receiver<Exchange>)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
    let address = listener.local_addr()?;
    let (sender, exchanges) = mpsc::channel(1);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let sender = sender.clone();
            let service = service_fn(move |request| receive(request, sender.clone()));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    Ok((address, exchanges))
}

async fn receive(
    request: Request<Incoming>,
    exchanges: mpsc::Sender<Exchange>,
) -> io::Result<Response<Full<Bytes>>> {
    let (mut head, body) = request.into_parts();
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(io::Error::other)?;
    let body = body.to_bytes();
    // Many test servers cannot read a chunked body.
    if head.headers.remove(TRANSFER_ENCODING).is_some() {
        head.headers.insert(CONTENT_LENGTH, body.len().into());
    }
    head.headers.remove(EXPECT);

    let (reply, response) = oneshot::channel();
    drop(exchanges.send(Exchange { request: Request::from_parts(head, body), reply }).await);
    let mut response = response.await.map_err(io::Error::other)?;
    *response.version_mut() = http::Version::HTTP_11;
    response.headers_mut().remove(CONNECTION);
    response.headers_mut().remove(TRANSFER_ENCODING);
    Ok(response.map(Full::new))
}
