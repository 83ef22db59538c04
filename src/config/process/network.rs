//! Warnings about plaintext traffic.

use super::address::{host_and_port, is_loopback};
use crate::config::syntax::section::Section;

/// Warns about unencrypted backups and traffic beyond loopback, and about unfinished rotations.
pub(crate) fn audit(root: &Section<'_>) {
    let findings = root.findings;
    // The peer port always has TLS.
    for table in ["api", "gateway"] {
        let Some(section) = root.table(table) else { continue };
        if let Some(listen) = host_and_port(&section, "listen")
            && !section.has("tls")
            && !is_loopback(&listen.value)
        {
            let message = format!(
                "[{table}] listens on {} without TLS; set \"tls\", unless the network encrypts \
                 the traffic",
                listen.value
            );
            findings.warn(&listen.at, "listener-without-tls", message);
        }
    }
    if let Some(backup) = root.table("backup").filter(|_| !root.has("encryption")) {
        let message = "the backup holds responses in clear, and a new cluster refuses to start; \
                       add [encryption]";
        findings.warn(&backup.place("url"), "backup-without-key", message);
    }
    let Some(cluster) = root.table("cluster") else { return };
    if let Some(tls) = root.table("peer_tls")
        && tls.flag("allow_plaintext").is_some_and(|flag| flag.value)
    {
        let message = "peers can connect without a certificate; remove \"allow_plaintext\" once \
                       every process has [peer_tls]";
        findings.warn(&tls.place("allow_plaintext"), "peers-without-tls", message);
    }
    if let Some(previous) = cluster.text("previous_secret_file") {
        let message = "the previous secret is still accepted; remove \"previous_secret_file\" \
                       once every process has the new one";
        findings.warn(&previous.at, "previous-secret", message);
    }
}
