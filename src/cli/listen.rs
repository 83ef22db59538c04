//! Resolves the host names of listeners and of address flags.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::time::{Duration, Instant};

use cluster::Address;
use nix::errno::Errno;
use socket2::{Domain, Socket, Type};
use tracing::Level;

use super::{CliError, bind, output};

/// How long a listener waits for its name to point at this host. Covers common DNS cache times.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(60);
const RESOLVE_INTERVAL: Duration = Duration::from_millis(500);

/// Binds the listener of `table` in a process file. It waits for a host name to resolve.
pub(super) fn bind_table(table: &str, name: &Address) -> Result<TcpListener, CliError> {
    let what = format!("[{table}] {}", if table == "node" { "peer_listen" } else { "listen" });
    if name.host_name().is_none() {
        return bind(name.socket_or_unspecified(), &what);
    }
    let (deadline, mut is_first) = (Instant::now() + RESOLVE_TIMEOUT, true);
    loop {
        let error = match local_address(name) {
            Ok(addr) => return bind(addr, &what),
            Err(error) => format!("cannot listen on {name} ({what}): {error}"),
        };
        if Instant::now() >= deadline {
            return Err(CliError::Message(format!("{error}; use a name or address of this host")));
        }
        if std::mem::take(&mut is_first) {
            let seconds = RESOLVE_TIMEOUT.as_secs();
            output::report(Level::WARN, format!("oncegate: {error}; retrying for {seconds} s"));
        }
        #[expect(clippy::disallowed_methods, reason = "polls DNS")]
        std::thread::sleep(RESOLVE_INTERVAL);
    }
}

/// Binds `addr`. On a host without IPv6, `[::]` means every IPv4 address, so that one file suits
/// every host.
pub(super) fn bind_or_ipv4(addr: SocketAddr) -> io::Result<TcpListener> {
    TcpListener::bind(addr).or_else(|error| match ipv4_fallback(addr, &error) {
        Some(fallback) => TcpListener::bind(fallback),
        None => Err(error),
    })
}

/// What to do about a failure to bind `addr`.
pub(super) fn remedy(addr: SocketAddr, error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::PermissionDenied if (1..1024).contains(&addr.port()) => {
            "a port below 1024 needs the capability CAP_NET_BIND_SERVICE. Under systemd, run \
             `systemctl edit oncegate`, and add AmbientCapabilities=CAP_NET_BIND_SERVICE and \
             CapabilityBoundingSet=CAP_NET_BIND_SERVICE to [Service]"
        }
        ErrorKind::PermissionDenied => "allow it in the host's security policy, such as SELinux",
        ErrorKind::AddrNotAvailable => "choose another address, because this host lacks that one",
        _ => "stop what uses it or choose another address",
    }
}

fn ipv4_fallback(addr: SocketAddr, error: &io::Error) -> Option<SocketAddr> {
    let lacks_ipv6 = error.kind() == ErrorKind::AddrNotAvailable
        || error.raw_os_error() == Some(Errno::EAFNOSUPPORT as i32);
    let is_wildcard = addr.ip() == Ipv6Addr::UNSPECIFIED;
    (is_wildcard && lacks_ipv6).then(|| (Ipv4Addr::UNSPECIFIED, addr.port()).into())
}

/// Binds an IPv6 wildcard address so that it also accepts IPv4. Fails on a host without IPv6.
pub(super) fn bind_both_families(any: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::IPV6, Type::STREAM, None)?;
    socket.set_only_v6(false)?;
    socket.set_reuse_address(true)?;
    socket.bind(&any.into())?;
    socket.listen(128)?;
    Ok(socket.into())
}

/// Parses a `HOST:PORT` flag, and resolves it once.
pub(super) fn parse_socket_addr(text: &str) -> Result<SocketAddr, String> {
    let address = text.parse::<Address>().map_err(|error| error.to_string())?;
    let found = resolve(&address).map_err(|error| error.to_string())?;
    found.first().copied().ok_or_else(|| format!("{address} has no IP address"))
}

/// The first IP address of `name` that belongs to this host.
fn local_address(name: &Address) -> io::Result<SocketAddr> {
    let is_local = |addr: &SocketAddr| TcpListener::bind((addr.ip(), 0)).is_ok();
    let remote = io::Error::new(ErrorKind::AddrNotAvailable, "the name points at another host");
    resolve(name)?.into_iter().find(is_local).ok_or(remote)
}

/// Puts IPv4 first, so that `localhost` means the same on every host.
fn resolve(address: &Address) -> io::Result<Vec<SocketAddr>> {
    let mut found: Vec<_> = address.to_string().to_socket_addrs()?.collect();
    found.sort_by_key(SocketAddr::is_ipv6);
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_wildcard_falls_back_and_only_without_ipv6() {
        let fallback = |addr: &str, errno: Errno| {
            ipv4_fallback(addr.parse().unwrap(), &errno.into()).map(|addr| addr.to_string())
        };
        assert_eq!(fallback("[::]:80", Errno::EAFNOSUPPORT).unwrap(), "0.0.0.0:80");
        assert_eq!(fallback("[::]:80", Errno::EADDRINUSE), None);
        assert_eq!(fallback("[::1]:80", Errno::EAFNOSUPPORT), None);
    }
}
