//! Exchanges that real servers and clients have with nginx, written out byte by byte.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::Method;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::access::encryption::{ENCRYPTION, write_keys};
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, parse, raw, send};
use crate::support::policy::{api_key, policy};
use crate::support::{run, until};

pub(crate) const CREATED: &str =
    "HTTP/1.1 201 Created\r\nconnection: close\r\ncontent-length: 2\r\n\r\nok";
const INCOMPLETE: &str = "500 Failed\r\nidempotency-journal: incomplete; database=\"\"";

/// Answers each request once it has read the head, and closes the connection.
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    heads: Arc<Mutex<Vec<String>>>,
}

impl Server {
    pub(crate) async fn start(respond: fn(&str) -> Vec<u8>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self { address: listener.local_addr().unwrap(), heads: Arc::default() };
        let heads = Arc::clone(&server.heads);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Self::answer(stream, respond, Arc::clone(&heads)));
            }
        });
        server
    }

    async fn answer(
        stream: TcpStream,
        respond: fn(&str) -> Vec<u8>,
        heads: Arc<Mutex<Vec<String>>>,
    ) {
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await.unwrap_or(0) == 0 {
                return;
            }
        }
        let response = respond(&head);
        heads.lock().unwrap().push(head);
        drop(stream.write_all(&response).await);
    }

    pub(crate) fn heads(&self) -> Vec<String> {
        self.heads.lock().unwrap().clone()
    }

    async fn behind(&self, rules: &str, gateway: &str) -> Cluster {
        let setup = Setup::single(policy(&["a"], rules), self.address);
        Setup { gateway: gateway.to_owned(), ..setup }.start().await
    }
}

/// A `POST` without a body, with these further header lines.
fn post(lines: &str) -> Vec<u8> {
    let credential = format!("Authorization: Bearer {}\r\n", api_key("a"));
    format!("POST /orders HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{credential}{lines}\r\n")
        .into_bytes()
}

#[track_caller]
fn assert_has_lines(head: &str, starts: &[&str]) {
    for start in starts {
        assert!(head.lines().any(|line| line.starts_with(start)), "{start}\n{head}");
    }
}

#[test]
fn refusal_of_an_upload_arrives_although_the_server_has_not_read_the_body() {
    run(async {
        let refuse = |_: &str| CREATED.replace("201 Created", "401 Unauthorized").into_bytes();
        let server = Server::start(refuse).await;
        let cluster = server.behind("", "max_request_body = '8MiB'").await;

        let body = vec![b'x'; 8_000_000];
        for number in 0..20 {
            // A 401 releases the key, so every attempt reaches the server.
            let key = if number % 2 == 0 { "Idempotency-Key: k\r\n" } else { "" };
            let head = post(&format!("{key}Content-Length: {}\r\n", body.len()));
            let response = raw(cluster.gateway(0), &[&head[..], &body].concat()).await;
            assert_eq!((response.status.as_u16(), &*response.text()), (401, "ok"), "{number}");
        }
        assert_eq!(server.heads().len(), 20);
    });
}

#[test]
fn upload_that_is_cut_off_without_a_whole_response_leaves_its_outcome_unknown() {
    run(async {
        let respond = |head: &str| match head.contains("silent") {
            true => Vec::new(),
            false => b"HTTP/1.1 201 Created\r\n\r\n{\"only\":\"the close ends it".to_vec(),
        };
        let server = Server::start(respond).await;
        let cluster = server.behind("", "max_request_body = '8MiB'").await;

        for key in ["silent", "unframed"] {
            let order = Order::new(key).body(&"x".repeat(8_000_000));
            assert_eq!(order.post(cluster.gateway(0)).await.code(), "outcome-unknown", "{key}");
        }
    });
}

#[test]
fn folded_header_is_unfolded_in_a_response_and_refused_in_a_request() {
    run(async {
        let folded = |_: &str| CREATED.replace("Created", "Created\r\nlink: <a>,\r\n\t <b>").into();
        let server = Server::start(folded).await;
        let cluster = server.behind("[defaults]\nstore_headers = ['link']", "").await;

        let keyed = "Idempotency-Key: k\r\n";
        for (lines, is_replay) in [("", false), (keyed, false), (keyed, true)] {
            let response = raw(cluster.gateway(0), &post(lines)).await;
            assert_eq!(response.header("link"), Some("<a>, <b>"), "{response:?}");
            assert_eq!(response.is_replay(), is_replay);
        }
        assert_eq!(raw(cluster.gateway(0), &post("X-Tag: a\r\n b\r\n")).await.status, 400);
        assert_eq!(server.heads().len(), 2);
    });
}

