//! Serves an HTTP/1.1 connection.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::OnceLock;

use axum::response::{IntoResponse, Response};
use http::header::CONNECTION;
use http::{HeaderValue, Request};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};

use super::http1_io::{Http1Io, Progress};
use super::response_timeout::DeliveryTracker;
use super::{Client, HEAD_BYTES_MAX, Routes, Rules, Tunnel, respond, stopped};
use crate::net::header_case::HeaderCase;
use crate::net::shutdown::Stop;

/// Serves one connection. On shutdown, closes it after the in-flight request.
pub(super) async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    client: Client,
    router: Routes,
    mut stop: Stop,
    rules: Rules,
) {
    let progress = Progress::default();
    let delivery = DeliveryTracker::new(rules.timeouts.send);
    let shutdown = stop.clone();
    let tunnel = OnceLock::new();
    let wire = TokioIo::new(Http1Io::new(stream, progress.clone(), router.clone(), client.clone()));
    let connection = wire.inner().connection();
    let service = service_fn(|mut request: Request<Incoming>| {
        if rules.proxy {
            HeaderCase::capture(&mut request);
        }
        request.extensions_mut().insert(connection.clone());
        let (ambiguous, open) = progress.begin();
        let response = respond(&router, &client, request, ambiguous, &rules);
        let (sent, shutdown, upgraded) = (&delivery, &shutdown, &tunnel);
        async move {
            let mut response = response.await;
            if shutdown.is_requested() {
                response = last_response(response);
            }
            if let Some(tunnel) = response.extensions_mut().remove::<Tunnel>() {
                upgraded.get_or_init(|| tunnel);
            }
            Ok::<_, Infallible>(sent.of(response, open))
        }
    });
    let mut served = server(&rules).serve_connection(wire, service);
    let result = async {
        tokio::select! {
            result = &mut served => return result,
            () = stopped(&mut stop) => {}
        }
        Pin::new(&mut served).graceful_shutdown();
        (&mut served).await
    };
    let result = tokio::select! {
        // The socket's own write timeout can end in the same instant, and would log nothing.
        biased;
        () = delivery.stalled() => return,
        result = result => result,
    };
    if let Err(error) = result {
        return tracing::debug!(%error, "connection ended");
    }
    if let Some(tunnel) = tunnel.get().cloned() {
        let parts = served.into_parts();
        let (stream, idle) = (parts.io.into_inner().into_inner(), rules.timeouts.websocket);
        let result = tunnel.run(stream, &parts.read_buf, idle, stopped(&mut stop)).await;
        tracing::debug!(?result, "tunnel closed");
    }
}

fn server(rules: &Rules) -> http1::Builder {
    let mut server = http1::Builder::new();
    server
        .timer(TokioTimer::new())
        .preserve_header_case(rules.proxy)
        .header_read_timeout(rules.timeouts.idle)
        .max_buf_size(HEAD_BYTES_MAX)
        .max_header_size(HEAD_BYTES_MAX)
        .max_headers(rules.headers_max());
    server
}

/// Announces that the connection closes after this response, which rules out a tunnel.
fn last_response(mut response: Response) -> Response {
    if response.extensions().get::<Tunnel>().is_some() {
        response = Tunnel::unavailable().into_response();
    }
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response
}
