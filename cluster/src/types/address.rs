//! Network addresses whose host may be a name.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, io, thread};

use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::sync::oneshot;
use tokio_rustls::rustls::pki_types::{DnsName, ServerName};

use crate::types::NodeId;

/// Long enough for the system resolver to give up on two name servers and query a third.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);

/// The addresses of nodes.
pub type Addresses = BTreeMap<NodeId, Address>;

/// A host name or an IP address, and a port.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Address(Kind);

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
enum Kind {
    Ip(SocketAddr),
    Name(String, u16),
}

/// Text that is not `HOST:PORT`. The message follows the name of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "must be an address and a port, such as \"127.0.0.1:7101\", \"[::1]:7101\" or \
     \"node1.internal:7101\""
)]
pub struct InvalidAddress;

impl Address {
    /// The host name; `None` for an IP address.
    pub fn host_name(&self) -> Option<&str> {
        match &self.0 {
            Kind::Ip(_) => None,
            Kind::Name(name, _) => Some(name),
        }
    }

    /// The value for fields that cannot hold a name, such as [`Peer::addr`](crate::Peer::addr). A
    /// host name becomes the unspecified IP address, which is never dialed.
    pub fn socket_or_unspecified(&self) -> SocketAddr {
        match self.0 {
            Kind::Ip(addr) => addr,
            Kind::Name(_, port) => (Ipv4Addr::UNSPECIFIED, port).into(),
        }
    }

    /// The name that a TLS certificate for this address must have.
    pub fn server_name(&self) -> Option<ServerName<'static>> {
        match &self.0 {
            Kind::Ip(addr) => Some(addr.ip().into()),
            Kind::Name(name, _) => name.trim_end_matches('.').to_owned().try_into().ok(),
        }
    }

    /// Queries the system resolver. Nothing is cached.
    pub(crate) async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let name = match &self.0 {
            Kind::Ip(addr) if addr.ip().is_unspecified() => return Ok(Vec::new()),
            Kind::Ip(addr) => return Ok(vec![*addr]),
            Kind::Name(name, port) => (name.clone(), *port),
        };
        // A lookup cannot be cancelled, so on tokio's blocking pool it would delay shutdown.
        let (sender, found) = oneshot::channel();
        let lookup = move || drop(sender.send(name.to_socket_addrs()));
        thread::Builder::new().name("resolver".to_owned()).spawn(lookup)?;
        let found = tokio::time::timeout(LOOKUP_TIMEOUT, found).await?;
        Ok(found.map_err(io::Error::other)??.collect())
    }
}

impl From<SocketAddr> for Address {
    /// Converts IPv4-mapped addresses to IPv4, so that duplicates compare equal.
    fn from(mut addr: SocketAddr) -> Self {
        addr.set_ip(addr.ip().to_canonical());
        Self(Kind::Ip(addr))
    }
}

impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        if let Ok(addr) = text.parse::<SocketAddr>() {
            return Ok(addr.into());
        }
        let (name, port) = text.split_once(':').ok_or(InvalidAddress)?;
        if DnsName::try_from(name).is_err() || port.starts_with('+') {
            return Err(InvalidAddress);
        }
        Ok(Self(Kind::Name(name.to_ascii_lowercase(), port.parse().map_err(|_| InvalidAddress)?)))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Kind::Ip(addr) => addr.fmt(f),
            Kind::Name(name, port) => write!(f, "{name}:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_normalized() {
        for (text, normal) in [
            ("Node-1.Example.com.:7101", "node-1.example.com.:7101"),
            ("compose_node_1:1", "compose_node_1:1"),
            ("[::ffff:10.0.0.1]:80", "10.0.0.1:80"),
            ("[::1]:80", "[::1]:80"),
        ] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), normal);
        }
    }

    #[test]
    fn malformed_addresses_are_not_taken_for_names() {
        let malformed = ["a", ":1", "a:", "a:+1", "a:65536", "a b:1", "a..b:1", "::1:80"];
        for text in malformed.into_iter().chain(["http://a:1", "10.0.0.256:1", "10.1:1"]) {
            assert_eq!(text.parse::<Address>(), Err(InvalidAddress), "{text}");
        }
    }
}
