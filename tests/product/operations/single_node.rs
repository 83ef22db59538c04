//! `oncegate serve` without a process file, as a hosting platform runs it.

mod copies;
mod memory_limit;
mod moves;
mod redeploys;
mod restarts;
mod service;
mod volumes;

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Output};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use http::Method;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::cluster::Node;
use crate::support::http::{Order, send};
use crate::support::links::Links;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const SECRET: &str = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";

/// A service's volume and variables.
struct Host {
    folder: TempDir,
    environment: Vec<(&'static str, String)>,
}

/// One deploy, on new ports. It is killed on drop.
struct Instance {
    process: Child,
    gateway: SocketAddr,
    log: PathBuf,
}

impl Host {
    fn new(upstream: &Upstream) -> Self {
        let mut host = Self { folder: tempfile::tempdir().unwrap(), environment: Vec::new() };
        host.set("ONCEGATE_UPSTREAM", format!("http://{}", upstream.address));
        host.set("ONCEGATE_DATA_DIR", "volume");
        host.set("ONCEGATE_API_LISTEN", "127.0.0.1:0");
        host.set("ONCEGATE_EPHEMERAL", true);
        host
    }

    fn set(&mut self, name: &'static str, value: impl ToString) {
        self.environment.push((name, value.to_string()));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
        command.args(arguments.split_whitespace()).current_dir(&self.folder);
        command.env_clear().envs(self.environment.clone());
        command
    }

    fn spawn_at(&self, gateway: SocketAddr, options: &str) -> Instance {
        self.launch(self.command(&format!("serve {options}")), gateway)
    }

    /// Starts the node from a shell script, which gets the binary as `$0`.
    fn spawn_by_script(&self, script: &str) -> Instance {
        let mut command = Command::new("/bin/sh");
        command.args(["-ec", script, env!("CARGO_BIN_EXE_oncegate")]).current_dir(&self.folder);
        command.env_clear().envs(self.environment.clone());
        self.launch(command, Node::reserve().gateway)
    }

    fn launch(&self, mut command: Command, gateway: SocketAddr) -> Instance {
        let log = self.path(&fresh_key());
        command.env("ONCEGATE_LISTEN", gateway.to_string()).stderr(File::create(&log).unwrap());
        Instance { process: command.spawn().unwrap(), gateway, log }
    }

    fn spawn(&self, options: &str) -> Instance {
        self.spawn_at(Node::reserve().gateway, options)
    }

    async fn deploy(&self, options: &str) -> Instance {
        let instance = self.spawn(options);
        instance.ready().await;
        instance
    }

    async fn refuses(&self, options: &str, words: &str) {
        let mut instance = self.spawn(options);
        assert!(!instance.succeeded().await && instance.log().contains(words), "no {words:?}");
    }

    async fn output(&self, arguments: &str) -> Output {
        let mut command = self.command(arguments);
        tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap()
    }

    async fn cli(&self, arguments: &str) -> String {
        let output = self.output(arguments).await;
        assert!(output.status.success(), "{arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    async fn status(&self) -> Value {
        serde_json::from_str(&self.cli("cluster status --json").await).unwrap()
    }

    async fn backed_up(&self) {
        let called = Instant::now();
        until("the backup is up to date", || async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            let (waited, backup) = (called.elapsed(), self.status().await["backup"].take());
            let lag = Duration::from_millis(backup["lag_ms"].as_u64().unwrap() + 100);
            backup["complete_until"].is_string() && lag < waited
        })
        .await;
    }
}

impl Instance {
    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    async fn logs(&self, words: &str) {
        until(&format!("the log has {words:?}"), || async { self.log().contains(words) }).await;
    }

    async fn health(&self, endpoint: &str) -> u16 {
        let path = format!("/.well-known/oncegate/{endpoint}");
        send(self.gateway, Method::GET, &path, &[], "").await.map_or(0, |it| it.status.as_u16())
    }

    async fn ready(&self) {
        until("the node is ready", || async { self.health("readyz").await == 200 }).await;
    }

    async fn succeeded(&mut self) -> bool {
        until("the node exits", || std::future::ready(self.process.try_wait().unwrap().is_some()))
            .await;
        self.process.wait().unwrap().success()
    }

    fn terminate(&self) {
        kill(Pid::from_raw(self.process.id().try_into().unwrap()), Signal::SIGTERM).unwrap();
    }

