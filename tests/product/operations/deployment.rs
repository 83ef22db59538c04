//! Runs the deployment guide and the files in `deploy/` on hosts made of Linux namespaces. The
//! scenarios are in `tests/apps/deploy`.

use std::env;
use std::process::Command;

use crate::support::tools;

/// Private namespaces without a route out. Ending them ends every process in them.
const UNSHARE: [&str; 6] = ["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"];

fn scenario(script: &str, programs: &[&str]) {
    let python = tools::python("deploy");
    let mut path: Vec<_> = env::split_paths(&env::var_os("PATH").unwrap()).collect();
    for program in ["unshare", "nsenter", "ip", "openssl", "curl", "jq"].iter().chain(programs) {
        path.push(tools::program(program).parent().unwrap().to_owned());
    }
    let probe = Command::new("unshare").args(UNSHARE).arg("true").output().unwrap();
    assert!(probe.status.success(), "creating namespaces needs root");
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new("unshare")
        .args(UNSHARE)
        .arg(python)
        .arg("-B")
        .arg(tools::app("deploy").join(script))
        .arg(env!("CARGO_BIN_EXE_oncegate"))
        .env_clear()
        .env("PATH", env::join_paths(path).unwrap())
        .env("HOME", folder.path())
        .current_dir(&folder)
        .output()
        .unwrap();
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
}

#[test]
#[ignore = "needs root"]
fn all_nodes_move_to_new_ip_addresses_under_load_with_no_failed_key() {
    scenario("move_nodes.py", &[]);
}

#[test]
#[ignore = "needs root, systemd, HAProxy and Prometheus"]
fn the_guide_deploys_operates_and_restores_three_hosts() {
    scenario("guide.py", &["systemd-analyze", "useradd", "setpriv", "haproxy", "prometheus"]);
}

#[test]
#[ignore = "needs root"]
fn the_page_on_flags_restores_one_node_and_grows_it_to_three() {
    scenario("one_node.py", &[]);
}

#[test]
#[ignore = "needs root and Docker Compose"]
fn the_compose_file_starts_a_cluster() {
    scenario("compose.py", &["docker-compose", "node", "setpriv"]);
}

#[test]
#[ignore = "needs root and Helm"]
fn the_helm_chart_starts_a_cluster_and_replaces_a_lost_node() {
    scenario("chart.py", &["helm", "setpriv"]);
}

#[test]
fn the_version_shows_the_commit() {
    let output = Command::new(env!("CARGO_BIN_EXE_oncegate")).arg("--version").output().unwrap();
    let head = || {
        let git = Command::new("git").args(["rev-parse", "--short=12", "HEAD"]).output().ok()?;
        (cfg!(working_copy) && git.status.success()).then(|| String::from_utf8(git.stdout).unwrap())
    };
    let commit = option_env!("ONCEGATE_COMMIT").map(str::to_owned).or_else(head);
    let commit = commit.as_deref().map_or("unknown commit", str::trim);
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(String::from_utf8_lossy(&output.stdout), format!("oncegate {version} ({commit})\n"));
}
