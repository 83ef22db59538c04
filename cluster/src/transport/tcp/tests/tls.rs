//! Tests of peer TLS, including man-in-the-middle protection.

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use tokio::io::{AsyncReadExt, copy_bidirectional};
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;
use crate::config::{PeerCertificates, PeerTls};
use crate::transport::anonymous;

struct Authority {
    issuer: Issuer<'static, KeyPair>,
    roots: Arc<RootCertStore>,
}

impl Authority {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let mut roots = RootCertStore::empty();
        roots.add(params.self_signed(&key).unwrap().der().clone()).unwrap();
        Self { issuer: Issuer::new(params, key), roots: Arc::new(roots) }
    }

    /// Client and server configurations with a certificate for `name`.
    fn issue(&self, name: &str) -> PeerCertificates {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new([name.to_owned()]).unwrap();
        let chain = vec![params.signed_by(&key, &self.issuer).unwrap().der().clone()];
        let private = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
        let provider = Arc::new(ring::default_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(self.roots.clone(), provider.clone());
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier.build().unwrap())
            .with_single_cert(chain.clone(), private.clone_key())
            .unwrap();
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(self.roots.clone())
            .with_client_auth_cert(chain, private)
            .unwrap();
        PeerCertificates { server: Arc::new(server), client: Arc::new(client) }
    }
}

fn spoken(certificates: PeerCertificates) -> PeerTls {
    PeerTls::new(move || certificates.clone())
}

/// Starts node `id` with its own view of the peer addresses.
fn start(
    id: u64,
    listener: std::net::TcpListener,
    peers: &[(u64, SocketAddr)],
    tls: Option<PeerTls>,
) -> Node {
    let mut config = fixtures::config(id, peers);
    config.tls = tls;
    Node::start(config, listener)
}

#[tokio::test]
async fn nodes_call_each_other_within_tls() {
    let authority = Authority::new();
    let ((first, first_addr), (second, second_addr)) = (listen(), listen());
    let peers = [(1, first_addr), (2, second_addr)];
    let one = start(1, first, &peers, Some(spoken(authority.issue("127.0.0.1"))));
    let two = start(2, second, &peers, Some(spoken(authority.issue("127.0.0.1"))));
    tokio::join!(one.connected_to(TWO), two.connected_to(ONE));
    let _echo = echo(&two.mock);
    // Includes a body that spans several TLS records in each direction.
    for bytes in [0, 1, 100, 1 << 20] {
        let body = Bytes::from(vec![7; bytes]);
        assert_eq!(one.call(TWO, 1, body.clone()).await, Ok(body));
    }
    two.transport.stop().await;
    eventually("the end is noticed", || one.transport.connected().is_empty()).await;
}

#[tokio::test]
async fn peer_without_a_valid_certificate_is_rejected() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    for (what, other) in [
        ("no TLS", None),
        ("another authority", Some(spoken(stranger.issue("127.0.0.1")))),
        ("another address", Some(spoken(authority.issue("127.0.0.2")))),
    ] {
        let ((first, first_addr), (second, second_addr)) = (listen(), listen());
        let peers = [(1, first_addr), (2, second_addr)];
        let one = start(1, first, &peers, Some(spoken(authority.issue("127.0.0.1"))));
        let two = start(2, second, &peers, other);
        // Allow each node several connection attempts.
        sleep_long().await;
        assert!(one.transport.connected().is_empty(), "{what}");
        drop(two);
    }
}

/// Sleeps for several reconnect intervals.
async fn sleep_long() {
    tokio::time::sleep(Duration::from_millis(500)).await;
}