    async fn stop(mut self) {
        self.terminate();
        assert!(self.succeeded().await);
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
        if std::thread::panicking() {
            println!("{}", self.log());
        }
    }
}

#[test]
fn overlapping_deploy_takes_over_the_keys() {
    run(async {
        let upstream = Upstream::start().await;
        let (host, order) = (Host::new(&upstream), Order::new("k"));
        let old = host.deploy("").await;
        assert_eq!(host.status().await["healing"]["under_replicated"], json!([]));
        assert!(old.log().contains("a lost disk forgets"));
        let new = host.spawn("");
        new.logs("waiting for the process").await;
        assert_eq!(order.deliver(old.gateway).await.status, 201);
        old.stop().await;
        new.ready().await;
        assert!(order.deliver(new.gateway).await.is_replay());
        let refreshed = Order::new("k").tenant("a, with a new token");
        assert_eq!(refreshed.post(new.gateway).await.code(), "key-reused");
        assert_eq!(new.health("readyz/traffic").await, 200);
        assert_eq!((upstream.ledger().len(), upstream.reads()), (1, 0));

        let api = fs::read_to_string(host.path("volume/api-address")).unwrap().parse().unwrap();
        let headers = [("authorization", "Bearer dev-admin")];
        let response = send(api, Method::GET, "/v1/admin/cluster", &headers, "").await;
        assert_eq!(response.unwrap().status, 401);
    });
}

#[test]
fn lost_disk_is_restored_with_only_the_variables() {
    for secret in ["", SECRET] {
        run(async {
            let upstream = Upstream::start().await;
            let (mut host, order) = (Host::new(&upstream), Order::new("k"));
            host.set("ONCEGATE_SECRET", secret);
            host.set("ONCEGATE_BACKUP", "backup");
            host.refuses("", "mount or create it").await;
            fs::create_dir(host.path("backup")).unwrap();
            if secret.is_empty() {
                host.refuses("", "needs an encryption key").await;

                // Only a cluster that is already established may back up without a key.
                host.set("ONCEGATE_BACKUP", "");
                host.deploy("").await.stop().await;
                host.set("ONCEGATE_BACKUP", "backup");
            }
            let lost = host.deploy("").await;
            assert_eq!(order.deliver(lost.gateway).await.status, 201);
            host.backed_up().await;
            drop(lost);
            fs::remove_dir_all(host.path("volume")).unwrap();

            if !secret.is_empty() {
                host.set("ONCEGATE_SECRET", "ab".repeat(32));
                host.spawn("").logs("oncegate cluster restore").await;
                host.set("ONCEGATE_SECRET", secret);
            }
            let new = host.spawn("");
            new.logs("oncegate cluster restore").await;
            assert_eq!((new.health("healthz").await, new.health("readyz").await), (200, 503));
            assert_eq!(order.try_post(new.gateway).await.unwrap().status, 503);
            // Not even root can write there, as in a container with a read-only root.
            host.set("TMPDIR", "/proc");
            host.cli("cluster restore backup --config volume/oncegate.toml").await;
            new.ready().await;
            assert!(order.deliver(new.gateway).await.is_replay());
            assert_eq!(upstream.ledger().len(), 1);
            let is_tied = || async { secret.is_empty() || host.path("volume/key-id").exists() };
            until("the directory is tied to its secret", is_tied).await;
        });
    }
}

#[test]
fn backup_and_restore_find_the_node_by_its_data_directory() {
    run(async {
        let upstream = Upstream::start().await;
        let host = Host::new(&upstream);
        let order = Order::new("k");
        let lost = host.deploy("").await;
        assert_eq!(order.deliver(lost.gateway).await.status, 201);
        let mistyped = host.output("cluster backup copy --data-dir volumes").await;
        assert!(String::from_utf8_lossy(&mistyped.stderr).contains("has not run in volumes"));
        let unnamed = host.command("cluster backup copy").env_remove("ONCEGATE_DATA_DIR").output();
        assert_eq!(unnamed.unwrap().status.code(), Some(2));
        host.cli("cluster backup copy --data-dir volume").await;
        drop(lost);
        fs::remove_dir_all(host.path("volume")).unwrap();

        // Without the flag, the variable ONCEGATE_DATA_DIR names the directory.
        let new = host.deploy("").await;
        host.cli("cluster restore copy").await;
        assert!(order.deliver(new.gateway).await.is_replay());
        assert_eq!(upstream.ledger().len(), 1);
    });
}

#[test]
fn missing_bucket_is_not_taken_for_an_empty_one() {
    run(async {
        let (upstream, s3) = (Upstream::start().await, crate::support::s3::MockS3::start().await);
        s3.bucket().is_missing = true;
        let mut host = Host::new(&upstream);
        for (name, value) in crate::support::seaweedfs::CREDENTIALS {
            host.set(name, value);
        }
        host.set("ONCEGATE_SECRET", SECRET);
        let node = host.spawn(&format!("--backup {}", s3.url()));
        let notices = || node.log().matches("has not yet seen").count();
        until("the node outwaits a mount", || async { notices() >= 2 }).await;
        assert_eq!(Order::new("k").try_post(node.gateway).await.unwrap().status, 503);
        s3.bucket().is_missing = false;
        assert_eq!(Order::new("k").deliver(node.gateway).await.status, 201);
        assert_eq!(upstream.ledger().len(), 1);
    });
}

#[test]
fn secret_stays_off_the_disk_and_rotates() {
    run(async {
        let upstream = Upstream::start().await;
        let (mut host, order, next) = (Host::new(&upstream), Order::new("k"), "ab".repeat(32));
        host.set("ONCEGATE_SECRET", SECRET);
        assert_eq!(order.deliver(host.deploy("").await.gateway).await.status, 201);
        for file in fs::read_dir(host.path("volume")).unwrap() {
            assert!(!fs::read_to_string(file.unwrap().path()).unwrap_or_default().contains(SECRET));
        }
        for (wrong, words) in [("", "lacks the key"), (&next, "lacks the key"), ("x", "32 bytes")] {
            host.set("ONCEGATE_SECRET", wrong);
            host.refuses("", words).await;
        }
        host.set("ONCEGATE_SECRET", format!("decrypt:{SECRET},{next}"));
        host.refuses("", "the first value encrypts").await;
        host.set("ONCEGATE_SECRET", format!("{next},decrypt:{SECRET}"));
        host.set("PREVIOUS", SECRET);
        host.refuses("--set cluster.previous_secret_file=env:PREVIOUS", "admits a value").await;
        assert!(order.deliver(host.deploy("").await.gateway).await.is_replay());

        host.set("ONCEGATE_SECRET", format!("{next}, {SECRET}\r\n"));
        let node = host.deploy("").await;
        assert!(order.deliver(node.gateway).await.is_replay());
        node.logs("2 values of env:ONCEGATE_SECRET admit nodes").await;
        assert_eq!(upstream.ledger().len(), 1);
    });
}

#[test]
fn wrong_options_are_named() {
    run(async {
        let host = Host::new(&Upstream::start().await);
        fs::create_dir_all(host.path("dev/node-1")).unwrap();
        fs::write(host.path("dev/node-1/node"), "").unwrap();
        for (options, words) in [
            ("--upstream localhost:1", "--upstream: must be http"),
            ("--upstream http://localhost:1 --listen 0.0.0.0:1", "this gateway itself"),
            ("--data-dir dev", "oncegate dev"),
            ("--data-dir 'volume'", "quotes"),
            ("--data-dir volume --config 1.toml", "cannot be used with"),
            ("--data-dir ~/oncegate", "write the full path"),
            ("--data-dir $HOME/oncegate", "write the full path"),
            ("--data-dir %h/oncegate", "write the full path"),
            ("--node-id 2", "--join"),
            ("--advertise 127.0.0.1:1", "ONCEGATE_SECRET"),
            ("--set gateway.answer_from=proxy", "answers_from"),
            ("--set node.id=2", "cannot change"),
        ] {
            host.refuses(options, words).await;
        }
        assert!(!host.path("volume/data").exists() && !host.path("~").exists());
    });
}

#[test]
fn serve_and_bench_warn_only_in_an_unoptimized_build() {
    run(async {
        let host = Host::new(&Upstream::start().await);
        let node = host.deploy("").await;
        until("the start is logged", async || node.log().contains("serving")).await;
        let bench = format!(
            "bench replays --gateway {} --api-key bench --connections 1 --seconds 1 --warm-up 0",
            node.gateway
        );
        let printed = String::from_utf8(host.output(&bench).await.stderr).unwrap();

        for output in [node.log(), printed] {
            assert_eq!(output.contains("is not optimized"), cfg!(unoptimized), "{output}");
        }
    });
}

#[test]
fn existing_folder_named_tilde_keeps_its_keys() {
    run(async {
        let host = Host::new(&Upstream::start().await);
        assert_eq!(Order::new("k").deliver(host.deploy("").await.gateway).await.status, 201);
        fs::create_dir(host.path("~")).unwrap();
        fs::rename(host.path("volume"), host.path("~/oncegate")).unwrap();
        let node = host.deploy("--data-dir ~/oncegate").await;
        assert!(Order::new("k").deliver(node.gateway).await.is_replay());
    });
}

#[test]
fn node_founds_no_cluster_that_the_next_deploy_would_lose() {
    run(async {
        let upstream = Upstream::start().await;
        let mut host = Host::new(&upstream);
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        host.set("ONCEGATE_DATA_DIR", memory.path().display());
        host.set("ONCEGATE_EPHEMERAL", false);
        host.refuses("", "For a trial, pass --ephemeral").await;

        // Once the cluster exists, refusing it would save no key.
        for options in ["--ephemeral", ""] {
            let node = host.deploy(options).await;
            assert_eq!(Order::new("k").deliver(node.gateway).await.status, 201);
        }
        assert_eq!(upstream.ledger().len(), 1);
    });
}

#[test]
fn replicas_are_listed_in_options_or_in_the_variable() {
    run(async {
        let replicas = [Upstream::start().await, Upstream::start().await];
        let [first, second] = replicas.each_ref().map(|api| format!("http://{}", api.address));
        let mut host = Host::new(&replicas[0]);
        let uses_both = async |node: Instance| {
            let before = replicas.each_ref().map(|api| api.ledger().len());
            until("both replicas get orders", || async {
                assert_eq!(Order::new(&fresh_key()).deliver(node.gateway).await.status, 201);
                replicas.iter().zip(before).all(|(api, before)| api.ledger().len() > before)
            })
            .await;
        };
        uses_both(host.deploy(&format!("--upstream {first} --upstream {second}")).await).await;

        // These are the arguments of the container image, unless this machine has the file.
        host.set("ONCEGATE_UPSTREAM", format!("{first}, {second}"));
        let image = "--config /etc/oncegate/oncegate.toml --idle-when-removed";
        let has_file = fs::exists("/etc/oncegate/oncegate.toml").unwrap_or(true);
        uses_both(host.deploy(if has_file { "" } else { image }).await).await;
    });
}

#[test]
fn request_that_loops_gets_an_error_and_keeps_its_key_free() {
    run(async {
        let upstream = Upstream::start().await;
        let host = Host::new(&upstream);
        let gateway = Node::reserve().gateway;
        let links = Links::start(vec![gateway; 2]);
        let balancer = links.address(0, 1);
        until("the balancer listens", || async { TcpStream::connect(balancer).is_ok() }).await;
        for path in ["", "/api"] {
            let node = host.spawn_at(gateway, &format!("--upstream http://{balancer}{path}"));
            node.ready().await;
            let read = send(gateway, Method::GET, "/orders", &[], "").await.unwrap();
            for response in [read, Order::new("k").post(gateway).await] {
                assert_eq!(response.status, 502, "{response:?}");
                assert!(response.text().contains("upstream_host"), "{response:?}");
            }
        }
        assert_eq!(Order::new("k").deliver(host.deploy("").await.gateway).await.status, 201);
    });
}

/// Starts the first node of a running cluster on an empty disk, with an empty backup location.
async fn assert_founds_no_second_cluster(host: &Host, advertise: &str, order: &Order) {
    fs::create_dir(host.path("empty")).unwrap();
    let node = host.spawn(&format!("{advertise} --backup empty"));
    node.logs("start with --join").await;
    assert_eq!(node.health("readyz/traffic").await, 503);
    assert_eq!(order.try_post(node.gateway).await.unwrap().status, 503);
    for command in ["restore copy", "start-empty --reason test"] {
        let output = host.output(&format!("cluster {command} --config volume/oncegate.toml")).await;
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("still running"), "{error}");
    }
    drop(node);
    fs::remove_dir_all(host.path("volume")).unwrap();
}