#[test]
fn first_response_keeps_its_reason_phrase_and_a_repeated_type_is_accepted() {
    run(async {
        let server = Server::start(|_| CREATED.replace("201 Created", "299 Placed").into()).await;
        let cluster = server.behind("", "").await;

        let request = post("Idempotency-Key: k\r\nContent-Type: a/b\r\nContent-Type: a/b\r\n");
        for status_line in ["HTTP/1.1 299 Placed\r\n", "HTTP/1.1 299 \r\n"] {
            let mut stream = TcpStream::connect(cluster.gateway(0)).await.unwrap();
            stream.write_all(&request).await.unwrap();
            let mut received = String::new();
            stream.read_to_string(&mut received).await.unwrap();
            assert!(received.starts_with(status_line), "{received}");
        }
        let ambiguous = post("Idempotency-Key: l\r\nContent-Type: a/b\r\nContent-Type: a/c\r\n");
        assert_eq!(raw(cluster.gateway(0), &ambiguous).await.status, 400);
    });
}

/// On Linux, a send buffer of 4 MB wakes its writer after 1.3 MB. That takes over the timeout here.
#[cfg(target_os = "linux")]
#[test]
fn steady_slow_reader_gets_the_whole_response_and_a_stalled_one_is_logged() {
    const BYTES: usize = 20 << 20;
    run(async {
        let server = Server::start(|_| {
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {BYTES}\r\n\r\n");
            [head.as_bytes(), &vec![b'x'; BYTES]].concat()
        })
        .await;
        let cluster = server.behind("", "client_send_timeout = '2s'").await;
        let request = async || {
            let mut stream = TcpStream::connect(cluster.gateway(0)).await.unwrap();
            stream.write_all(&post("")).await.unwrap();
            stream
        };

        let _stalled = request().await;
        let mut stream = request().await;
        let mut received = vec![0; 50 * 25_000];
        for part in received.chunks_mut(25_000) {
            stream.read_exact(part).await.unwrap();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        stream.read_to_end(&mut received).await.unwrap();
        assert_eq!(parse(&received).body.len(), BYTES);
        cluster.logged(0, "a response was cut off").await;
    });
}

#[test]
fn api_gets_each_name_as_the_client_wrote_it_and_the_gateways_own_in_lower_case() {
    run(async {
        let server = Server::start(|_| CREATED.into()).await;
        let cluster = server.behind("[defaults]\nforward.tenant_header = 'X-Tenant'", "").await;

        let sent = "X-Dry-Run: 1\r\nx-DRY-run: 2\r\n";
        let forged = "X-Tenant: b\r\nIdempotency-Fence: 0\r\n";
        for more in ["", "Idempotency-Key: k\r\n", &format!("Idempotency-Key: l\r\n{forged}")] {
            assert_eq!(raw(cluster.gateway(0), &post(&[sent, more].concat())).await.status, 201);
            let head = server.heads().pop().unwrap();
            let names = ["Host:", "Authorization:", "X-Dry-Run: 1", "x-DRY-run: 2", "via:"];
            assert_has_lines(&head, &names);
            if !more.is_empty() {
                assert_has_lines(&head, &["Idempotency-Key:", "idempotency-fence:", "x-tenant: a"]);
            }
        }

        // The spelling is no part of a request's identity.
        let retry = post("IDEMPOTENCY-KEY: k\r\nx-dry-run: 1\r\nx-dry-run: 2\r\n");
        assert!(raw(cluster.gateway(0), &retry).await.is_replay());
    });
}

#[test]
fn auth_endpoint_gets_the_credential_as_the_client_wrote_it_and_our_headers_in_lower_case() {
    for is_path in [true, false] {
        run(async {
            let server = Server::start(|head| match head.contains("\r\nAuthorization: ") {
                true => CREATED.replace("201 Created", "200 OK\r\nx-user: ann").into(),
                false => CREATED.replace("201 Created", "401 Unauthorized").into(),
            })
            .await;
            let origin = if is_path { String::new() } else { format!("http://{}", server.address) };
            let rules = format!(
                "[auth.forward]\nurl = '{origin}/me'\ntenant = 'app'\ncaller_header = 'X-User'\n"
            );
            let cluster = Setup::single(rules, server.address).start().await;
            let forged = "X-FORWARDED-uri: /a\r\nX-Original-METHOD: GET\r\nUSER-agent: b\r\n";
            let request = post(&format!("Idempotency-Key: k\r\n{forged}"));
            let response = raw(cluster.gateway(0), &request).await;
            assert_eq!(response.status, 200, "{response:?}");
            let ours = ["x-forwarded-uri: /orders", "x-original-method: POST", "user-agent: once"];
            assert_has_lines(&server.heads()[0], &ours);
        });
    }
}

#[test]
fn stored_request_is_resent_with_its_names_as_the_client_wrote_them() {
    run(async {
        let server = Server::start(|_| CREATED.replace("201 Created", INCOMPLETE).into()).await;
        let rules = "[[operation]]\nmatch = 'POST /orders'\non_unknown = 'resume'\n\
                     journal = 'always'\nresume_for = '1h'\nanswer_within = '1s'\nlease = '4s'\n";
        let setup = Setup::single(policy(&["a"], rules), server.address);
        let mut cluster = Setup { gateway: ENCRYPTION.to_owned(), ..setup }.prepare();
        write_keys(&cluster, &["ab"]);
        cluster.start(0, &[]);
        cluster.ready().await;

        raw(cluster.gateway(0), &post("Idempotency-Key: k\r\nX-Dry-Run: 1\r\n")).await;
        cluster.kill(0);
        let before = server.heads().len();
        cluster.start(0, &[]);
        until("the request is resent", async || server.heads().len() > before).await;
        assert_has_lines(&server.heads()[before], &["X-Dry-Run: 1", "idempotency-journal:"]);
    });
}

#[test]
fn event_with_half_an_emoji_in_another_member_runs_once() {
    run(async {
        let server = crate::support::upstream::Upstream::start().await;
        let rules = "[[operation]]\nmatch = 'POST /natural'\nnatural_key = ['/id']\n\
            references = ['/id']\nfingerprint.only = ['/id']\n\
            [[operation]]\nmatch = 'POST /field'\nkey_from = ['/id']\n\
            [[operation]]\nmatch = 'POST /scoped'\nscope_by = ['json:/id']\n\
            [[operation]]\nmatch = 'POST /graphql'\nprofile = 'graphql'\nkey_from = ['/id']\n";
        let cluster = Setup::single(policy(&["a"], rules), server.address).start().await;
        let credential = format!("Bearer {}", api_key("a"));

        for path in ["/natural", "/field", "/scoped", "/graphql"] {
            let deliver = async |id: &str, text: &str| {
                let mut headers = vec![("authorization", &*credential)];
                headers.push(("content-type", "application/json"));
                headers.extend((path == "/scoped").then_some(("idempotency-key", "k")));
                let body = format!(r#"{{"id":"{id}","query":"mutation {{ a }}","text":"{text}"}}"#);
                send(cluster.gateway(0), Method::POST, path, &headers, body).await.unwrap()
            };
            let before = server.ledger().len();
            assert_eq!(deliver("a", r"cut \ud83d").await.status, 201, "{path}");
            assert!(deliver("a", r"cut \ud83d").await.is_replay(), "{path}");
            assert_eq!(deliver("b", r"\ude00").await.status, 201, "{path}");

            // The record is that of the same ID in any other body. Only `only` ignores the text.
            let other = deliver("a", "whole").await;
            assert_eq!(other.is_replay(), path == "/natural", "{path}");
            assert_eq!(other.code() == "key-reused", path != "/natural", "{path}");
            assert_eq!(deliver(r"\ud83d", "whole").await.status, 400, "{path}");
            assert_eq!(server.ledger().len() - before, 2, "{path}");
        }
    });
}
