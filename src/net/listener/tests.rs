//! Raw bytes over TCP against a tiny router.

use std::sync::Arc;

use axum::body::Bytes;
use axum::routing::{any, get, post};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::*;
use crate::admission::BodyMemory;
use crate::net::shutdown::{Stopper, channel};

/// Timeout for expected events.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// The response size of `/large`.
pub(super) const LARGE: usize = 1024 * 1024;

pub(super) struct Served {
    pub(super) addr: SocketAddr,
    pub(super) stopper: Stopper,
    pub(super) server: JoinHandle<bool>,
    /// Lets `/wait` respond.
    pub(super) go: Arc<Notify>,
    /// Notified when a request reaches `/wait`.
    pub(super) reached: Arc<Notify>,
    /// The budget for `/large` responses.
    pub(super) memory: BodyMemory,
    router: Router,
    stop: Stop,
}

impl Served {
    /// Opens an in-memory connection. A paused tokio clock would auto-advance during real socket
    /// I/O.
    pub(super) fn connect(&self, version: HttpVersion) -> DuplexStream {
        let (client, server) = duplex(4096);
        let known = Client { address: self.addr, secure: false, names: Arc::default() };
        let (router, stop) = (self.router.clone(), self.stop.clone());
        match version {
            HttpVersion::Http1 => {
                tokio::spawn(http1::serve(server, known, router.into(), stop, Rules::default()))
            }
            HttpVersion::Http2 => {
                tokio::spawn(http2::serve(server, known, router.into(), stop, Rules::default()))
            }
        };
        client
    }
}

pub(super) async fn serve_for_test(drain: Duration) -> Served {
    serve_with(None, drain).await
}