#[test]
fn node_grows_to_three_under_traffic_and_can_then_be_replaced() {
    run(async {
        let upstream = Upstream::start().await;
        let mut hosts = [(); 3].map(|()| Host::new(&upstream));
        let peers = [(); 4].map(|()| Node::reserve().peer);
        let first = hosts[0].deploy("").await;
        let (gateway, is_grown) = (first.gateway, AtomicBool::new(false));
        let mut orders = vec![Order::new("early")];
        assert_eq!(orders[0].deliver(gateway).await.status, 201);
        hosts.iter_mut().for_each(|host| host.set("ONCEGATE_SECRET", SECRET));
        let advertise = format!("--advertise {}", peers[0]);
        let add = async |id: usize, host: &Host, member: &Host| {
            let own = peers[id - 1];
            let node = host.spawn(&format!("--node-id {id} --advertise {own} --join {}", peers[0]));
            member
                .cli(&format!("cluster add-node --id {id} --addr {own} --region main --wait 1m"))
                .await;
            node.ready().await;
            node
        };
        let traffic = async {
            while !is_grown.load(Ordering::SeqCst) {
                let order = Order::new(&fresh_key());
                let succeeds =
                    || async { order.try_post(gateway).await.is_ok_and(|it| it.status == 201) };
                until("the order succeeds", succeeds).await;
                orders.push(order);
                tokio::time::sleep(Duration::from_millis(30)).await;
            }
        };
        let growth = async {
            first.stop().await;
            let first = hosts[0].spawn_at(gateway, &advertise);
            first.ready().await;
            let nodes =
                [first, add(2, &hosts[1], &hosts[0]).await, add(3, &hosts[2], &hosts[0]).await];
            hosts[0].cli("cluster safe-to-stop --wait 1m").await;
            is_grown.store(true, Ordering::SeqCst);
            nodes
        };
        let ((), [first, second, _third]) = tokio::join!(traffic, growth);
        hosts[0].cli("cluster backup copy --config volume/oncegate.toml").await;
        drop(first);
        hosts[0].refuses("", "pass --advertise again").await;
        fs::remove_dir_all(hosts[0].path("volume")).unwrap();
        hosts[0].refuses(&advertise, "second cluster").await;
        assert_founds_no_second_cluster(&hosts[0], &advertise, &orders[0]).await;
        assert_eq!(Order::new("late").deliver(second.gateway).await.status, 201);
        let fourth = add(4, &hosts[0], &hosts[1]).await;
        for order in &orders {
            assert!(order.deliver(fourth.gateway).await.is_replay());
        }
        assert_eq!(upstream.ledger().len(), orders.len() + 1);
    });
}

