//! Environment variables, host names, security warnings and file modes of a process.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::cluster::Setup;
use crate::support::http::Order;
use crate::support::policy::policy;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

const FILE: &str = r#"[cluster]
name = "test"
shards = "${SHARDS:-2}"
secret_file = "secret"
peers = [{ id = 1, addr = "${PEER:-localhost}:7101" }]
[node]
id_from_ordinal = "${POD:-oncegate-0}"
data_dir = "${D}"
peer_listen = "${LISTEN:-localhost}:7101"
engine_threads = "${ENGINES:-2}"
block_cache = "${CACHE:-1GiB}"
[http]
threads = "${HTTP:-2}"
[api]
listen = "${LISTEN:-[::1]}:7201"
[gateway]
listen = "${GATEWAY:-localhost:8080}"
upstream = "${UPSTREAM:-http://127.0.0.1:3000}"
"#;

/// Whether `config check` accepts [`FILE`] with one more variable, and its output.
fn check(name: &str, value: &str) -> (bool, String) {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("node.toml"), FILE).unwrap();
    fs::write(folder.path().join("secret"), fresh_key()).unwrap();
    fs::set_permissions(folder.path().join("secret"), fs::Permissions::from_mode(0o600)).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
    command.args(["config", "check", "node.toml"]).current_dir(&folder);
    let output = command.env_clear().env("D", "data").env(name, value).output().unwrap();
    (output.status.success(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn config_check_validates_expanded_values() {
    for (name, value, is_valid, expected) in [
        ("D", "", false, "node.toml:8:12: error[environment]: environment variable D is not set"),
        ("SHARDS", "many", false, "must be a whole number, not \"many\""),
        ("SHARDS", "0", false, "must be 1 to 4096"),
        ("ENGINES", "0", false, "\"engine_threads\" must be 1 to 256"),
        ("HTTP", "257", false, "\"threads\" must be 1 to 256"),
        ("CACHE", "64", false, "\"block_cache\" must be a size with a unit"),
        ("POD", "oncegate", false, "must end in an ordinal"),
        ("POD", "pay-2-node-11.nodes.svc", true, "node 12 is not listed"),
        ("GATEWAY", "localhost:7101", false, "localhost:7101 is already used"),
        ("GATEWAY", "edge.invalid:7101", true, "fine"),
        ("GATEWAY", "edge.invalid:3000", true, "fine"),
        ("UPSTREAM", "http://localhost:8080", false, "upstream-is-gateway"),
        ("POD", "3", true, "node 4 is not listed"),
    ] {
        let (accepted, output) = check(name, value);
        assert!(accepted == is_valid && output.contains(expected), "{name}={value}: {output}");
    }
}

#[test]
fn config_check_warns_about_plaintext_beyond_loopback() {
    assert_eq!(check("PEER", "node1.invalid"), (true, "fine\n".to_owned()));
    for (name, value, rule, count) in [
        ("LISTEN", "0.0.0.0", "warning[listener-without-tls]", 1),
        ("LISTEN", "node1.invalid", "warning[listener-without-tls]", 1),
    ] {
        let (accepted, output) = check(name, value);
        assert!(accepted && output.matches(rule).count() == count, "{output}");
    }
}

/// Every file below `directory`.
fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[test]
fn new_and_existing_data_files_are_private() {
    run(async {
        let (upstream, order) = (Upstream::start().await, Order::new(&fresh_key()));
        let mut cluster = Setup::single(policy(&[&order.tenant], ""), upstream.address).prepare();
        for round in ["new", "existing"] {
            cluster.start(0, &[]);
            cluster.ready().await;
            assert_eq!(order.post(cluster.gateway(0)).await.status, 201);
            assert_eq!(cluster.stop(0).await, Some(0));
            let files = files(&cluster.folder.path().join("data/1"));
            assert!(files.len() > 2);
            for file in files {
                let mode = file.metadata().unwrap().permissions().mode() & 0o777;
                assert_eq!(mode, 0o600, "{round} {}", file.display());
                fs::set_permissions(file, fs::Permissions::from_mode(0o644)).unwrap();
            }
        }
    });
}
