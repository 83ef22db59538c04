//! The HAProxy file for the gateways of a new cluster.

use std::path::Path;

/// `scripts/reference.sh` derives it from `docs/gateways/haproxy.cfg`.
const TEMPLATE: &str = include_str!("haproxy.cfg");

/// Repeats each line about the first server for every one of `hosts`.
pub(super) fn configuration(hosts: &[String], ca_file: &Path) -> String {
    let lines = TEMPLATE.split_inclusive('\n').flat_map(|line| {
        if line.contains("node-1 $HOST1") {
            let servers = hosts.iter().zip(1..).map(|(host, id)| format!("node-{id} {host}"));
            servers.map(|server| line.replace("node-1 $HOST1", &server)).collect()
        } else if line.contains("$HOST") {
            Vec::new()
        } else {
            let quoted = format!("'{}'", ca_file.to_string_lossy().replace('\'', r"'\''"));
            vec![line.replace("$PWD/ca.pem", &quoted)]
        }
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_backend_lists_every_host_and_a_path_stays_one_word() {
        let hosts = Vec::from_iter((1..=5).map(|id| format!("n{id}.test")));
        let text = configuration(&hosts, Path::new("/ann's #1/ca.pem"));
        assert_eq!(text.matches("server node-5 n5.test:8080").count(), 4, "{text}");
        assert!(text.contains(r"ca-file '/ann'\''s #1/ca.pem'") && !text.contains('$'), "{text}");
    }
}
