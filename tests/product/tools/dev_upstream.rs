//! `oncegate dev --upstream` with cookies that change between retries.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::access::passthrough_auth::post;
use crate::support::http::{Order, send};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

const ALICE: (&str, &str) = ("authorization", "Bearer alice");
const OLD_COOKIE: (&str, &str) = ("cookie", "session=1");
const NEW_COOKIE: (&str, &str) = ("cookie", "session=2; theme=dark");

/// A running process, killed on drop.
struct Dev {
    process: Child,
    gateway: SocketAddr,
}

impl Dev {
    fn start(folder: &Path, upstream: &Upstream, more: &[&str]) -> Self {
        let mut process = Command::new(env!("CARGO_BIN_EXE_oncegate"))
            .args(["dev", "--nodes=1", "--listen=127.0.0.1:0", "--api=127.0.0.1:0"])
            .arg(format!("--upstream=http://{}", upstream.address))
            .args(more)
            .current_dir(folder)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(fs::File::create(folder.join("stderr")).unwrap())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines().map(Result::unwrap);
        let line = lines.find(|line| line.starts_with("  gateway")).unwrap();
        let address = line.split_whitespace().nth(1).unwrap().trim_start_matches("http://");
        Self { process, gateway: address.parse().unwrap() }
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

#[test]
fn dev_prints_the_block_of_each_route_once() {
    run(async {
        let (upstream, folder) = (Upstream::start().await, tempfile::tempdir().unwrap());
        let dev = Dev::start(folder.path(), &upstream, &[]);
        let printed = || fs::read_to_string(folder.path().join("stderr")).unwrap();

        for path in ["/first", "/second"] {
            let headers = [("idempotency-token", "k")];
            send(dev.gateway, http::Method::POST, path, &headers, "").await.unwrap();
            let row = format!("! POST {path}");
            until("the route has its block", async || printed().contains(&row)).await;
        }
        for (text, times) in [("POST /first", 1), ("misspelled-key", 2), ("unprotected:", 0)] {
            assert_eq!(printed().matches(text).count(), times, "{text}: {}", printed());
        }
    });
}

#[test]
fn changed_credential_never_executes_again() {
    run(async {
        let (upstream, folder) = (Upstream::start().await, tempfile::tempdir().unwrap());
        let dev = Dev::start(folder.path(), &upstream, &[]);
        assert_eq!(post(dev.gateway, "/token", &[ALICE]).await.status, 201);
        for retry in [&[("authorization", "Bearer refreshed")][..], &[ALICE, NEW_COOKIE]] {
            assert_eq!(post(dev.gateway, "/token", retry).await.code(), "key-reused");
        }
        assert!(post(dev.gateway, "/token", &[ALICE]).await.is_replay());

        assert_eq!(post(dev.gateway, "/session", &[OLD_COOKIE]).await.status, 201);
        let retry = post(dev.gateway, "/session", &[NEW_COOKIE]).await;
        assert_eq!((&*retry.code(), &retry.json()["executed"]), ("key-reused", &"unknown".into()));
        assert!(post(dev.gateway, "/session", &[OLD_COOKIE]).await.is_replay());
        assert_eq!(upstream.executions("k"), 2);
    });
}

#[test]
fn keys_of_earlier_built_in_policies_replay_after_an_upgrade() {
    replay_after_upgrade_from("stable");
    replay_after_upgrade_from("mixed");
}

/// Release 0.2.0 has the `mode` "stable", and 0.12.0 has "mixed".
fn replay_after_upgrade_from(mode: &str) {
    run(async {
        let (upstream, folder) = (Upstream::start().await, tempfile::tempdir().unwrap());
        let released = include_str!("../../../src/cli/dev/dev.toml").to_owned()
            + &include_str!("../../../src/cli/dev/passthrough.toml").replace("rotating", mode);
        fs::write(folder.path().join("released.toml"), released).unwrap();
        let starts: [&[&str]; 3] = [&["--policy=released.toml"], &[], &[]];
        for arguments in starts {
            let dev = Dev::start(folder.path(), &upstream, arguments);
            for headers in [&[ALICE][..], &[ALICE, OLD_COOKIE], &[OLD_COOKIE]] {
                let path = format!("/{}/{}", headers.len(), headers[0].0);
                let response = post(dev.gateway, &path, headers).await;
                let expected = (201, arguments.is_empty());
                assert_eq!((response.status.as_u16(), response.is_replay()), expected, "{path}");
            }
        }
        assert_eq!(upstream.executions("k"), 3);
    });
}

#[test]
fn set_changes_the_gateway_and_refuses_what_it_cannot_change() {
    run(async {
        let upstream = Upstream::start().await;
        let folder = tempfile::tempdir().unwrap();
        for (setting, error) in [
            ("gateway.answer_from=proxy", "answers_from"),
            ("gateway.listen=127.0.0.1:0", "cannot change"),
            ("node.id=2", "cannot change"),
            ("proxy", "NAME=VALUE"),
        ] {
            let output = Command::new(env!("CARGO_BIN_EXE_oncegate"))
                .args(["dev", "--listen=127.0.0.1:0", "--api=127.0.0.1:0", "--set", setting])
                .current_dir(&folder)
                .output()
                .unwrap();
            assert!(String::from_utf8_lossy(&output.stderr).contains(error), "{output:?}");
        }

        let dev = Dev::start(folder.path(), &upstream, &["--set=gateway.max_request_body=1KiB"]);
        assert_eq!(post(dev.gateway, "/small", &[ALICE]).await.status, 201);
        let large = Order::new("large").body(&"1".repeat(2000));
        assert_eq!(large.post(dev.gateway).await.code(), "body-too-large");
    });
}
