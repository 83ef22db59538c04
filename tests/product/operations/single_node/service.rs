//! A node as a systemd unit runs it: on a prepared directory, with notifications and priorities.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::time::Duration;

use tokio::net::UnixDatagram;
use tokio::time::timeout;

use super::{Host, SECRET};
use crate::support::cluster::Node;
use crate::support::upstream::Upstream;
use crate::support::{run, tools, until};

const SERVE: &str = "--config node-1.toml --policy policy.toml --require-prepared";
const PREPARE: &str = "cluster prepare --config node-1.toml";
const FOUNDED: &str = "a new cluster was founded";

/// Stands in for systemd's notification socket.
struct Manager {
    socket: UnixDatagram,
    received: Vec<String>,
}

impl Manager {
    fn of(host: &mut Host) -> Self {
        let path = host.path("notify");
        host.set("NOTIFY_SOCKET", path.display());
        Self { socket: UnixDatagram::bind(path).unwrap(), received: Vec::new() }
    }

    fn has(&self, words: &str) -> bool {
        self.received.iter().any(|message| message.contains(words))
    }

    async fn receives(&mut self, words: &str) {
        let mut buffer = [0; 4096];
        while !self.has(words) {
            let next = timeout(Duration::from_secs(90), self.socket.recv(&mut buffer)).await;
            let length = next.unwrap_or_else(|_| panic!("no {words:?} in {:?}", self.received));
            self.received.push(String::from_utf8_lossy(&buffer[..length.unwrap()]).into_owned());
        }
    }
}

/// A host with the files of the first of `nodes` members.
async fn first_of(nodes: usize) -> Host {
    let host = Host::new(&Upstream::start().await);
    let members: Vec<_> =
        (0..nodes).map(|_| format!("--node {}=eu", Node::reserve().gateway)).collect();
    host.cli(&format!("cluster init shop {}", members.join(" "))).await;

    let file = host.path("node-1.toml");
    let text = fs::read_to_string(&file).unwrap() + "[api]\nlisten = \"127.0.0.1:0\"\n";
    fs::write(file, text).unwrap();
    host
}

#[test]
fn only_a_prepared_directory_starts_and_only_its_first_start_warns() {
    run(async {
        let mut host = first_of(1).await;
        host.refuses(SERVE, PREPARE).await;
        host.refuses("--require-prepared", "its volume is mounted").await;
        assert!(!host.output(&format!("{PREPARE} --no-create")).await.status.success());
        assert!(!host.path("data").exists() && !host.path("volume").exists());

        let mut manager = Manager::of(&mut host);
        for is_first in [true, false] {
            assert_eq!(host.cli(PREPARE).await.contains("created an empty store"), is_first);
            let mut node = host.spawn(SERVE);
            manager.receives("READY=1").await;
            manager.receives("STATUS=ready").await;
            node.terminate();
            assert!(node.succeeded().await);
            assert_eq!(node.log().contains(FOUNDED), is_first);
            manager.received.clear();
        }

        // An empty mount point takes the volume's place.
        fs::rename(host.path("data"), host.path("unmounted")).unwrap();
        fs::create_dir_all(host.path("data/1")).unwrap();
        host.refuses(SERVE, "its volume is mounted").await;
        manager.receives("its volume is mounted").await;
        assert!(!manager.has("READY=1"));
    });
}

#[test]
fn the_first_of_three_nodes_has_started_before_it_has_a_quorum() {
    run(async {
        let mut host = first_of(3).await;
        let mut manager = Manager::of(&mut host);
        let node = host.spawn("--config node-1.toml");

        for words in ["EXTEND_TIMEOUT_USEC=", "READY=1", "STATUS=not ready: "] {
            manager.receives(words).await;
        }
        node.terminate();
        manager.receives("STATUS=stopping").await;
    });
}

#[test]
fn lines_have_priorities_only_on_the_journals_stream() {
    run(async {
        let host = Host::new(&Upstream::start().await);
        let serve = |stream: &str, options: &str| {
            host.spawn_by_script(&format!(
                r#"export JOURNAL_STREAM=$(stat -Lc %d:%i {stream}); exec "$0" serve {options}"#
            ))
        };

        for (stream, start) in [("/dev/stderr", "<3>oncegate: "), (".", "oncegate: ")] {
            let mut failed = serve(stream, "--require-prepared");
            assert!(!failed.succeeded().await);
            assert!(failed.log().starts_with(start));
        }

        let node = serve("/dev/stderr", "");
        for (words, start) in [(FOUNDED, "<4>{"), ("\"serving\"", "<6>{")] {
            node.logs(words).await;
            assert!(node.log().lines().any(|it| it.contains(words) && it.starts_with(start)));
        }
    });
}

#[test]
fn operator_files_work_in_both_directories() {
    run(async {
        let host = Host::new(&Upstream::start().await);
        let node = host.deploy("").await;

        for (earlier, folder) in ["volume", "volume/data"].into_iter().enumerate() {
            for name in ["accept-rollback", "accept-divergence"] {
                let file = host.path(folder).join(name);
                fs::write(&file, "").unwrap();
                let accepts = |it: &&str| it.contains("operator override") && it.contains(name);
                until("the node takes the file", || async {
                    node.log().lines().filter(accepts).count() > earlier
                })
                .await;
                assert!(!file.exists());
            }
        }
    });
}

#[test]
fn operator_file_from_before_a_start_counts_unless_an_earlier_release_left_it() {
    run(async {
        let host = Host::new(&Upstream::start().await);
        let file = host.path("volume/accept-rollback");
        host.deploy("").await.stop().await;
        fs::write(&file, "").unwrap();
        host.deploy("").await.logs("operator override").await;

        fs::remove_file(host.path("volume/data/operator-files")).unwrap();
        fs::write(&file, "").unwrap();
        let node = host.deploy("").await;
        node.logs("deleted a signal file").await;
        assert!(!file.exists() && !node.log().contains("operator override"));
    });
}

#[test]
#[ignore = "needs root"]
fn a_low_port_names_the_missing_capability() {
    run(async {
        let host = Host::new(&Upstream::start().await);
        let mut node = host.spawn_by_script(&format!(
            r#"exec unshare -n {} --bounding-set=-net_bind_service --inh-caps=-all \
               "$0" serve --listen 127.0.0.1:443"#,
            tools::program("setpriv").display()
        ));

        assert!(!node.succeeded().await);
        assert!(node.log().contains("AmbientCapabilities=CAP_NET_BIND_SERVICE"));
    });
}

#[test]
#[ignore = "needs root"]
fn what_root_adds_to_a_backup_belongs_to_the_backups_user() {
    const USER: u32 = 1_000_680_000;
    run(async {
        let mut host = Host::new(&Upstream::start().await);
        host.set("ONCEGATE_SECRET", SECRET);
        let index = host.path("backup/index");
        fs::create_dir_all(&index).unwrap();
        chown(&index, Some(USER), None).unwrap();
        let _node = host.deploy("--backup backup").await;

        until("the user owns a new object", || async {
            let mut objects = fs::read_dir(&index).unwrap().flatten();
            objects.any(|object| object.metadata().is_ok_and(|it| it.uid() == USER))
        })
        .await;
    });
}