/// Serves the test router, over TLS if `tls` is set.
pub(super) async fn serve_with(tls: Option<ServerFiles>, drain: Duration) -> Served {
    let (go, reached) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (wait_go, wait_reached) = (Arc::clone(&go), Arc::clone(&reached));
    let memory = BodyMemory::new(BodyMemory::DEFAULT);
    let large = memory.clone();
    let router = Router::new()
        .route("/echo", post(|body: Bytes| async move { body }))
        .route("/hold", post(hold))
        .route("/fields", get(fields))
        .route("/client", get(client))
        .route("/refuse", post(|| async { http::StatusCode::PAYLOAD_TOO_LARGE }))
        .route("/panic", get(|| async { panic!("planted") as &'static str }))
        .route(
            "/large",
            get(async move || {
                large.hold_response(vec![b'x'; LARGE].into_response()).map_err(Problem::from)
            }),
        )
        .route(
            "/wait",
            any(move || async move {
                wait_reached.notify_one();
                wait_go.notified().await;
                "waited"
            }),
        );
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let (stopper, stop) = channel();
    let port = match tls {
        None => listener.into(),
        Some(files) => Port::with_tls(listener, files).unwrap(),
    };
    let server = tokio::spawn(serve(port, router.clone(), stop.clone(), drain));
    Served { addr, stopper, server, go, reached, memory, router, stop }
}

/// Neither reads the body nor responds.
async fn hold(_request: axum::extract::Request) {
    std::future::pending().await
}

/// The `Host` and the cookies that a handler sees.
async fn fields(headers: axum::http::HeaderMap) -> String {
    let all = |name| -> Vec<String> {
        let lines = headers.get_all(name).iter();
        lines.map(|line| String::from_utf8_lossy(line.as_bytes()).into_owned()).collect()
    };
    format!("{:?} {:?}", all("host"), all("cookie"))
}

/// Echoes the client's TLS status and certificate names.
async fn client(axum::Extension(client): axum::Extension<Client>) -> String {
    format!("{} {:?}", client.secure, client.names)
}

/// Sends `bytes` and returns everything that comes back until the server closes.
pub(super) async fn exchange(addr: SocketAddr, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    let mut response = Vec::new();
    time::timeout(TIMEOUT, stream.read_to_end(&mut response)).await.expect("closed").unwrap();
    String::from_utf8(response).unwrap()
}

/// The statuses of all responses in `text`.
fn statuses(text: &str) -> Vec<u16> {
    let heads = text.match_indices("HTTP/1.1 ");
    heads.map(|(at, start)| text[at + start.len()..][..3].parse().unwrap()).collect()
}

pub(super) fn assert_problem(response: &str, status: u16) {
    assert_eq!(statuses(response), [status], "{response}");
    assert!(response.contains("content-type: application/problem+json\r\n"), "{response}");
    assert!(response.contains("connection: close\r\n"), "{response}");
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    assert_eq!(length.parse::<usize>().unwrap(), body.len(), "{response}");
    let body: serde_json::Value = serde_json::from_str(body).unwrap();
    assert_eq!(body["status"], status);
}

#[tokio::test]
async fn a_head_that_is_not_http_gets_a_problem() {
    let served = serve_for_test(TIMEOUT).await;
    for (bytes, status) in [
        ("nonsense\r\n\r\n", 400),
        ("GET / HTTP/9.9\r\nHost: a\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nHost : a\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nHost: a\r\n folded\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nHost: a\r\nContent-Length: x\r\n\r\n", 400),
        ("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n", 400),
        ("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nHost: a\r\nContent-Length: 99999999999999999999\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nHost: a\r\nContent-Length: +1\r\n\r\n", 400),
        ("GE\0T / HTTP/1.1\r\nHost: a\r\n\r\n", 400),
    ] {
        assert_problem(&exchange(served.addr, bytes.as_bytes()).await, status);
    }
    let large = format!("GET / HTTP/1.1\r\nHost: a\r\nX: {}\r\n\r\n", "x".repeat(HEAD_BYTES_MAX));
    for bytes in [large.as_str(), &large.replace(&"x".repeat(100), "x: y\r\n")] {
        assert_problem(&exchange(served.addr, bytes.as_bytes()).await, 431);
    }
    let many = format!("GET / HTTP/1.1\r\nHost: a\r\n{}\r\n", "a: b\r\n".repeat(HEADERS_MAX + 1));
    assert_problem(&exchange(served.addr, many.as_bytes()).await, 431);
}

#[tokio::test]
async fn an_ambiguous_request_gets_a_problem_and_the_connection_ends() {
    let served = serve_for_test(TIMEOUT).await;
    for bytes in [
        "GET / HTTP/1.1\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n",
        "GET https://a/ HTTP/1.1\r\nHost: a\r\n\r\n",
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked, chunked\r\n\r\n0\r\n\r\n",
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: identity, chunked\r\n\r\n0\r\n\r\n",
        "POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n\
         0\r\n\r\n",
        "POST /echo HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n\
         0\r\n\r\n",
        "POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\nContent-Length: 2\r\n\r\nab",
        "GET / HTTP/1.1\nHost: a\n\n",
        "GET / HTTP/1.1\r\nHost: a\r\nX: 1\nContent-Length: 5\r\n\r\n",
        "\nGET / HTTP/1.1\r\nHost: a\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer a\r\nAuthorization: Bearer b\r\n\r\n",
    ] {
        assert_problem(&exchange(served.addr, bytes.as_bytes()).await, 400);
    }
    let trace = "TRACE / HTTP/1.1\r\nHost: a\r\n\r\n";
    assert_problem(&exchange(served.addr, trace.as_bytes()).await, 405);
}

#[tokio::test]
async fn two_lengths_are_noticed_on_a_connection_that_is_kept() {
    let served = serve_for_test(TIMEOUT).await;
    let bytes = "POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nab\
                 POST /echo HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n\
                 2\r\ncd\r\n0\r\n\r\n\
                 POST /echo HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\
                 Content-Length: 2\r\n\r\n0\r\n\r\n";
    let response = exchange(served.addr, bytes.as_bytes()).await;
    assert_eq!(statuses(&response), [200, 200, 400], "{response}");
}

#[tokio::test]
async fn a_malformed_request_after_a_good_one_gets_a_problem_too() {
    let served = serve_for_test(TIMEOUT).await;
    let mut stream = TcpStream::connect(served.addr).await.unwrap();
    let good = b"POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nab";
    stream.write_all(good).await.unwrap();
    let mut first = Vec::new();
    while !first.ends_with(b"\r\n\r\nab") {
        assert_ne!(stream.read_buf(&mut first).await.unwrap(), 0);
    }
    stream.write_all(b"nonsense\r\n\r\n").await.unwrap();
    let mut second = String::new();
    stream.read_to_string(&mut second).await.unwrap();
    assert_problem(&second, 400);
}

#[tokio::test]
async fn echoed_bare_response_is_not_substituted() {
    let served = serve_for_test(TIMEOUT).await;
    let body = "HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    let request = format!(
        "POST /echo HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let response = exchange(served.addr, request.as_bytes()).await;
    assert!(response.ends_with(&format!("\r\n\r\n{body}")), "{response}");
}

#[tokio::test]
async fn a_panic_costs_its_own_request_only() {
    let served = serve_for_test(TIMEOUT).await;
    let bytes = "GET /panic HTTP/1.1\r\nHost: a\r\n\r\n\
                 POST /echo HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\
                 Content-Length: 2\r\n\r\nab";
    let response = exchange(served.addr, bytes.as_bytes()).await;
    assert_eq!(statuses(&response), [500, 200], "{response}");
}

#[tokio::test]
async fn the_pages_of_problems_are_served() {
    let served = serve_for_test(TIMEOUT).await;
    let bytes = "GET /problems/key-reused HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    let response = exchange(served.addr, bytes.as_bytes()).await;
    assert_eq!(statuses(&response), [200]);
    assert!(response.contains("422"), "{response}");
}

#[tokio::test]
async fn a_stop_lets_the_running_request_finish_and_takes_no_more() {
    let served = serve_for_test(TIMEOUT).await;
    let mut idle = TcpStream::connect(served.addr).await.unwrap();
    let running = tokio::spawn(exchange(served.addr, b"GET /wait HTTP/1.1\r\nHost: a\r\n\r\n"));
    served.reached.notified().await;
    served.stopper.stop();
    let mut rest = Vec::new();
    time::timeout(TIMEOUT, idle.read_to_end(&mut rest)).await.expect("idle is closed").unwrap();
    assert!(TcpStream::connect(served.addr).await.is_err(), "no more connections");
    served.go.notify_one();
    let response = running.await.unwrap();
    assert_eq!(statuses(&response), [200]);
    assert!(response.contains("connection: close"), "{response}");
    assert!(served.server.await.unwrap(), "everything finished");
}

/// The client cannot know about the shutdown, and must not retry a POST automatically.
#[tokio::test]
async fn request_in_flight_at_shutdown_gets_a_response() {
    let served = serve_for_test(TIMEOUT).await;
    let mut clients = Vec::new();
    for _ in 0..20 {
        clients.push(TcpStream::connect(served.addr).await.unwrap());
    }
    served.stopper.stop();
    for client in &mut clients {
        client.write_all(b"GET /fields HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    }
    for mut client in clients {
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        assert_eq!(statuses(&response), [200]);
        assert!(response.contains("connection: close"), "{response}");
    }
    assert!(served.server.await.unwrap(), "everything finished");
}

#[tokio::test]
async fn a_request_that_does_not_end_is_cut_off_after_the_bound() {
    let served = serve_for_test(Duration::from_millis(1)).await;
    let _running = tokio::spawn(exchange(served.addr, b"GET /wait HTTP/1.1\r\nHost: a\r\n\r\n"));
    served.reached.notified().await;
    served.stopper.stop();
    assert!(!served.server.await.unwrap(), "one was cut off");
}

#[tokio::test(start_paused = true)]
async fn unread_response_ends_its_connection_and_frees_its_memory() {
    let served = serve_for_test(TIMEOUT).await;
    let mut client = served.connect(HttpVersion::Http1);
    client.write_all(b"GET /large HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    client.read_exact(&mut [0]).await.unwrap();
    assert_eq!(served.memory.taken(), LARGE);
    time::sleep(write_timeout::STALL_MAX - Duration::from_secs(1)).await;
    assert_eq!(served.memory.taken(), LARGE);
    time::sleep(Duration::from_secs(2)).await;
    assert_eq!(served.memory.taken(), 0);
    let mut rest = Vec::new();
    client.read_to_end(&mut rest).await.unwrap();
    assert!(rest.len() < LARGE);
}

#[tokio::test(start_paused = true)]
async fn slow_reader_gets_the_whole_response() {
    let served = serve_for_test(TIMEOUT).await;
    let mut client = served.connect(HttpVersion::Http1);
    client.write_all(b"GET /large HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    let (mut taken, mut bytes) = (0, [0; 4096]);
    while taken < LARGE {
        taken += client.read(&mut bytes).await.unwrap();
        time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(served.memory.taken(), 0);
}

#[tokio::test(start_paused = true)]
async fn half_closed_client_still_gets_a_response() {
    let served = serve_for_test(TIMEOUT).await;
    let two = "POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nab\
               GET /wait HTTP/1.1\r\nHost: a\r\n\r\n";
    let mut client = served.connect(HttpVersion::Http1);
    client.write_all(two.as_bytes()).await.unwrap();
    client.shutdown().await.unwrap();
    served.reached.notified().await;
    time::sleep(Duration::from_secs(20)).await;
    served.go.notify_one();
    let began = time::Instant::now();
    let mut response = String::new();
    client.read_to_string(&mut response).await.unwrap();
    assert_eq!(statuses(&response), [200, 200], "{response}");
    assert!(response.ends_with("waited"));
    assert_eq!(began.elapsed(), Duration::ZERO, "the connection ends with the answer");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_may_be_gone_is_not_waited_for() {
    let served = serve_for_test(TIMEOUT).await;
    let mut client = served.connect(HttpVersion::Http1);
    client.write_all(b"GET /wait HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    served.reached.notified().await;
    client.shutdown().await.unwrap();
    let began = time::Instant::now();
    assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(began.elapsed().as_secs(), 30);
}

#[tokio::test(start_paused = true)]
async fn client_that_uploads_before_reading_receives_the_rejection() {
    let served = serve_for_test(TIMEOUT).await;
    let mut client = served.connect(HttpVersion::Http1);
    let head = format!("POST /refuse HTTP/1.1\r\nHost: a\r\nContent-Length: {LARGE}\r\n\r\n");
    for _ in 0..2 {
        client.write_all(head.as_bytes()).await.unwrap();
        for _ in 0..LARGE / 1024 {
            client.write_all(&[b'x'; 1024]).await.unwrap();
        }
    }
    let (mut responses, mut bytes) = (String::new(), [0; 1024]);
    while statuses(&responses) != [413, 413] {
        let length = client.read(&mut bytes).await.unwrap();
        assert!(length > 0, "{responses}");
        responses += str::from_utf8(&bytes[..length]).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn unwanted_body_is_drained_briefly_and_never_requested() {
    let served = serve_for_test(TIMEOUT).await;
    for (expect, seconds) in [("", 2), ("Expect: 100-continue\r\n", 0)] {
        let mut client = served.connect(HttpVersion::Http1);
        let fields = format!("Host: a\r\nContent-Length: 9\r\n{expect}");
        let request = format!("POST /refuse HTTP/1.1\r\n{fields}\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        let (mut response, began) = (String::new(), time::Instant::now());
        client.read_to_string(&mut response).await.unwrap();
        assert_eq!(statuses(&response), [413], "{response}");
        assert_eq!(began.elapsed().as_secs(), seconds, "{response}");
    }
}

#[tokio::test(start_paused = true)]
async fn client_receives_the_rejection_of_its_head_while_still_sending() {
    let served = serve_for_test(TIMEOUT).await;
    for fields in ["Idempotency-Key: \u{1}", "Host: b", "Transfer-Encoding: chunked", "Upgrade: x"]
    {
        let mut client = served.connect(HttpVersion::Http1);
        let fields = format!("Host: a\r\n{fields}\r\nContent-Length: {LARGE}\r\n");
        client.write_all(format!("POST /echo HTTP/1.1\r\n{fields}\r\n").as_bytes()).await.unwrap();
        time::sleep(Duration::from_secs(1)).await;
        client.write_all(&vec![b'x'; LARGE]).await.expect(fields.as_str());
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        assert_problem(&response, if fields.contains("Upgrade") { 501 } else { 400 });
    }
}

#[tokio::test]
async fn tls_required_error_allows_every_origin() {
    let allowed = axum::middleware::map_response(async |mut response: Response| {
        response.headers_mut().insert("allowed", HeaderValue::from_static("yes"));
        response
    });
    let take =
        async |request: axum::extract::Request| HeaderProbe::reply(&request).unwrap_or_default();
    let router = tls_only(Router::new().fallback(take).layer(allowed).into());
    let client =
        Client { address: ([127, 0, 0, 1], 1).into(), secure: false, names: Arc::default() };
    let origin = Some(HeaderValue::from_static("https://a.example"));
    let refused = Problem::new(Code::HeadTooLarge, "too large").into_response();
    let response = local_response::with_cors(&router, client, origin, refused).await;
    assert_eq!(
        (response.status().as_u16(), &response.headers()["allowed"]),
        (431, &"yes".parse().unwrap())
    );
}
