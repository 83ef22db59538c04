//! Reads TLS settings: certificates, keys and trusted CAs.

use std::collections::BTreeSet;

use http::Uri;
use http::uri::Scheme;

use super::{beside, warn_if_readable};
use crate::config::syntax::section::Section;
use crate::config::{PeerTlsSettings, Process};
use crate::net::file_watch::Files;
use crate::net::tls::fitness::{self, DialedNode, PeerDemands};
use crate::net::tls::{
    ClientCertFiles, ClientCerts, ClientTls, PeerFiles, PeerIdentity, ServerFiles,
};

impl Process {
    /// What the other processes require of this one's certificate, if it has `[peer_tls]`.
    pub(crate) fn peer_demands(&self) -> Option<PeerDemands> {
        let node = self.node.as_ref().map(|node| DialedNode {
            id: node.id,
            configured: self.cluster.addresses.get(&node.id).cloned(),
            data_dir: node.data_dir.clone(),
        });
        Some(PeerDemands { files: self.peer_tls.as_ref()?.files.clone(), node })
    }

    /// Why peers or clients would reject the certificates in this process's files.
    pub(super) fn certificate_flaws(&self) -> BTreeSet<String> {
        let demands = self.peer_demands();
        let gateway = self.gateway.iter().flat_map(|gateway| &gateway.tls);
        let listeners = self.api.tls.iter().chain(gateway).map(|tls| &tls.cert_file);
        let files = listeners.chain(self.peer_tls.iter().map(|tls| &tls.files.cert_file));
        files.flat_map(|file| fitness::flaws_of_file(file, demands.as_ref())).collect()
    }
}

/// Reads a listener's optional `tls`. Validates the files too, because the listener cannot start
/// without them.
pub(super) fn of_listener(listener: &Section<'_>) -> Option<Option<ServerFiles>> {
    let Some(section) = listener.table("tls") else {
        return (!listener.has("tls")).then_some(None);
    };
    let file = |name| section.text(name).map(|it| it.map(|it| beside(section.findings.file(), it)));
    let cert_file = section.require("cert_file", file("cert_file"));
    let key_file = section.require("key_file", file("key_file"));
    let ca_file = file("client_ca_file");
    let choices = [("required", ClientCerts::Required), ("optional", ClientCerts::Optional)];
    let certs = section.choice("client_certs", &choices);
    if certs.is_some() && !section.has("client_ca_file") {
        section.wrong_value("client_certs", "needs a \"client_ca_file\"");
    }
    let certs = section.effective("client_certs", certs, ClientCerts::Required);
    section.finish();
    if ca_file.is_none() && section.has("client_ca_file") {
        return None;
    }
    let (key_file, certs) = (key_file?, certs?.value);
    let files = ServerFiles {
        cert_file: cert_file?.value,
        key_file: key_file.value,
        client_ca: ca_file.map(|file| (file.value, certs)),
    };
    warn_if_readable(section.findings, &key_file.at, &files.key_file);
    match files.read() {
        Ok(_) => Some(Some(files)),
        Err(error) => {
            listener.wrong_value("tls", &error.to_string());
            None
        }
    }
}

/// `[peer_tls]`, which may be absent.
pub(super) fn of_peers(process: &Section<'_>) -> Option<Option<PeerTlsSettings>> {
    let Some(section) = process.table("peer_tls") else {
        return (!process.has("peer_tls")).then_some(None);
    };
    let file = |name| {
        let text = section.require(name, section.text(name));
        text.map(|it| it.map(|it| beside(section.findings.file(), it)))
    };
    let (cert_file, key_file, ca_file) = (file("cert_file"), file("key_file"), file("ca_file"));
    let allow_plaintext = section.flag("allow_plaintext").is_some_and(|flag| flag.value);
    section.finish();
    let key_file = key_file?;
    warn_if_readable(section.findings, &key_file.at, &key_file.value);
    let files = PeerFiles {
        cert_file: cert_file?.value,
        key_file: key_file.value,
        ca_file: ca_file?.value,
    };
    let identity = PeerIdentity { files, is_node: process.has("node") };
    match identity.read() {
        Ok(_) => Some(Some(PeerTlsSettings { files: identity.files, allow_plaintext })),
        Err(error) => {
            process.wrong_value("peer_tls", &error.to_string());
            None
        }
    }
}

/// Loads the upstream's trusted CAs from a file, or from the system by default.
pub(super) fn of_upstream(
    section: &Section<'_>,
    upstream: Option<&Uri>,
) -> Option<Option<ClientTls>> {
    const CA_FILE: &str = "upstream_ca_file";
    let ca_file = section.text(CA_FILE);
    let secure = upstream?.scheme() == Some(&Scheme::HTTPS);
    if ca_file.is_none() && section.has(CA_FILE) {
        return None;
    }
    if !secure {
        if ca_file.is_some() {
            section.wrong_value(CA_FILE, "needs an \"upstream\" with https");
            return None;
        }
        return Some(None);
    }
    let setting = if ca_file.is_some() { CA_FILE } else { "upstream" };
    let ca_file = ca_file.map(|file| beside(section.findings.file(), file.value));
    match ClientTls::new(ca_file.as_deref(), None) {
        Ok(tls) => Some(Some(tls)),
        Err(error) => {
            section.wrong_value(setting, &error.to_string());
            None
        }
    }
}

/// Adds the upstream's client certificate to `tls`, if one is configured.
pub(super) fn with_client_cert(section: &Section<'_>, tls: Option<ClientTls>) -> Option<ClientTls> {
    const CERT_FILE: &str = "upstream_cert_file";
    const KEY_FILE: &str = "upstream_key_file";
    if !section.has(CERT_FILE) && !section.has(KEY_FILE) {
        return tls;
    }
    let [cert_file, key_file] = [CERT_FILE, KEY_FILE].map(|name| {
        let text = section.require(name, section.text(name));
        text.map(|it| it.map(|it| beside(section.findings.file(), it)))
    });
    let (cert_file, key_file) = (cert_file?.value, key_file?);
    warn_if_readable(section.findings, &key_file.at, &key_file.value);
    let Some(tls) = tls else {
        section.wrong_value(CERT_FILE, "needs a valid \"upstream\" with https");
        return None;
    };
    let presenting = tls.presenting(ClientCertFiles { cert_file, key_file: key_file.value });
    presenting.map_err(|error| section.wrong_value(CERT_FILE, &error.to_string())).ok()
}
