//! Issues the certificates of a new cluster. `deploy/certificate.sh` issues further ones.

use std::time::Duration;

use cluster::{Address, Clock, SystemClock};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, Error, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, date_time_ymd,
};

use super::Files;

/// Thirty years. An expiry would stop every node on one day, and protects nothing here: the keys
/// lie beside the cluster secret, which does not expire either.
const LIFETIME: Duration = Duration::from_secs(10_958 * 86_400);

/// A new CA, and a certificate for each node in its folder.
pub(super) fn issue<'a>(nodes: impl Iterator<Item = &'a Address>) -> Result<Files, Error> {
    let (mut ca, key) = (parameters("ca", Vec::new())?, KeyPair::generate()?);
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let ca_pem = ca.self_signed(&key)?.pem();
    let mut files = vec![("ca.pem".into(), ca_pem.clone()), ("ca.key".into(), key.serialize_pem())];
    let issuer = Issuer::new(ca, key);
    for (address, id) in nodes.zip(1..) {
        let ip = address.socket_or_unspecified().ip().to_string();
        let host = address.host_name().unwrap_or(&ip).trim_end_matches('.').to_owned();
        let name = format!("node-{id}");
        let (mut node, key) = (parameters(&name, vec![host])?, KeyPair::generate()?);
        node.is_ca = IsCa::ExplicitNoCa;
        node.use_authority_key_identifier_extension = true;
        node.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        node.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        files.extend([
            (format!("{name}/{name}.pem"), node.signed_by(&key, &issuer)?.pem()),
            (format!("{name}/{name}.key"), key.serialize_pem()),
            (format!("{name}/ca.pem"), ca_pem.clone()),
        ]);
    }
    Ok(files)
}

fn parameters(name: &str, hosts: Vec<String>) -> Result<CertificateParams, Error> {
    let now = date_time_ymd(1970, 1, 1) + Duration::from_millis(SystemClock.wall().as_millis());
    let mut parameters = CertificateParams::new(hosts)?;
    parameters.distinguished_name.push(DnType::CommonName, format!("oncegate {name}"));
    // Apple's systems limit a certificate to 825 days, even under a private CA, if it starts after
    // June 2019. An early start also suits a host whose clock is behind.
    parameters.not_before = date_time_ymd(2019, 6, 1);
    parameters.not_after = now + LIFETIME;
    Ok(parameters)
}