/// A proxy that terminates TLS on both sides with its own certificate.
async fn sit_between(listener: TcpListener, target: SocketAddr, own: PeerCertificates) {
    loop {
        let (near, _) = listener.accept().await.unwrap();
        let Ok(mut near) = TlsAcceptor::from(own.server.clone()).accept(near).await else {
            continue;
        };
        let far = TcpStream::connect(target).await.unwrap();
        let name = ServerName::from(target.ip());
        let mut far = TlsConnector::from(own.client.clone()).connect(name, far).await.unwrap();
        tokio::spawn(async move { copy_bidirectional(&mut near, &mut far).await });
    }
}

/// A valid certificate is not sufficient, because the proof of the secret is bound to one TLS
/// session.
#[tokio::test]
async fn intermediary_with_a_certificate_cannot_relay_the_proof() {
    let authority = Authority::new();
    let tls = spoken(authority.issue("127.0.0.1"));
    assert_not_relayed(Some(tls), |between, target| {
        sit_between(between, target, authority.issue("127.0.0.1"))
    })
    .await;
}

#[tokio::test]
async fn intermediary_cannot_relay_the_proof_between_anonymous_sessions() {
    let own = anonymous::CERTIFICATES.clone();
    assert_not_relayed(None, |between, target| sit_between(between, target, own)).await;
}

#[tokio::test]
async fn intermediary_cannot_force_plaintext() {
    assert_not_relayed(None, pass_only_plaintext).await;
}

/// A proxy that closes every connection that starts with a TLS record.
async fn pass_only_plaintext(listener: TcpListener, target: SocketAddr) {
    loop {
        let (mut near, _) = listener.accept().await.unwrap();
        let Ok(first @ 56) = near.read_u8().await else { continue };
        let mut far = TcpStream::connect(target).await.unwrap();
        far.write_u8(first).await.unwrap();
        tokio::spawn(async move { copy_bidirectional(&mut near, &mut far).await });
    }
}

/// Node 2 reaches node 1 directly, whereas node 1 has to go through `proxy`.
async fn assert_not_relayed<F: Future<Output = ()> + Send + 'static>(
    tls: Option<PeerTls>,
    proxy: impl FnOnce(TcpListener, SocketAddr) -> F,
) {
    let ((first, first_addr), (second, second_addr)) = (listen(), listen());
    let between = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let seen_by_one = [(1, first_addr), (2, between.local_addr().unwrap())];
    let sitting = tokio::spawn(proxy(between, second_addr));
    let one = start(1, first, &seen_by_one, tls.clone());
    let two = start(2, second, &[(1, first_addr), (2, second_addr)], tls);
    two.connected_to(ONE).await;
    sleep_long().await;
    assert!(one.transport.connected().is_empty(), "the proof was passed on");
    assert!(!sitting.is_finished());
}

#[tokio::test]
async fn a_certificate_must_cover_the_host_name_even_if_plaintext_is_allowed() {
    let authority = Authority::new();
    let node = |id, name| {
        let (listener, addr) = listen();
        let tls = spoken(authority.issue(name)).allow_plaintext(true);
        let address: Address = format!("localhost:{}", addr.port()).parse().unwrap();
        (start(id, listener, &[], Some(tls)), (NodeId(id), vec![address]))
    };
    let (one, _) = node(1, "localhost");
    let ((_two, by_name), (_three, by_ip)) = (node(2, "localhost"), node(3, "127.0.0.1"));
    one.transport.reach(&[by_name, by_ip]);
    one.connected_to(TWO).await;
    sleep_long().await;
    assert_eq!(one.transport.connected(), [TWO]);
}

#[tokio::test]
async fn a_node_that_allows_plaintext_connects_with_and_without_tls() {
    let authority = Authority::new();
    let tls = || spoken(authority.issue("127.0.0.1"));
    for other in [None, Some(tls())] {
        let ((first, first_addr), (second, second_addr)) = (listen(), listen());
        let peers = [(1, first_addr), (2, second_addr)];
        let one = start(1, first, &peers, Some(tls().allow_plaintext(true)));
        let two = start(2, second, &peers, other);
        tokio::join!(one.connected_to(TWO), two.connected_to(ONE));
    }
}
