//! A node in a real memory cgroup.

use std::cell::Cell;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

use futures_util::future::join_all;

use super::{Host, SECRET};
use crate::support::http::Order;
use crate::support::policy::policy;
use crate::support::upstream::{Upstream, whole};
use crate::support::{fresh_key, run, run_within, until};

const SKIP: &str = "memory-limit: the machine has no memory cgroup that the test may divide";

/// A child of the test's own cgroup. It is removed on drop.
struct Cgroup(PathBuf);

impl Cgroup {
    fn with_limit(limit: &str) -> Option<Self> {
        fs::read_to_string("/proc/self/cgroup").ok()?.lines().find_map(|line| {
            let (controllers, own) = line.split_once(':')?.1.split_once(":/")?;
            let file = match controllers {
                "memory" => "memory.limit_in_bytes",
                "" => "memory.max",
                _ => return None,
            };

            let group =
                Self(Path::new("/sys/fs/cgroup").join(controllers).join(own).join(fresh_key()));
            fs::create_dir(&group.0).ok()?;
            let mut file = fs::File::options().write(true).open(group.0.join(file)).ok()?;
            file.write_all(limit.as_bytes()).ok()?;
            Some(group)
        })
    }

    /// A script that starts a node in this group.
    fn serve(&self) -> String {
        format!(r#"echo $$ >'{}/cgroup.procs'; exec "$0" serve"#, self.0.display())
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        drop(fs::remove_dir(&self.0));
    }
}

/// Fails unless the list in `ALLOWED_SKIPS` has this test.
fn skip() {
    let allowed = env::var_os("ALLOWED_SKIPS").map(|list| fs::read_to_string(list).unwrap());
    assert!(allowed.unwrap_or_default().contains(SKIP), "{SKIP}; see ALLOWED_SKIPS in .ci/run");
    // The harness would hide the output of a macro.
    io::stderr().write_all(format!("SKIPPED {SKIP}\n").as_bytes()).unwrap();
}

#[test]
#[ignore = "needs root and a memory cgroup"]
fn node_behind_a_stuck_api_refuses_what_would_exceed_its_limit() {
    let Some(cgroup) = Cgroup::with_limit("160M") else { return skip() };
    run(async {
        let upstream = Upstream::start().await;
        let host = Host::new(&upstream);
        let node = host.spawn_by_script(&cgroup.serve());
        node.ready().await;

        // Together, these bodies exceed the limit, but fit the budget of a process without one.
        let keys = Vec::from_iter((0..200).map(|_| fresh_key()));
        let body = format!("\"{}\"", "x".repeat(900_000));
        let answered = Cell::new(0);
        let client = async |(key, turn): (&String, u32)| {
            tokio::time::sleep(Duration::from_millis(10) * turn).await;
            let response =
                Order::new(key).path("/orders?gated").body(&body).try_post(node.gateway).await;
            answered.set(answered.get() + 1);
            response.expect("the node survives").status
        };
        let api = async {
            let are_decided = || async { answered.get() + upstream.ledger().len() >= keys.len() };
            until("every request runs or is refused", are_decided).await;
            upstream.release();
        };
        let (statuses, ()) = tokio::join!(join_all(keys.iter().zip(0..).map(client)), api);

        for (key, status) in keys.iter().zip(statuses) {
            let outcome = (status.as_u16(), upstream.executions(key));
            assert!(matches!(outcome, (201, 1) | (503, 0)), "{outcome:?}");
        }
        assert!((1..keys.len()).contains(&upstream.ledger().len()));
        assert_eq!(Order::new("later").body(&body).deliver(node.gateway).await.status, 201);
    });
}

#[test]
#[ignore = "needs root and a memory cgroup"]
fn node_stores_large_responses_that_all_arrive_at_once() {
    let Some(cgroup) = Cgroup::with_limit("160M") else { return skip() };
    // An unoptimized build needs about a minute of processor time to encrypt and replay these.
    run_within(Duration::from_secs(600), async {
        let upstream = Upstream::start().await;
        let body = bytes::Bytes::from_iter((0..1_040_000).map(|_| rand::random()));
        upstream.on("/orders", move |_, _| http::Response::new(whole(body.clone())));

        let mut host = Host::new(&upstream);
        let timeouts = "lease = '1m'\nanswer_within = '5m'\nmax_execution = '5m'\n";
        let rules = policy(&["a"], &format!("[defaults]\nmax_snapshot = '1MiB'\n{timeouts}"));
        fs::write(host.path("policy.toml"), rules).unwrap();
        host.set("ONCEGATE_SECRET", SECRET);
        host.set("ONCEGATE_POLICY", "policy.toml");
        let node = host.spawn_by_script(&cgroup.serve());
        node.ready().await;

        let orders =
            Vec::from_iter((0..54).map(|_| Order::new(&fresh_key()).path("/orders?gated")));
        let api = async {
            until("every request runs", || async { upstream.ledger().len() == orders.len() }).await;
            upstream.release();
        };
        let clients = join_all(orders.iter().map(|order| order.try_post(node.gateway)));
        let (responses, ()) = tokio::join!(clients, api);

        for (order, response) in orders.iter().zip(responses) {
            assert_eq!(response.expect("the node survives").status, 200);
            assert!(order.deliver(node.gateway).await.is_replay());
        }
    });
}
