use std::net::SocketAddr;

use axum::Router;
use axum::routing::get;
use http::Request;
use http_body_util::BodyExt;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use super::*;
use crate::net::listener::tests::TIMEOUT;
use crate::net::listener::{Port, serve};
use crate::net::shutdown::{Stopper, channel};

fn current_runtime() -> String {
    Handle::current().id().to_string()
}

/// A listener with two threads, whose handler names the runtime of a task that it spawns.
async fn listen() -> (SocketAddr, Stopper) {
    listen_on(PinnedThreads::start(2).unwrap()).await
}

async fn listen_on(threads: PinnedThreads) -> (SocketAddr, Stopper) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let port = Port::from(listener).pin_to(threads);
    let handler = async || tokio::spawn(async { current_runtime() }).await.unwrap();
    let (stopper, stop) = channel();
    tokio::spawn(serve(port, Router::new().route("/", get(handler)), stop, TIMEOUT));
    (address, stopper)
}

async fn connect(address: SocketAddr) -> SendRequest<String> {
    let stream = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let (sender, connection) = http1::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    sender
}

async fn runtime_of(sender: &mut SendRequest<String>) -> String {
    let request = Request::get("/").header("host", "shop").body(String::new()).unwrap();
    sender.ready().await.unwrap();
    let body = sender.send_request(request).await.unwrap().collect().await.unwrap();
    String::from_utf8(body.to_bytes().into()).unwrap()
}

#[tokio::test]
async fn http1_connections_are_spread_and_keep_their_threads() {
    let (address, _stopper) = listen().await;
    let mut first = connect(address).await;
    let of_first = runtime_of(&mut first).await;
    let mut second = connect(address).await;
    let of_second = runtime_of(&mut second).await;

    assert_ne!(of_first, of_second);
    assert!(![&of_first, &of_second].contains(&&current_runtime()));
    assert_eq!(runtime_of(&mut second).await, of_second);
    assert_eq!(runtime_of(&mut first).await, of_first);
}

#[tokio::test]
async fn http2_streams_run_on_the_shared_runtime_and_their_socket_still_counts() {
    let threads = PinnedThreads::start(2).unwrap();
    let second_thread = threads.runtimes[1].id().to_string();
    let (address, _stopper) = listen_on(threads).await;
    let stream = TcpStream::connect(address).await.unwrap();
    let (mut sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);

    let request = Request::get("http://shop/").body(()).unwrap();
    let (response, _) = sender.send_request(request, true).unwrap();
    let body = response.await.unwrap().body_mut().data().await.unwrap().unwrap();
    assert_eq!(body, current_runtime());
    assert_eq!(runtime_of(&mut connect(address).await).await, second_thread);
}

#[tokio::test]
async fn next_connection_replaces_one_that_has_closed() {
    let threads = PinnedThreads::start(3).unwrap();
    let mut open = Vec::from_iter((0..6).map(|_| threads.place()));
    let vacated = open.remove(4).runtime().id();
    assert_eq!(threads.place().runtime().id(), vacated);
}

#[test]
fn tasks_outlive_their_listener_and_end_with_the_shared_runtime() {
    let runtime = || Builder::new_current_thread().build().unwrap();
    let shared = runtime();
    let placement = shared.block_on(async { PinnedThreads::start(1).unwrap().place() });
    let (respond, response) = oneshot::channel();
    let execution = placement.runtime().spawn(response);
    let endless = placement.runtime().spawn(pending::<()>());

    drop(placement);
    respond.send(201).unwrap();
    assert_eq!(shared.block_on(execution).unwrap(), Ok(201));

    drop(shared);
    assert!(runtime().block_on(endless).unwrap_err().is_cancelled());
}
