//! One URL of an upstream, and how to connect to it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::Version;
use http::uri::Scheme;
use rustls::AlertDescription::NoApplicationProtocol;
use rustls::pki_types::ServerName;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::backlog::Backlog;
use super::dial::{ConnectError, race};
use super::early_close::EarlyCloses;
use super::free_worker::ProbePacing;
use super::health::Health;
use super::keepalive::enable_probes;
use super::pool::Pool;
use super::rewrite::Rewrite;
use super::version::Versions;
use crate::config::process::upstream::UpstreamSettings;
use crate::net::read_buffers;
use crate::net::resolver::Host;
use crate::net::tls::{Socket, server_name};

/// How long an address may stay silent before the next is tried as well (RFC 8305, 8).
const ADDRESS_DELAY: Duration = Duration::from_millis(250);

const ALPN_HTTP2: &[u8] = b"h2";

pub(super) struct Replica {
    /// Its position among the replicas of its service.
    pub(super) index: usize,
    pub(super) is_backup: bool,
    pub(super) host: Arc<Host>,
    /// The connector, and the name to verify the certificate against.
    tls: Option<(TlsConnector, ServerName<'static>)>,
    pub(super) rewrite: Rewrite,
    pub(super) health: Arc<Health>,
    pub(super) versions: Versions,
    pub(super) backlog: Backlog,
    pub(super) probes: ProbePacing,
    pub(super) early_closes: Arc<EarlyCloses>,
}

/// An open socket to one of a replica's addresses.
pub(super) struct Connected {
    pub(super) socket: Socket<TcpStream>,
    pub(super) address: SocketAddr,
    pub(super) permit: OwnedSemaphorePermit,
}

impl Replica {
    pub(super) fn new(service: &str, index: usize, settings: &UpstreamSettings) -> Self {
        let url = settings.all_urls().nth(index).expect("the index is that of a URL");
        let is_backup = index >= settings.urls.len();
        let tls =
            settings.tls.as_ref().filter(|_| url.scheme() != Some(&Scheme::HTTP)).map(|tls| {
                let name = server_name(url).expect("the configuration validates the server name");
                (TlsConnector::from(tls.config()), name)
            });
        let port = url.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 });
        Self {
            index,
            is_backup,
            host: Host::new(url.host().unwrap_or_default(), port),
            tls,
            rewrite: Rewrite::new(url, settings),
            health: Health::new(service.to_owned(), url.to_string(), is_backup),
            versions: Versions::new(settings.version),
            backlog: Backlog::default(),
            probes: ProbePacing::default(),
            early_closes: EarlyCloses::new(url.to_string()),
        }
    }

    pub(super) fn scheme(&self) -> Scheme {
        if self.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP }
    }

    /// Resolves the host and connects to any of its addresses.
    pub(super) async fn connect(
        &self,
        pool: &Pool,
        version: Version,
        deadline: Instant,
    ) -> Result<Connected, ConnectError> {
        self.connect_to(&self.host.addresses().await?, pool, version, deadline).await
    }

    /// Connects to any of `addresses`.
    pub(super) async fn connect_to(
        &self,
        addresses: &[SocketAddr],
        pool: &Pool,
        version: Version,
        deadline: Instant,
    ) -> Result<Connected, ConnectError> {
        let attempt = |index: usize| async move {
            let permit = pool.socket_permit(deadline).await?;
            let address = addresses[index];
            let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            read_buffers::limit_socket(&socket, pool.open_sockets())?;
            let socket = socket.connect(address).await?;
            socket.set_nodelay(true)?;
            enable_probes(&socket)?;
            let Some((connector, name)) = &self.tls else {
                return Ok(Connected { socket: Socket::Clear(socket), address, permit });
            };
            let stream = match version {
                Version::HTTP_2 => {
                    connector.with_alpn(vec![ALPN_HTTP2.to_vec()]).connect(name.clone(), socket)
                }
                _ => connector.connect(name.clone(), socket),
            };
            let stream = stream.await.map_err(|error| tls_error(error, version))?;
            if version == Version::HTTP_2 && stream.get_ref().1.alpn_protocol().is_none() {
                return Err(ConnectError::WrongVersion(version));
            }
            Ok(Connected { socket: Socket::Tls(Box::new(stream.into())), address, permit })
        };
        race(addresses.len(), ADDRESS_DELAY, deadline, attempt).await
    }
}

fn tls_error(error: io::Error, version: Version) -> ConnectError {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::AlertReceived(NoApplicationProtocol)) => {
            ConnectError::WrongVersion(version)
        }
        _ => ConnectError::Tls(error),
    }
}
