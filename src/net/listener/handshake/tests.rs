//! Real TLS over TCP against a tiny router.

use std::fs;

use axum::body::Body;
use http::Request;
use http_body_util::BodyExt;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::*;
use crate::net::listener::tests::{Served, TIMEOUT, assert_problem, exchange, serve_with};
use crate::net::tls::tests::Authority;
use crate::net::tls::{ClientCerts, ClientTls};

async fn connect(served: &Served, config: ClientConfig) -> io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(served.addr).await.unwrap();
    let name = ServerName::try_from("127.0.0.1").unwrap();
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

/// The client configuration with the given ALPN protocols.
fn offering(client: &ClientTls, protocols: &[&[u8]]) -> ClientConfig {
    let mut config = ClientConfig::clone(&client.config());
    config.alpn_protocols = protocols.iter().map(|it| it.to_vec()).collect();
    config
}

/// Sends `bytes` and reads until EOF, which must be a clean TLS shutdown.
async fn send_request(mut stream: TlsStream<TcpStream>, bytes: &str) -> String {
    stream.write_all(bytes.as_bytes()).await.unwrap();
    let mut response = String::new();
    timeout(TIMEOUT, stream.read_to_string(&mut response)).await.expect("closed").unwrap();
    response
}

fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n\r\n")
}

#[tokio::test]
async fn the_version_that_tls_agrees_on_is_spoken() {
    let authority = Authority::new();
    let served = serve_with(Some(authority.server(None)), TIMEOUT).await;
    let client = authority.client(&[]);
    for offer in [&[][..], &[&b"http/1.1"[..]]] {
        let stream = connect(&served, offering(&client, offer)).await.unwrap();
        let response = send_request(stream, &get("/client")).await;
        assert!(response.ends_with("\r\n\r\ntrue []"), "{response}");
    }
    let stream = connect(&served, offering(&client, &[b"http/1.1", b"h2"])).await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(HTTP_2));
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    for (host, status) in [("shop", 200), ("other", 400)] {
        let request = Request::get("https://shop/client").header("host", host);
        let response = sender.send_request(request.body(Body::empty()).unwrap()).await.unwrap();
        assert_eq!(response.status(), status);
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert!(status != 200 || body == "true []", "{body:?}");
    }
    assert!(connect(&served, offering(&client, &[b"spdy/3"])).await.is_err());
}

#[tokio::test]
async fn heads_are_as_strict_within_tls() {
    let authority = Authority::new();
    let served = serve_with(Some(authority.server(None)), TIMEOUT).await;
    let client = authority.client(&[]);
    for bytes in [
        "nonsense\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n",
        "GET http://a/ HTTP/1.1\r\nHost: a\r\n\r\n",
        "POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n\
         0\r\n\r\n",
    ] {
        let stream = connect(&served, offering(&client, &[])).await.unwrap();
        assert_problem(&send_request(stream, bytes).await, 400);
    }
    let stream = connect(&served, offering(&client, &[])).await.unwrap();
    let response = send_request(
        stream,
        "GET https://a/client HTTP/1.1\r\nHost: a:443\r\n\
                              Connection: close\r\n\r\n",
    )
    .await;
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
}

#[tokio::test]
async fn plaintext_client_gets_a_tls_required_error() {
    let authority = Authority::new();
    let served = serve_with(Some(authority.server(None)), TIMEOUT).await;
    let response = exchange(served.addr, get("/client").as_bytes()).await;
    assert_problem(&response, 400);
    assert!(response.contains("requires TLS"), "{response}");
}

#[tokio::test(start_paused = true)]
async fn stalled_handshake_times_out() {
    let authority = Authority::new();
    let served = serve_with(Some(authority.server(None)), TIMEOUT).await;
    for begun in [&b""[..], &[HANDSHAKE, 3, 1]] {
        let mut stream = TcpStream::connect(served.addr).await.unwrap();
        stream.write_all(begun).await.unwrap();
        let began = Instant::now();
        let _ended = stream.read_to_end(&mut Vec::new()).await;
        assert_eq!(began.elapsed().as_secs(), HANDSHAKE_TIME_MAX.as_secs());
    }
}

