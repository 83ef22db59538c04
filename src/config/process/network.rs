//! Host names and peer TLS options of a process file, and warnings about plaintext traffic.

use std::collections::BTreeMap;

use cluster::{Address, Addresses, NodeId};

use super::address::{host_and_port, is_loopback};
use crate::config::syntax::limits::NODE_IDS;
use crate::config::syntax::section::Section;

/// The table and setting of each listener.
const LISTENERS: [(&str, &str); 3] =
    [("node", "peer_listen"), ("api", "listen"), ("gateway", "listen")];

/// What the socket addresses and TLS files in [`Process`](crate::config::Process) cannot express.
#[derive(Clone, Debug, Default)]
pub(crate) struct NetworkOptions {
    /// The addresses in `peers`.
    pub(crate) peers: Addresses,
    /// The zones in `peers`.
    pub(crate) zones: BTreeMap<NodeId, String>,
    /// The listeners that are configured with a host name, by table.
    pub(crate) named_listeners: BTreeMap<&'static str, Address>,
    /// `allow_plaintext` of `[peer_tls]`.
    pub(crate) allow_plaintext: bool,
}

impl NetworkOptions {
    /// Skips invalid settings, which make the file fail to load anyway.
    pub(crate) fn read(root: &Section<'_>) -> Self {
        let peer = |peer: &Section<'_>| {
            Some((NodeId(peer.number("id", NODE_IDS)?.value), host_and_port(peer, "addr")?.value))
        };
        let zone = |peer: &Section<'_>| {
            Some((NodeId(peer.number("id", NODE_IDS)?.value), peer.text("zone")?.value.to_owned()))
        };
        let named = |(table, setting)| {
            let address = host_and_port(&root.table(table)?, setting)?.value;
            address.host_name().is_some().then_some((table, address))
        };
        let peers = root.table("cluster").and_then(|it| it.tables("peers", "peer", None));
        let allow_plaintext = root.table("peer_tls").and_then(|it| it.flag("allow_plaintext"));
        Self {
            peers: peers.iter().flatten().filter_map(peer).collect(),
            zones: peers.iter().flatten().filter_map(zone).collect(),
            named_listeners: LISTENERS.into_iter().filter_map(named).collect(),
            allow_plaintext: allow_plaintext.is_some_and(|flag| flag.value),
        }
    }
}

/// Warns about unencrypted backups and traffic beyond loopback, and about unfinished rotations.
pub(crate) fn audit(root: &Section<'_>) {
    let (options, findings) = (NetworkOptions::read(root), root.findings);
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
    if let Some(tls) = root.table("peer_tls").filter(|_| options.allow_plaintext) {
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
