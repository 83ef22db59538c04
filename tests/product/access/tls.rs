//! Clients, a trusted gateway, an operator and the nodes themselves, all within TLS.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::Arc;

use http::Method;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, Order, send_over};
use crate::support::policy::{admin, api_key, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const TRUSTED: &str = "[auth.trusted_header]\nname = \"X-Tenant\"\n\
    client_names = [\"gateway.eu.example\"]\n\
     [defaults]\nisolate = \"tenant\"\n";

/// An authority that issues into the cluster's folder.
struct Authority<'a> {
    issuer: Issuer<'static, KeyPair>,
    cluster: &'a Cluster,
}

impl<'a> Authority<'a> {
    fn new(cluster: &'a Cluster) -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        fs::write(cluster.folder.path().join("ca.pem"), pem).unwrap();
        Self { issuer: Issuer::new(params, key), cluster }
    }

    /// `NAME.pem` and `NAME.key`.
    fn issue(&self, file: &str, name: &str) {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new([name.to_owned()]).unwrap();
        let pem = params.signed_by(&key, &self.issuer).unwrap().pem();
        fs::write(self.path(&format!("{file}.pem")), pem).unwrap();
        fs::write(self.path(&format!("{file}.key")), key.serialize_pem()).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.folder.path().join(name)
    }

    /// Sends an order to the gateway, with the certificate of this file where there is one.
    async fn order(&self, headers: &[(&str, &str)], certificate: Option<&str>) -> HttpResponse {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.path("ca.pem")).unwrap()).unwrap();
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let config = match certificate {
            None => config.with_no_client_auth(),
            Some(file) => {
                let chain = CertificateDer::from_pem_file(self.path(&format!("{file}.pem")));
                let key = PrivateKeyDer::from_pem_file(self.path(&format!("{file}.key")));
                config.with_client_auth_cert(vec![chain.unwrap()], key.unwrap()).unwrap()
            }
        };
        let gateway = self.cluster.gateway(0);
        let stream = TcpStream::connect(gateway).await.unwrap();
        let name = ServerName::from(gateway.ip());
        let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap();
        let sent: Vec<_> = [("idempotency-key", "k")].iter().chain(headers).copied().collect();
        send_over(stream, gateway, Method::POST, "/orders", &sent, "{}").await.unwrap()
    }

    /// `oncegate cluster status` with these arguments.
    fn status(&self, api: &str, arguments: &[&str]) -> Output {
        Command::new(env!("CARGO_BIN_EXE_oncegate"))
            .current_dir(self.cluster.folder.path())
            .args(["cluster", "status", "--json", "--api", api])
            .args(arguments)
            .env("ONCEGATE_TOKEN", "ops")
            .output()
            .unwrap()
    }
}

/// One node whose API is for those with a certificate, and whose gateway is for everybody.
fn prepared(upstream: SocketAddr) -> Cluster {
    let text = policy(&["a", "b"], &admin("ops", "viewer")) + TRUSTED;
    let cluster = Setup::single(text, upstream).prepare();
    let file = cluster.folder.path().join("1.toml");
    let tls = "tls = { cert_file = \"server.pem\", key_file = \"server.key\", \
               client_ca_file = \"ca.pem\"";
    let settings = fs::read_to_string(&file).unwrap();
    let settings = settings.replace("[api]\n", &format!("[api]\n{tls} }}\n"));
    let settings = format!("{settings}{tls}, client_certs = \"optional\" }}\n");
    fs::write(file, settings).unwrap();
    cluster
}

fn connects_with_the_environment(authority: &Authority<'_>, api: &str) {
    fs::write(authority.path("token"), "ops\n").unwrap();
    let plain = format!("--api=http://{api}");
    for (changed, flags, error) in [
        (None, &[][..], ""),
        (Some(("ONCEGATE_API", "no port")), &[], "ONCEGATE_API no port: use HOST:PORT"),
        (Some(("ONCEGATE_API", "no port")), &["--api", api], ""),
        (Some(("ONCEGATE_CA_FILE", "absent")), &["--ca-file=ca.pem"], ""),
        (Some(("ONCEGATE_KEY_FILE", "")), &[], "set both"),
        (Some(("ONCEGATE_KEY_FILE", "")), &["--cert-file=ops.pem", "--key-file=ops.key"], ""),
        (Some(("ONCEGATE_TOKEN", "wrong")), &[], "401"),
        (Some(("ONCEGATE_TOKEN", "wrong")), &["--token-file=token"], ""),
        (None, &[plain.as_str()], "requires TLS"),
    ] {
        let output = Command::new(env!("CARGO_BIN_EXE_oncegate"))
            .current_dir(authority.path(""))
            .args(["cluster", "status"])
            .args(flags)
            .env_clear()
            .envs([("ONCEGATE_API", api), ("ONCEGATE_TOKEN_FILE", "token")])
            .envs([("ONCEGATE_CERT_FILE", "ops.pem"), ("ONCEGATE_KEY_FILE", "ops.key")])
            .env("ONCEGATE_CA_FILE", "ca.pem")
            .envs(changed)
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.success(), error.is_empty(), "{changed:?} {flags:?}: {said}");
        assert!(said.contains(error), "{changed:?} {flags:?}: {said}");
    }
}