/// A connection that has sent its hello, and nothing else.
async fn greet(served: &Served, client: &ClientTls) -> TcpStream {
    let name = ServerName::try_from("127.0.0.1").unwrap();
    let mut hello = Vec::new();
    rustls::ClientConnection::new(client.config(), name).unwrap().write_tls(&mut hello).unwrap();
    let mut stream = TcpStream::connect(served.addr).await.unwrap();
    stream.write_all(&hello).await.unwrap();
    stream
}

#[tokio::test]
async fn clients_that_stall_in_their_handshakes_hold_up_no_other() {
    let authority = Authority::new();
    let served = serve_with(Some(authority.server(None)), TIMEOUT).await;
    let client = authority.client(&[]);
    let mut stalled = Vec::new();
    for _ in 0..20 {
        let mut stream = greet(&served, &client).await;
        assert_eq!(stream.read_u8().await.unwrap(), HANDSHAKE);
        stalled.push(stream);
    }
    assert!(is_served(&served, &client).await);
}

#[tokio::test]
async fn a_clients_certificate_proves_its_names() {
    let authority = Authority::new();
    let named = authority.client(&["gateway.eu.example"]);
    let nameless = authority.client(&[]);
    let stranger = {
        let other = Authority::new();
        let (cert_file, key_file) = other.issue("client", &["gateway.eu.example"]);
        let identity = crate::net::tls::Identity { cert_file: &cert_file, key_file: &key_file };
        ClientTls::new(Some(&authority.ca_file()), Some(identity)).unwrap()
    };
    for certs in [ClientCerts::Required, ClientCerts::Optional] {
        let served = serve_with(Some(authority.server(Some(certs))), TIMEOUT).await;
        let stream = connect(&served, offering(&named, &[])).await.unwrap();
        let response = send_request(stream, &get("/client")).await;
        assert!(response.ends_with("\r\n\r\ntrue [\"gateway.eu.example\"]"), "{response}");
        assert!(!is_served(&served, &stranger).await);
        assert_eq!(is_served(&served, &nameless).await, certs == ClientCerts::Optional);
    }
}

/// Whether the client gets a response. A rejection may surface only on read.
async fn is_served(served: &Served, client: &ClientTls) -> bool {
    let Ok(mut stream) = connect(served, offering(client, &[])).await else { return false };
    let mut response = Vec::new();
    let _refused = stream.write_all(get("/client").as_bytes()).await;
    let _refused = timeout(TIMEOUT, stream.read_to_end(&mut response)).await.expect("closed");
    response.starts_with(b"HTTP/1.1 200")
}

#[tokio::test]
async fn a_new_certificate_is_shown_to_new_connections_and_a_broken_one_is_not() {
    let authority = Authority::new();
    let files = authority.server(None);
    let served = serve_with(Some(files.clone()), TIMEOUT).await;
    let client = authority.client(&[]);
    let shown = async || {
        let stream = connect(&served, offering(&client, &[])).await.unwrap();
        let certificates = stream.get_ref().1.peer_certificates().unwrap();
        certificates[0].clone().into_owned()
    };
    let first: CertificateDer<'static> = shown().await;
    // Replace the certificate but not its key, as in a non-atomic rotation.
    let (next, next_key) = authority.issue("next", &["127.0.0.1"]);
    fs::rename(next, &files.cert_file).unwrap();
    let began = Instant::now();
    while began.elapsed() < Duration::from_millis(1500) {
        assert_eq!(shown().await, first);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    fs::rename(next_key, &files.key_file).unwrap();
    while shown().await == first {
        assert!(began.elapsed() < TIMEOUT * 2, "the new certificate is never shown");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
