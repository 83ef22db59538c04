//! Parses and validates listener, peer and upstream addresses.

use std::net::{Ipv4Addr, SocketAddr};

use cluster::Address;
use http::Uri;
use http::uri::Scheme;

use crate::config::syntax::diagnostic::Diagnostics;
use crate::config::syntax::section::{Located, Section};
use crate::net::tls::server_name;

/// Parses an upstream URL: `http://HOST[:PORT]` or `https://HOST[:PORT]`.
///
/// # Errors
///
/// Returns a message to append to the setting's name.
pub fn parse_upstream(text: &str) -> Result<Uri, &'static str> {
    const FORM: &str = "must be http://HOST, https://HOST or either with :PORT";
    let uri: Uri = text.parse().map_err(|_| FORM)?;
    let authority = uri.authority().ok_or(FORM)?;
    let whole = uri.path() == "/" && uri.query().is_none() && !authority.as_str().contains('@');
    let secure = uri.scheme() == Some(&Scheme::HTTPS);
    if !(secure || uri.scheme() == Some(&Scheme::HTTP)) || !whole {
        return Err(FORM);
    }
    // An invalid port parses as absent, which would silently select the default port.
    let has_port = authority.as_str().len() > authority.host().len();
    if has_port && authority.port_u16().is_none_or(|port| port == 0) {
        return Err("has a port that is not 1 to 65535");
    }
    if secure && server_name(&uri).is_none() {
        return Err("has a host that is not a valid TLS server name");
    }
    Ok(uri)
}

/// The socket address of a listener. A host name is resolved when the listener is bound; the
/// loopback address stands in for it here.
fn listen_addr(address: &Address) -> SocketAddr {
    let mut addr = address.socket_or_unspecified();
    if address.host_name().is_some() {
        addr.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    addr
}

/// Reads `HOST:PORT` without resolving it.
pub(super) fn host_and_port(section: &Section<'_>, name: &'static str) -> Option<Located<Address>> {
    let text = section.text(name)?;
    match text.value.parse::<Address>() {
        Ok(address) => Some(text.map(|_| address)),
        Err(error) => {
            section.wrong_value(name, &error.to_string());
            None
        }
    }
}

/// Parses the address at which peers reach a node. The error follows the setting's name.
pub(crate) fn parse_peer_address(text: &str) -> Result<Address, String> {
    let address = text.parse::<Address>().map_err(|error| error.to_string())?;
    unreachable_address(&address).map_or(Ok(address), |wrong| Err(wrong.to_owned()))
}

/// Like [`unreachable_addr`], for an address that may be a host name.
pub(super) fn unreachable_address(address: &Address) -> Option<&'static str> {
    let addr = address.socket_or_unspecified();
    unreachable_addr(addr).filter(|_| address.host_name().is_none() || addr.port() == 0)
}

/// Whether `address` is known to be local without a lookup.
pub(crate) fn is_loopback(address: &Address) -> bool {
    match address.host_name() {
        Some(name) => name.trim_end_matches('.').rsplit('.').next() == Some("localhost"),
        None => address.socket_or_unspecified().ip().is_loopback(),
    }
}

/// Explains why peers cannot connect to `addr`, in words that follow the setting's name.
pub fn unreachable_addr(addr: SocketAddr) -> Option<&'static str> {
    let ip = addr.ip().to_canonical();
    if addr.port() == 0 {
        return Some("has no port; specify the port that the node listens on");
    }
    let for_all = ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST;
    for_all.then_some("is not a unicast address; use one that other nodes can reach")
}

/// Rejects listeners that share an address. Port 0 never conflicts.
pub(super) fn distinct(diagnostics: &Diagnostics<'_>, listeners: &[Option<&Located<Address>>]) {
    let listeners: Vec<_> = listeners.iter().flatten().collect();
    for (index, listener) in listeners.iter().enumerate() {
        let taken = |earlier: &&&&Located<Address>| {
            let (left, right) = (listen_addr(&listener.value), listen_addr(&earlier.value));
            let same_host = listener.value == earlier.value
                || left.ip().is_unspecified()
                || right.ip().is_unspecified();
            left.port() != 0 && left.port() == right.port() && same_host
        };
        if listeners[..index].iter().any(|earlier| taken(&earlier)) {
            let message = format!("{} is already used by another listener", listener.value);
            diagnostics.error(&listener.at, "address-taken-twice", message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_reached_at_an_address_of_its_own() {
        for fine in ["10.0.0.1:7101", "[::1]:1"] {
            assert_eq!(unreachable_addr(fine.parse().unwrap()), None, "{fine}");
        }
        for wrong in ["10.0.0.1:0", "0.0.0.0:7101", "[::]:7101", "224.0.0.1:7101"]
            .into_iter()
            .chain(["255.255.255.255:1", "[::ffff:0.0.0.0]:1"])
        {
            assert!(unreachable_addr(wrong.parse().unwrap()).is_some(), "{wrong}");
        }
    }

    #[test]
    fn an_upstream_is_an_http_authority_with_a_real_port() {
        for fine in [
            "http://a",
            "http://a:80",
            "http://127.0.0.1:65535",
            "http://[::1]:8080/",
            "https://a",
            "https://[::1]",
        ] {
            assert!(parse_upstream(fine).is_ok(), "{fine}");
        }
        for wrong in [
            "http://a:0",
            "http://a:65536",
            "http://a:99999",
            "http://a:",
            "http://a:x",
            "a:80",
            "http://u@a",
            "http://a/x",
            "http://a?x",
            "https://a..b",
            "ftp://a",
            "http://",
            "",
        ] {
            assert!(parse_upstream(wrong).is_err(), "{wrong}");
        }
    }
}
