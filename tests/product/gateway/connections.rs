//! Which requests share a connection to the API, and where a lost one goes.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::Method;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::send;
use crate::support::{fresh_key, run, until};

const PASSTHROUGH: &str = "[auth.passthrough]\ntenant = 'app'\ncredentials = 'stable'\n";
const FORWARD: &str = "[auth.forward]\nurl = '/me'\ntenant = 'app'\ncaller_header = 'X-User'\n";

#[derive(Clone, Copy)]
enum Closes {
    Never,
    WhenIdle(Duration),
    /// This long after its first response, without reading on.
    AfterCleanup(Duration),
}

/// A server for requests without a body. One that mentions `poison` crashes it.
struct Server {
    address: SocketAddr,
    closes: Closes,
    /// The head of each request, and how many came before it on its connection.
    requests: Mutex<Vec<(String, usize)>>,
    ended: Mutex<usize>,
    crash: Notify,
}

impl Server {
    async fn start(closes: Closes) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Arc::new(Self {
            address: listener.local_addr().unwrap(),
            closes,
            requests: Mutex::default(),
            ended: Mutex::default(),
            crash: Notify::new(),
        });
        tokio::spawn(Arc::clone(&server).listen(listener));
        server
    }

    async fn listen(self: Arc<Self>, listener: TcpListener) {
        let mut connections = tokio::task::JoinSet::new();
        loop {
            let stream = tokio::select! {
                accepted = listener.accept() => accepted.unwrap().0,
                () = self.crash.notified() => break,
            };
            let server = Arc::clone(&self);
            connections.spawn(async move {
                server.serve(BufReader::new(stream)).await;
                *server.ended.lock().unwrap() += 1;
            });
        }
        drop(listener);
    }

    async fn serve(&self, mut stream: BufReader<TcpStream>) -> Option<()> {
        let idle = match self.closes {
            Closes::WhenIdle(idle) => idle,
            Closes::Never | Closes::AfterCleanup(_) => Duration::from_secs(600),
        };
        let mut earlier = 0;
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                timeout(idle, stream.read_line(&mut head)).await.ok()?.ok().filter(|it| *it > 0)?;
            }
            self.requests.lock().unwrap().push((head.clone(), earlier));
            earlier += 1;
            if head.contains("poison") {
                self.crash.notify_one();
                std::future::pending::<()>().await;
            }

            let response = b"HTTP/1.1 200 OK\r\nx-user: ann\r\ncontent-length: 0\r\n\r\n";
            stream.write_all(response).await.ok()?;
            if let Closes::AfterCleanup(cleanup) = self.closes {
                sleep(cleanup).await;
                return None;
            }
        }
    }

    /// For each request that mentions `text`, whether its connection was reused.
    fn reuses(&self, text: &str) -> Vec<bool> {
        let requests = self.requests.lock().unwrap();
        requests.iter().filter(|it| it.0.contains(text)).map(|it| it.1 > 0).collect()
    }
}

async fn start(policy: &str, servers: &[Arc<Server>]) -> Cluster {
    let urls = Vec::from_iter(servers.iter().map(|server| format!("http://{}", server.address)));
    let mut cluster = Setup::single(policy.to_owned(), servers[0].address).prepare();
    cluster.start_with_upstreams(0, &format!("upstream = {urls:?}"));
    cluster.ready().await;
    cluster
}

async fn pay(cluster: &Cluster, credential: &str) -> u16 {
    let key = fresh_key();
    let headers = [("authorization", credential), ("idempotency-key", &*key)];
    send(cluster.gateway(0), Method::POST, "/orders", &headers, "").await.unwrap().status.as_u16()
}

async fn get(cluster: &Cluster, path: &str) -> u16 {
    send(cluster.gateway(0), Method::GET, path, &[], "").await.unwrap().status.as_u16()
}

/// Sends payments whose connections the server closes one after the other.
async fn lone_payments(cluster: &Cluster, server: &Server, count: usize) {
    for sent in 1..=count {
        assert_eq!(pay(cluster, "Token lone").await, 200);
        until("the server closes", async || *server.ended.lock().unwrap() >= sent).await;
    }
}

#[test]
fn read_that_crashes_its_server_reaches_no_other() {
    for policy in [PASSTHROUGH, FORWARD] {
        run(async {
            let servers = [Server::start(Closes::Never).await, Server::start(Closes::Never).await];
            let cluster = start(policy, &servers).await;
            until("both have a connection", async || {
                get(&cluster, "/warm").await;
                servers.iter().all(|server| server.reuses("/warm").contains(&true))
            })
            .await;

            let status = match policy {
                FORWARD => pay(&cluster, "Token poison").await,
                _ => get(&cluster, "/poison").await,
            };
            assert_eq!(status, if policy == FORWARD { 503 } else { 502 });
            let crashed = servers.iter().filter(|server| !server.reuses("poison").is_empty());
            assert_eq!(crashed.count(), 1);
            assert_eq!(pay(&cluster, "Token ann").await, 200);
        });
    }
}

#[test]
fn reuse_resumes_under_load_although_the_server_closes_idle_connections_early() {
    run(async {
        let server = Server::start(Closes::WhenIdle(Duration::from_millis(300))).await;
        let cluster = start(PASSTHROUGH, &[Arc::clone(&server)]).await;
        lone_payments(&cluster, &server, 3).await;

        for _ in 0..30 {
            assert_eq!(pay(&cluster, "Token load").await, 200);
        }
        let reuses = server.reuses("Token load");
        assert!(reuses.iter().filter(|is_reused| **is_reused).count() >= 15, "{reuses:?}");
    });
}

#[test]
fn server_that_is_slow_to_close_loses_no_payment() {
    run(async {
        let server = Server::start(Closes::AfterCleanup(Duration::from_millis(200))).await;
        let cluster = start(PASSTHROUGH, &[Arc::clone(&server)]).await;
        lone_payments(&cluster, &server, 4).await;

        for _ in 0..30 {
            assert_eq!(pay(&cluster, "Token load").await, 200);
            sleep(Duration::from_millis(20)).await;
        }
        cluster.logged(0, "closes connections without notice").await;
    });
}

#[test]
fn connection_that_has_signed_in_with_nego2_gets_no_further_request() {
    run(async {
        let server = Server::start(Closes::Never).await;
        let cluster = start(PASSTHROUGH, &[Arc::clone(&server)]).await;
        assert_eq!(pay(&cluster, "Nego2 YII=").await, 200);
        assert_eq!(get(&cluster, "/account").await, 200);
        assert_eq!(server.reuses("/account"), [false]);
    });
}
