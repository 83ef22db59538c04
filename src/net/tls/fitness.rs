//! Tells whether others would accept a certificate, before it replaces one that they do accept.
//!
//! Open connections hide a bad certificate until they break, and after a renewal they may all break
//! together. Our view of the others can be wrong, however: they may dial another name, or trust
//! other CAs. So a flaw counts against a replacement only if the working certificate is free of it.

use std::mem::discriminant;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use chrono::DateTime;
use cluster::{Address, NodeId, remembered_peers};
use rustls::RootCertStore;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use thiserror::Error;
use webpki::{EndEntityCert, KeyUsage};

use super::expiry::validity;
use super::pem::certificates;
use super::{PeerFiles, provider};

/// A listener often shares the peers' certificate, and its clients then have the same demands.
static OWN_DEMANDS: OnceLock<PeerDemands> = OnceLock::new();

/// What the cluster requires of the certificate in `[peer_tls]`.
pub(crate) struct PeerDemands {
    pub(crate) files: PeerFiles,
    /// `None` for a standalone gateway, whose certificate may have any name.
    pub(crate) node: Option<DialedNode>,
}

/// Where to find the addresses at which peers dial a node.
pub(crate) struct DialedNode {
    pub(crate) id: NodeId,
    /// `None` for a node that has joined later.
    pub(crate) configured: Option<Address>,
    pub(crate) data_dir: PathBuf,
}

/// A reason for which others reject a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
enum Flaw {
    #[error("is not valid before {}; check the clocks of its issuer and of this host", date(*.0))]
    NotYetValid(Duration),
    #[error("expired at {}", date(*.0))]
    Expired(Duration),
    #[error("is not signed by a CA in {}; issue it beside the cluster's ca.key", .0.display())]
    Issuer(PathBuf),
    #[error("does not name the host of {0}, at which the peers dial this node")]
    Name(Address),
}

/// A certificate chain of this process, with the CAs that it was loaded beside.
#[derive(Clone, Debug)]
pub(super) struct Presented {
    pub(super) file: PathBuf,
    chain: Vec<CertificateDer<'static>>,
    /// `None` unless peers verify it.
    roots: Option<RootCertStore>,
    /// It needs the host of one of these, if there are any.
    addresses: Vec<Address>,
    ca_file: PathBuf,
}

impl PeerDemands {
    /// Applies them to everything that this process loads from now on.
    pub(crate) fn register(self) {
        OWN_DEMANDS.get_or_init(|| self);
    }

    fn roots(&self) -> Option<RootCertStore> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(&self.files.ca_file).ok()?);
        Some(roots)
    }
}

impl DialedNode {
    /// The data directory knows of a move, which the configuration may not show.
    fn addresses(&self) -> Vec<Address> {
        let current = remembered_peers(&self.data_dir).remove(&self.id);
        current.into_iter().chain(self.configured.clone()).collect()
    }
}

impl Presented {
    /// A chain that this process has just read from `file`.
    pub(super) fn own(file: &Path, chain: Vec<CertificateDer<'static>>) -> Self {
        Self::new(file, chain, OWN_DEMANDS.get())
    }

    fn new(
        file: &Path,
        chain: Vec<CertificateDer<'static>>,
        demands: Option<&PeerDemands>,
    ) -> Self {
        let demands = demands.filter(|it| it.files.cert_file == file);
        let node = demands.and_then(|it| it.node.as_ref());
        Self {
            file: file.to_owned(),
            chain,
            roots: demands.and_then(PeerDemands::roots),
            addresses: node.map(DialedNode::addresses).unwrap_or_default(),
            ca_file: demands.map(|it| it.files.ca_file.clone()).unwrap_or_default(),
        }
    }

    /// Describes each of its flaws, apart from an expiry, which has warnings of its own.
    pub(super) fn complaints(&self) -> Vec<String> {
        let flaws = self.flaws().into_iter().filter(|flaw| !matches!(flaw, Flaw::Expired(_)));
        flaws.map(|flaw| self.describe(&flaw)).collect()
    }

    /// Says why `next` must not take this certificate's place.
    pub(super) fn objection_to(&self, next: &Self) -> Option<String> {
        // After a move, the working certificate may be as wrong as any other.
        let own = Self { addresses: next.addresses.clone(), ..self.clone() }.flaws();
        if own.iter().any(|flaw| matches!(flaw, Flaw::Expired(_))) {
            return None;
        }

        let is_new = |flaw: &Flaw| own.iter().all(|it| discriminant(it) != discriminant(flaw));
        if let Some(flaw) = next.flaws().into_iter().find(is_new) {
            return Some(next.describe(&flaw));
        }

        // The peers still have certificates and CAs like the working ones.
        let is_cut_off = self.is_trusted_by(self) && !next.is_trusted_by(self);
        (is_cut_off && !self.is_trusted_by(next)).then(|| {
            format!(
                "{} and {} belong to another CA, which the peers do not know. First add the new CA \
                 to every ca_file, beside the old one",
                next.file.display(),
                next.ca_file.display()
            )
        })
    }

    fn describe(&self, flaw: &Flaw) -> String {
        format!("the certificate in {} {flaw}", self.file.display())
    }

