//! Certificates made for tests.

use std::fs;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use tempfile::TempDir;

use super::*;
use crate::net::file_watch::Files;
use crate::net::text_file::tests::accepted_forms;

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
    let commented = |mark| String::from_iter(ca.lines().map(|line| format!("{mark} {line}\n")));
    let signature = "-----BEGIN PGP SIGNATURE-----\n\nAQ==\n=abcd\n-----END PGP SIGNATURE-----\n";
    for (text, expected) in [
        (format!("{leaf}{ca}"), 2),
        (format!("{}{ca}", leaf.trim_end()), 2),
        (format!("{} {}{ca}", leaf.trim_end(), ca.trim_end()), 3),
        (format!("{}{ca}", leaf.trim_end()).replace('\n', "\r\n"), 2),
        (format!("{leaf}\u{feff}{ca}"), 2),
        (format!("{leaf}{ca}").replace('\n', "\n\n"), 2),
        (format!("{leaf}{}", commented("#")), 1),
        (format!("{leaf}{}", commented(";")), 1),
        (format!("{leaf}REVOKED {ca}"), 1),
        (format!("{leaf}  {ca}"), 1),
        (format!("{leaf}\u{feff}#{ca}"), 1),
        (format!("Paste from -----BEGIN CERTIFICATE----- on:\n{leaf}"), 1),
        (format!("{leaf}{signature}"), 1),
        (format!("{leaf}#{ca}"), 1),
    ] {
        for bytes in accepted_forms(&text) {
            fs::write(&leaf_file, bytes).unwrap();
            assert_eq!(pem::certificates(&leaf_file).unwrap().len(), expected, "{text}");
        }
    }

    fs::write(&leaf_file, [b"subject=Caf\xe9\n", leaf.as_bytes()].concat()).unwrap();
    assert_eq!(pem::certificates(&leaf_file).unwrap().len(), 1);
}

#[test]
fn key_is_read_without_its_line_breaks_and_after_other_sections() {
    let files = Authority::new();
    let (cert_file, key_file) = files.issue("server", &["shop"]);
    let [leaf, key] = [&cert_file, &key_file].map(|file| fs::read_to_string(file).unwrap());
    let expected = pem::private_key(&key_file).unwrap();
    for text in [key.replace('\n', " "), key.replacen("-----\n", "-----", 1), leaf + &key] {
        fs::write(&key_file, text).unwrap();
        assert_eq!(pem::private_key(&key_file).unwrap(), expected);
    }
}

#[test]
fn label_of_a_key_selects_its_format() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("key.pem");
    for (label, expected) in [
        ("PRIVATE KEY", PrivateKeyDer::Pkcs8(vec![1].into())),
        ("RSA PRIVATE KEY", PrivateKeyDer::Pkcs1(vec![1].into())),
        ("EC PRIVATE KEY", PrivateKeyDer::Sec1(vec![1].into())),
    ] {
        fs::write(&file, format!("-----BEGIN {label}-----\nAQ==\n-----END {label}-----\n"))
            .unwrap();
        assert_eq!(pem::private_key(&file).unwrap(), expected);
    }
}

#[test]
fn error_names_the_mistake_in_a_file_and_quotes_nothing() {
    let authority = Authority::new();
    let read = |file: &PathBuf| fs::read_to_string(file).unwrap();
    let ca = read(&authority.ca_file());
    let legacy_encryption = "KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n";
    type Edit<'a> = &'a dyn Fn(String) -> String;
    let edits: [(bool, Edit<'_>, &str); 13] = [
        (true, &|key| key[..100].to_owned(), "cut off"),
        // The parser's error for this one has the whole key as the section's label.
        (true, &|key| key.replacen("-----\n", "", 1) + &key, "damaged"),
        (true, &|key| key.chars().flat_map(|letter| [letter, '\0']).collect(), "not UTF-8"),
        (false, &|leaf| leaf + &String::from_iter(ca.chars().flat_map(|c| [c, '\0'])), "UTF-8"),
        (false, &|leaf| format!("{leaf}{}", &ca[..200]), "cut off"),
        (false, &|leaf| format!("{}\n{ca}", &leaf[..200]), "cut off"),
        (false, &|leaf| format!("{leaf}{}", ca.replace('\n', "\\n")), "the two characters \\n"),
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
        let original = read(file);
        fs::write(file, edit(original.clone())).unwrap();
        let error = files.read().map(drop).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        let first_line = original.lines().nth(1).unwrap();
        assert!(!format!("{error} {error:?}").contains(&first_line[..16]), "{error:?}");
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
