//! Certificates made for tests.

use std::fs;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use tempfile::TempDir;

use super::*;
use crate::net::file_watch::Files;

/// A test CA and a directory for the files it issues.
pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    folder: TempDir,
}

impl Authority {
    pub(crate) fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("ca.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        Self { issuer: Issuer::new(params, key), folder }
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn ca_file(&self) -> PathBuf {
        self.file("ca.pem")
    }

    /// Writes a certificate for `names` to `FILE.pem`, and its key to `FILE.key`.
    pub(crate) fn issue(&self, file: &str, names: &[&str]) -> (PathBuf, PathBuf) {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        self.sign(file, &CertificateParams::new(names).unwrap())
    }

    /// Like [`Self::issue`], for any certificate.
    pub(crate) fn sign(&self, file: &str, params: &CertificateParams) -> (PathBuf, PathBuf) {
        let key = KeyPair::generate().unwrap();
        let own = params.signed_by(&key, &self.issuer).unwrap();
        let files = (self.file(&format!("{file}.pem")), self.file(&format!("{file}.key")));
        fs::write(&files.0, own.pem()).unwrap();
        fs::write(&files.1, key.serialize_pem()).unwrap();
        files
    }

    /// A listener's files, with a certificate for the loopback address.
    pub(crate) fn server(&self, client_ca: Option<ClientCerts>) -> ServerFiles {
        let (cert_file, key_file) = self.issue("server", &["127.0.0.1", "shop"]);
        let client_ca = client_ca.map(|certs| (self.ca_file(), certs));
        ServerFiles { cert_file, key_file, client_ca }
    }

    /// A client that trusts this CA, with a certificate for `names` unless that is empty.
    pub(crate) fn client(&self, names: &[&str]) -> ClientTls {
        let files = (!names.is_empty()).then(|| self.issue("client", names));
        let identity = files.as_ref().map(|(cert_file, key_file)| Identity { cert_file, key_file });
        ClientTls::new(Some(&self.ca_file()), identity).unwrap()
    }
}

#[test]
fn chain_is_read_whole_however_its_files_were_joined() {
    let authority = Authority::new();
    let leaf_file = authority.server(None).cert_file;
    let [leaf, ca] = [&leaf_file, &authority.ca_file()].map(|it| fs::read_to_string(it).unwrap());
    let commented: String = ca.lines().map(|line| format!("# {line}\n")).collect();
    for (text, expected) in [
        (format!("{leaf}{ca}"), 2),
        (format!("{}{ca}", leaf.trim_end()), 2),
        (format!("{} {}{ca}", leaf.trim_end(), ca.trim_end()), 3),
        (format!("{}{ca}", leaf.trim_end()).replace('\n', "\r\n"), 2),
        (format!("{leaf}\u{feff}{ca}"), 2),
        (format!("{leaf}{commented}"), 1),
    ] {
        fs::write(&leaf_file, &text).unwrap();
        assert_eq!(pem::certificates(&leaf_file).unwrap().len(), expected, "{text}");
    }
}

#[test]
fn error_names_the_mistake_in_a_file() {
    let authority = Authority::new();
    let read = |file: &PathBuf| fs::read_to_string(file).unwrap();
    let ca = read(&authority.ca_file());
    let legacy_encryption = "KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n";
    type Edit<'a> = &'a dyn Fn(String) -> String;
    let edits: [(bool, Edit<'_>, &str); 8] = [
        (true, &|key| key.replace('\n', " "), "lost its line breaks"),
        (true, &|key| key.replacen("-----\n", "-----", 1), "lost its line breaks"),
        (false, &|leaf| leaf[..200].to_owned(), "cut off"),
        (true, &|key| key.replace("PRIVATE", "ENCRYPTED PRIVATE"), "key: the key has a passphrase"),
        (true, &|key| key.replacen("KEY-----\n", legacy_encryption, 1), "has a passphrase"),
        (true, &|key| key.replace('\n', "\\n"), "the two characters \\n"),
        (false, &|leaf| leaf.replace('\n', "\\n"), "the two characters \\n"),
        (false, &|leaf| format!("{ca}{leaf}"), "belongs to certificate 2"),
    ];
    for (is_key, edit, expected) in edits {
        let files = authority.server(None);
        let file = if is_key { &files.key_file } else { &files.cert_file };
        fs::write(file, edit(read(file))).unwrap();
        let error = files.read().map(drop).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn files_that_do_not_belong_together_are_refused_by_name() {
    let authority = Authority::new();
    let files = authority.server(None);
    assert!(files.read().is_ok());
    let (_, other_key) = authority.issue("other", &["a"]);
    for (wrong, expected) in [
        (ServerFiles { key_file: other_key, ..files.clone() }, "server.pem) and its private key"),
        (ServerFiles { key_file: files.cert_file.clone(), ..files.clone() }, "private key"),
        (ServerFiles { cert_file: files.key_file.clone(), ..files.clone() }, "no certificate"),
        (ServerFiles { cert_file: authority.file("none"), ..files.clone() }, "none)"),
        (
            ServerFiles {
                client_ca: Some((files.key_file.clone(), ClientCerts::Required)),
                ..files.clone()
            },
            "no certificate",
        ),
    ] {
        let error = wrong.read().unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_certificates_names_are_its_alternative_ones() {
    let authority = Authority::new();
    let (file, _) = authority.issue("names", &["Gateway.EU.example", "*.us.example", "10.0.0.1"]);
    let certificate = &pem::certificates(&file).unwrap()[0];
    assert_eq!(names(certificate), ["gateway.eu.example", "*.us.example"]);
}