    fn flaws(&self) -> Vec<Flaw> {
        let Some(leaf) = self.chain.first() else { return Vec::new() };
        let now = Duration::from_secs(UnixTime::now().as_secs());
        let mut flaws = Vec::new();
        if let Ok(valid) = validity(leaf) {
            flaws.extend((now < valid.start).then_some(Flaw::NotYetValid(valid.start)));
            flaws.extend((now > valid.end).then_some(Flaw::Expired(valid.end)));
        }
        if !self.is_trusted_by(self) {
            flaws.push(Flaw::Issuer(self.ca_file.clone()));
        }
        if !self.addresses.iter().any(|address| names_host(leaf, address)) {
            flaws.extend(self.addresses.first().cloned().map(Flaw::Name));
        }
        flaws
    }

    /// Whether a CA of `verifier` has signed it. Its dates and uses are judged elsewhere.
    fn is_trusted_by(&self, verifier: &Self) -> bool {
        use webpki::Error::{InvalidSignatureForPublicKey, UnknownIssuer};

        let Some(roots) = &verifier.roots else { return true };
        let Some((leaf, intermediates)) = self.chain.split_first() else { return true };
        let Ok(parsed) = EndEntityCert::try_from(leaf) else { return true };
        let Ok(valid) = validity(leaf) else { return true };

        // Verification stops at a wrong date, so choose a right one.
        let now = Duration::from_secs(UnixTime::now().as_secs());
        let verified = parsed.verify_for_usage(
            provider().signature_verification_algorithms.all,
            &roots.roots,
            intermediates,
            UnixTime::since_unix_epoch(now.max(valid.start).min(valid.end)),
            KeyUsage::client_auth(),
            None,
            None,
        );
        // Two CAs of `cluster init` have the same name, so only the signature differs.
        !matches!(verified, Err(UnknownIssuer | InvalidSignatureForPublicKey))
    }
}

/// Describes why others would reject the certificate in `file`.
pub(crate) fn flaws_of_file(file: &Path, demands: Option<&PeerDemands>) -> Vec<String> {
    Presented::new(file, certificates(file).unwrap_or_default(), demands).complaints()
}

fn names_host(leaf: &CertificateDer<'_>, address: &Address) -> bool {
    let Ok(parsed) = ParsedCertificate::try_from(leaf) else { return false };
    address.server_name().is_some_and(|name| verify_server_name(&parsed, &name).is_ok())
}

fn date(unix_time: Duration) -> String {
    let seconds = i64::try_from(unix_time.as_secs()).unwrap_or(i64::MAX);
    DateTime::from_timestamp(seconds, 0).unwrap_or_default().to_string()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, date_time_ymd};

    use super::*;
    use crate::net::tls::tests::Authority;

    const HOST: &str = "node1.example";
    const ALWAYS: [i32; 2] = [2020, 2200];

    fn presented(
        issuer: &Authority,
        trusted: &[&Authority],
        host: &str,
        [start, end]: [i32; 2],
    ) -> Presented {
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        params.not_before = date_time_ymd(start, 1, 1);
        params.not_after = date_time_ymd(end, 1, 1);
        let (cert_file, key_file) = issuer.sign("node", &params);

        let ca_file = issuer.file("trusted.pem");
        let bundle = trusted.iter().flat_map(|it| std::fs::read(it.ca_file()).unwrap());
        std::fs::write(&ca_file, Vec::from_iter(bundle)).unwrap();
        let configured = format!("{HOST}:7101").parse().ok();
        let node = Some(DialedNode { id: NodeId(1), configured, data_dir: issuer.file("data") });
        let files = PeerFiles { cert_file: cert_file.clone(), key_file, ca_file };
        let demands = PeerDemands { files, node };
        Presented::new(&cert_file, certificates(&cert_file).unwrap(), Some(&demands))
    }

    #[test]
    fn working_certificate_objects_to_each_flaw() {
        let [ours, other] = [(); 2].map(|()| Authority::new());
        let working = presented(&ours, &[&ours], HOST, ALWAYS);
        for (next, expected) in [
            (presented(&ours, &[&ours], "node2.example", ALWAYS), "does not name the host"),
            (presented(&other, &[&ours], HOST, ALWAYS), "is not signed by a CA"),
            (presented(&other, &[&other], HOST, ALWAYS), "belong to another CA"),
            (presented(&ours, &[&ours], HOST, [2100, 2200]), "is not valid before 2100"),
            (presented(&ours, &[&ours], HOST, [2020, 2021]), "expired at 2021"),
        ] {
            let objection = working.objection_to(&next).unwrap_or_default();
            assert!(objection.contains(expected), "{expected}: {objection}");
        }
    }

    #[test]
    fn renewals_and_the_steps_of_a_new_ca_pass() {
        let [old, new] = [(); 2].map(|()| Authority::new());
        let first = presented(&old, &[&old], HOST, ALWAYS);
        let both_trusted = presented(&old, &[&old, &new], HOST, ALWAYS);
        let reissued = presented(&new, &[&old, &new], HOST, ALWAYS);
        let last = presented(&new, &[&new], HOST, ALWAYS);
        let expired = presented(&old, &[&old], HOST, [2020, 2021]);
        let dialed_otherwise = presented(&old, &[&old], "proxy.example", ALWAYS);
        for (working, next) in [
            (&first, &presented(&old, &[&old], HOST, [2021, 2300])),
            (&first, &both_trusted),
            (&first, &reissued),
            (&both_trusted, &reissued),
            (&both_trusted, &last),
            (&reissued, &last),
            (&expired, &last),
            (&dialed_otherwise, &dialed_otherwise),
        ] {
            assert_eq!(working.objection_to(next), None);
        }
    }
}