#[test]
fn a_gateway_and_an_operator_prove_themselves_by_certificates() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = prepared(upstream.address);
        let address = cluster.api(0);
        let authority = Authority::new(&cluster);
        authority.issue("server", &address.ip().to_string());
        authority.issue("gateway", "gateway.eu.example");
        authority.issue("ops", "ops.example");
        let issuer = authority.issuer;
        cluster.start(0, &[]);
        let authority = Authority { issuer, cluster: &cluster };

        let api = address.to_string();
        let believing = ["--ca-file", "ca.pem"];
        let proving =
            [&believing[..], &["--cert-file", "ops.pem", "--key-file", "ops.key"]].concat();
        until("the operator is answered", || async {
            authority.status(&api, &proving).status.success()
        })
        .await;
        let https = format!("https://{api}");
        assert!(authority.status(&https, &proving).status.success());
        for (api, arguments, said) in [
            (&https, &believing[..], ""),
            (&https, &[][..], "certificate"),
            (&api, &[][..], "requires TLS"),
        ] {
            let refused = authority.status(api, arguments);
            let error = String::from_utf8_lossy(&refused.stderr);
            assert_eq!(refused.status.code(), Some(1), "{error}");
            assert!(error.contains(said), "{error}");
        }

        connects_with_the_environment(&authority, &api);

        let named = ("x-tenant", "a");
        let first = authority.order(&[named], Some("gateway")).await;
        assert_eq!((first.status.as_u16(), first.is_replay()), (201, false), "{}", first.text());
        let key = format!("Bearer {}", api_key("a"));
        let again = authority.order(&[("authorization", &key)], None).await;
        assert_eq!((again.status.as_u16(), again.is_replay()), (201, true), "{}", again.text());
        for certificate in [None, Some("ops")] {
            let refused = authority.order(&[named], certificate).await;
            assert_eq!(refused.code(), "unauthenticated", "{certificate:?}");
        }
    });
}

/// After a surge, the kernel's queue is full of such clients.
#[test]
fn clients_that_have_given_up_get_no_handshake() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = prepared(upstream.address);
        let gateway = cluster.gateway(0);
        Authority::new(&cluster).issue("server", &gateway.ip().to_string());
        cluster.start(0, &[]);
        until("the gateway listens", async || TcpStream::connect(gateway).await.is_ok()).await;

        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let mut client = ClientConnection::new(Arc::new(config), gateway.ip().into()).unwrap();
        let mut hello = Vec::new();
        client.write_tls(&mut hello).unwrap();

        let process = cluster.nodes[0].pid();
        kill(process, Signal::SIGSTOP).unwrap();
        waitpid(process, Some(WaitPidFlag::WUNTRACED)).unwrap();
        let mut gone = TcpStream::connect(gateway).await.unwrap();
        gone.write_all(&hello).await.unwrap();
        gone.shutdown().await.unwrap();
        let mut waiting = TcpStream::connect(gateway).await.unwrap();
        waiting.write_all(&hello).await.unwrap();
        kill(process, Signal::SIGCONT).unwrap();

        assert_eq!(gone.read(&mut [0]).await.unwrap(), 0);
        assert_eq!(waiting.read(&mut [0]).await.unwrap(), 1);
    });
}

#[test]
fn nodes_decide_together_within_tls() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::new(policy(&["a"], ""), upstream.address).prepare();
        let authority = Authority::new(&cluster);
        for (node, id) in cluster.nodes.iter().zip(1..) {
            authority.issue(&format!("node{id}"), &node.peer.ip().to_string());
            let file = authority.path(&format!("{id}.toml"));
            let settings = fs::read_to_string(&file).unwrap();
            let tls = format!(
                "[peer_tls]\ncert_file = \"node{id}.pem\"\nkey_file = \"node{id}.key\"\n\
                 ca_file = \"ca.pem\"\n"
            );
            fs::write(file, settings + &tls).unwrap();
        }
        for node in 0..3 {
            cluster.start(node, &[]);
        }
        cluster.ready().await;
        let order = Order::new(&fresh_key());
        for node in 0..3 {
            let response = order.post(cluster.gateway(node)).await;
            assert_eq!((response.status.as_u16(), response.is_replay()), (201, node > 0));
        }
    });
}
