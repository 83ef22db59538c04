//! Receives whole requests on a loopback port, and leaves their responses to a relay.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use axum::body::Body;
use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, EXPECT, TRANSFER_ENCODING};
use http::{Request, Response};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

use super::stream::Outlet;
use crate::gateway::dry_run::BODY_BYTES_MAX;
use crate::protocols::effect::journal::JOURNAL;

/// A request that waits for its response. Dropping it cuts its connection.
pub(super) struct Exchange {
    pub(super) request: Request<Bytes>,
    reply: oneshot::Sender<Response<Bytes>>,
    outlet: Outlet,
}

impl Exchange {
    /// Lets a slow response pass as it arrives, after which [`Self::respond`] has no effect. The
    /// response to an attempt with a journal may have to be withheld, so it is still read first.
    pub(super) fn allow_streaming(&mut self) {
        if !self.request.headers().contains_key(JOURNAL) {
            self.request.extensions_mut().insert(self.outlet.clone());
        }
    }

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
) -> io::Result<Response<Body>> {
    let (mut head, body) = request.into_parts();
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(io::Error::other)?;
    let body = body.to_bytes();
    // Many test servers cannot read a chunked body.
    if head.headers.remove(TRANSFER_ENCODING).is_some() {
        head.headers.insert(CONTENT_LENGTH, body.len().into());
    }
    head.headers.remove(EXPECT);

    let (reply, response) = oneshot::channel();
    let (outlet, mut streamed) = mpsc::channel(1);
    let request = Request::from_parts(head, body);
    drop(exchanges.send(Exchange { request, reply, outlet: Outlet(outlet) }).await);

    let mut response = tokio::select! {
        biased;
        Some(stream) = streamed.recv() => stream,
        whole = response => whole.map_err(io::Error::other)?.map(Body::from),
    };
    *response.version_mut() = http::Version::HTTP_11;
    response.headers_mut().remove(CONNECTION);
    response.headers_mut().remove(TRANSFER_ENCODING);
    Ok(response)
}
