//! Runs the deployment guide and the files in `deploy/` on hosts made of Linux namespaces. The
//! scenarios are in `tests/apps/deploy`.

use std::env;
use std::process::Command;

use crate::support::tools;

/// Private namespaces without a route out. Ending them ends every process in them.
const UNSHARE: [&str; 6] = ["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"];

fn scenario(script: &str, programs: &[&str]) -> Option<()> {
    let python = tools::python("deploy")?;
    let mut path: Vec<_> = env::split_paths(&env::var_os("PATH").unwrap()).collect();
    for program in ["unshare", "nsenter", "ip", "openssl", "curl", "jq"].iter().chain(programs) {
        path.push(tools::program(program)?.parent().unwrap().to_owned());
    }
    if !Command::new("unshare").args(UNSHARE).arg("true").output().unwrap().status.success() {
        return tools::skip("creating namespaces needs root");
    }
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
    Some(())
}

#[test]
fn all_nodes_move_to_new_ip_addresses_under_load_with_no_failed_key() {
    scenario("move_nodes.py", &[]);
}

#[test]
fn the_deployment_guide_gives_a_cluster_with_host_names_tls_and_encryption() {
    scenario("guide.py", &["systemd-analyze", "useradd", "setpriv", "prometheus"]);
}

#[test]
fn the_compose_file_starts_a_cluster() {
    scenario("compose.py", &["docker-compose", "node", "setpriv"]);
}

#[test]
fn the_helm_chart_starts_a_cluster_and_replaces_a_lost_node() {
    scenario("chart.py", &["helm", "setpriv"]);
}

#[test]
fn the_version_shows_the_commit() {
    let output = Command::new(env!("CARGO_BIN_EXE_oncegate")).arg("--version").output().unwrap();
    let (version, commit) = (env!("CARGO_PKG_VERSION"), env!("ONCEGATE_COMMIT"));
    assert_eq!(String::from_utf8_lossy(&output.stdout), format!("oncegate {version} ({commit})\n"));
}
