//! The gateway in front of another company's API, configured as its guide shows.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use http::Method;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::crypto::ring;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::io::{copy, copy_bidirectional, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::support::cluster::Setup;
use crate::support::http::{Order, send};
use crate::support::policy::policy;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const GUIDE: &str = include_str!("../../../docs/guides/recipes.md");

struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: rcgen::Certificate,
}

impl Authority {
    fn new(name: &str) -> Self {
        let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        Self { certificate: params.self_signed(&key).unwrap(), issuer: Issuer::new(params, key) }
    }

    fn issue(&self) -> (rcgen::Certificate, KeyPair) {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        (params.signed_by(&key, &self.issuer).unwrap(), key)
    }

    fn write_client_certificate(&self, folder: &Path) {
        let (certificate, key) = self.issue();
        fs::write(folder.join("provider-client.key"), key.serialize_pem()).unwrap();
        fs::write(folder.join("provider-client.pem"), certificate.pem()).unwrap();
    }

    /// Terminates TLS in front of `api`, and requires a client certificate of this authority.
    async fn serve(&self, api: SocketAddr) -> SocketAddr {
        let (provider, mut roots) = (Arc::new(ring::default_provider()), RootCertStore::empty());
        roots.add(self.certificate.der().clone()).unwrap();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
        let (certificate, key) = self.issue();
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier.build().unwrap())
            .with_single_cert(vec![certificate.der().clone()], key);
        let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            loop {
                let handshake = acceptor.accept(listener.accept().await.unwrap().0).into_fallible();
                tokio::spawn(async move {
                    match handshake.await {
                        Ok(mut client) => {
                            let mut api = TcpStream::connect(api).await.unwrap();
                            drop(copy_bidirectional(&mut client, &mut api).await);
                        }
                        // Closing with unread data would reset the connection, and lose the alert.
                        Err((_, mut socket)) => drop(copy(&mut socket, &mut sink()).await),
                    }
                });
            }
        });
        address
    }
}

#[test]
fn provider_gets_a_client_certificate_and_no_internal_addresses() {
    run(async {
        let (upstream, authority) = (Upstream::start().await, Authority::new("provider"));
        let provider = authority.serve(upstream.address).await.to_string();
        let mut cluster = Setup::single(policy(&["a"], ""), upstream.address).prepare();
        let folder = cluster.folder.path().to_owned();
        fs::write(folder.join("ca.pem"), authority.certificate.pem()).unwrap();
        Authority::new("other").write_client_certificate(&folder);
        let settings = &GUIDE[GUIDE.find("upstream = ").unwrap()..];
        let settings =
            settings.split_once("```").unwrap().0.replace("api.provider.example", &provider);
        cluster.start_with_upstreams(0, &format!("{settings}upstream_ca_file = 'ca.pem'"));
        cluster.ready().await;

        // A rejected certificate leaves the key free, and its renewal needs no restart.
        let (gateway, order) = (cluster.gateway(0), Order::new(&fresh_key()));
        for _ in 0..3 {
            assert_eq!(order.post(gateway).await.code(), "upstream-unreachable");
        }
        authority.write_client_certificate(&folder);
        until("the certificate reloads", async || order.post(gateway).await.status == 201).await;
        assert!(order.post(gateway).await.is_replay());

        let names = ["x-forwarded-for", "x-real-ip", "x-envoy-peer-metadata", "forwarded", "via"];
        send(gateway, Method::POST, "/", &names.map(|name| (name, "inner")), "").await.unwrap();
        assert_eq!(upstream.ledger().len(), 2);
        for execution in upstream.ledger() {
            assert_eq!(execution.headers["host"], provider);
            let mut others = execution.headers.iter().filter(|(name, _)| *name != "host");
            let is_internal = |text: &str| text.contains("127.") || text.contains("inner");
            assert!(!others.any(|(_, it)| is_internal(it.to_str().unwrap())), "{execution:?}");
        }
    });
}
