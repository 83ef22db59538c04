//! Unprotected requests get the same response through the gateway as from the API itself.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::support::app::App;
use crate::support::cluster::Setup;
use crate::support::http::{parse, raw};
use crate::support::policy::{api_key, policy};
use crate::support::run;
use crate::support::upstream::Upstream;

fn request(head: &str) -> Vec<u8> {
    format!("{head}\r\nconnection: close\r\ncontent-length: 4\r\n\r\n<\"`>").into_bytes()
}

#[test]
#[ignore = "needs FastAPI"]
fn unusual_requests_reach_the_api() {
    run(async {
        let app = App::fastapi().await;
        let shadow = "[[operation]]\nmatch = 'POST /mirror/shadow'\nmode = 'shadow'";
        let cluster = Setup::single(policy(&["a"], shadow), app.address).start().await;
        let long = "x".repeat(12_000);
        for head in [
            "POST /mirror/<`\">?filter={\"a\":\"<`>\"} HTTP/1.1\r\nhost: a",
            &format!("POST /mirror/?q={} HTTP/1.1\r\nhost: a", "\"".repeat(4000)),
            &format!("POST /mirror/{long} HTTP/1.1\r\nhost: a"),
            &format!("POST /mirror/shadow?{long} HTTP/1.1\r\nhost: a\r\nidempotency-key: k"),
            &format!("POST /mirror/ HTTP/1.1\r\nhost: a{}", "\r\nx: y".repeat(900)),
            "POST /mirror/ HTTP/1.1\r\nhost: a\r\nauthorization: a\r\nauthorization: b",
            "POST /mirror/ HTTP/1.1\r\nhost: a\r\nupgrade: TLS/1.2\r\nconnection: upgrade",
            "POST /mirror/ HTTP/1.1\r\nhost:",
            "POST /mirror/ HTTP/1.1\r\nhost: a:",
            "POST /mirror/ HTTP/1.0",
        ] {
            let direct = raw(app.address, &request(head)).await;
            let proxied = raw(cluster.gateway(0), &request(head)).await;
            assert_eq!([direct.status, proxied.status], [200, 200], "{head:.80}");
            assert_eq!(proxied.body, direct.body);
        }
    });
}

#[test]
fn ambiguous_requests_are_rejected_and_upgrades_do_not_bypass_keys() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(policy(&["a"], ""), upstream.address).start().await;
        let keyed =
            format!("host: a\r\nidempotency-key: k\r\nauthorization: Bearer {}", api_key("a"));
        let upgrade =
            format!("POST / HTTP/1.1\r\n{keyed}\r\nupgrade: websocket\r\nconnection: upgrade");
        for (head, status) in [
            ("POST / HTTP/1.1\r\nhost: a\r\nhost: b", 400),
            ("POST / HTTP/1.1\r\nhost: a@b", 400),
            ("POST http://b/ HTTP/1.1\r\nhost: a", 400),
            ("POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked", 400),
            ("post / HTTP/1.1\r\nhost: a", 405),
            (&format!("POST / HTTP/1.1\r\n{keyed}\r\nauthorization: b"), 400),
            (&format!("POST /{} HTTP/1.1\r\n{keyed}", "x".repeat(9000)), 414),
            (&upgrade, 201),
            (&upgrade, 201),
        ] {
            assert_eq!(raw(cluster.gateway(0), &request(head)).await.status, status, "{head:.80}");
        }
        assert_eq!(upstream.ledger().len(), 1);
        assert!(!upstream.ledger()[0].headers.contains_key("upgrade"));
    });
}

#[test]
fn configured_timeouts_apply_only_without_progress() {
    run(async {
        let upstream = Upstream::start().await;
        let mut setup = Setup::single(policy(&["a"], ""), upstream.address);
        setup.gateway = "upstream_response_timeout = '5s'\nclient_idle_timeout = '4s'".into();
        let cluster = setup.start().await;
        let slow_upload = async {
            let mut stream = TcpStream::connect(cluster.gateway(0)).await.unwrap();
            stream
                .write_all(b"PUT / HTTP/1.1\r\nhost: a\r\ncontent-length: 60\r\n\r\n")
                .await
                .unwrap();
            for _ in 0..60 {
                sleep(Duration::from_millis(100)).await;
                stream.write_all(b"x").await.unwrap();
            }
            let mut received = Vec::new();
            let closed = timeout(Duration::from_secs(60), stream.read_to_end(&mut received)).await;
            closed.expect("the idle connection is closed").unwrap();
            parse(&received)
        };
        let held = request("POST /?hold=170000 HTTP/1.1\r\nhost: a");
        let (uploaded, held) = tokio::join!(slow_upload, raw(cluster.gateway(0), &held));
        assert_eq!([uploaded.status, held.status], [201, 504]);
    });
}