#[test]
fn init_puts_a_generated_policy_in_valid_folders() {
    run(async {
        let host = Host::new(&Upstream::start().await);
        let api = json!({ "openapi": "3.1.0", "paths": { "/orders": { "post": {} } } });
        fs::write(host.path("api.json"), api.to_string()).unwrap();
        let generated = host.cli("policy from-openapi api.json").await;
        fs::write(host.path("policy.toml"), &generated).unwrap();
        host.cli(
            "cluster init shop --folders --policy policy.toml --backup /mnt/backups/shop \
             --node 127.0.0.1:1=a --node localhost:2=b --node [::1]:3=c",
        )
        .await;
        for node in ["node-1", "node-2", "node-3"] {
            host.cli(&format!("config check {node}/oncegate.toml {node}/policy.toml")).await;
            let read = |name: &str| fs::read_to_string(host.path(node).join(name));
            let added = read("policy.toml").unwrap().strip_prefix(&generated).unwrap().to_owned();
            assert!(added.contains("required_key") && added.contains("[[admin]]"));
            assert!(read("oncegate.service").unwrap().contains("/mnt/backups/shop"));
            assert!(read("ca.key").is_err() && read("admin.token").is_err());
        }
    });
}

#[test]
fn new_directory_listens_on_both_families_and_an_older_one_on_ipv4() {
    run(async {
        let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
        let upstream = Upstream::start().await;
        let host = Host::new(&upstream);
        for is_new in [true, false] {
            let free = std::net::TcpListener::bind("0.0.0.0:0").unwrap().local_addr().unwrap();
            let port = free.port();
            let log = host.path(&fresh_key());
            let mut command = host.command("serve");
            command.env("PORT", port.to_string()).stderr(File::create(&log).unwrap());
            let gateway = SocketAddr::from(([127, 0, 0, 1], port));
            let instance = Instance { process: command.spawn().unwrap(), gateway, log };
            instance.ready().await;

            assert_eq!(Order::new(&fresh_key()).post(gateway).await.status, 201);
            assert_eq!(upstream.ledger().last().unwrap().headers["x-forwarded-for"], "127.0.0.1");
            assert_eq!(TcpStream::connect(("::1", port)).is_ok(), is_new && has_ipv6);

            instance.stop().await;
            if is_new {
                // Earlier releases did not write this file.
                fs::remove_file(host.path("volume/both-families")).unwrap();
            }
        }
    });
}
