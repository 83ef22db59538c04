//! Reads the kernel's counters of a connection, as `ss --info` does. See sock_diag(7).
//!
//! The socket option `TCP_INFO` returns the same bytes, but reading it takes unsafe code.

use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::BufMut;
use nix::libc::{AF_INET, AF_INET6, AF_NETLINK, IPPROTO_TCP, NETLINK_SOCK_DIAG, NLM_F_REQUEST};
use socket2::{Socket, Type};
use tokio::net::TcpStream;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const INET_DIAG_INFO: u16 = 2;

/// The sizes of `nlmsghdr`, `inet_diag_req_v2`, `inet_diag_msg` and `rtattr`.
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: usize = 56;
const MESSAGE_BYTES: usize = 72;
const ATTRIBUTE_HEADER_BYTES: usize = 4;

/// The offset of `idiag_wqueue` in `inet_diag_msg`.
const WQUEUE: usize = 60;

/// Offsets in `tcp_info`, which only ever grows at its end.
const RTT: usize = 68;
const TOTAL_RETRANS: usize = 100;
const BYTES_ACKED: usize = 120;
const NOTSENT_BYTES: usize = 144;
const MIN_RTT: usize = 148;
const DATA_SEGS_OUT: usize = 156;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TcpInfo {
    /// The smoothed round trip.
    pub(super) round_trip: Duration,
    pub(super) shortest_round_trip: Duration,
    /// The packets with data that were sent, including `resent`. Both counts wrap around.
    pub(super) sent: u32,
    pub(super) resent: u32,
    /// The bytes that the peer has acknowledged.
    pub(super) acknowledged: u64,
    /// The bytes that the kernel holds until then, including `unsent`.
    pub(super) held: u32,
    pub(super) unsent: u32,
}

impl TcpInfo {
    /// # Errors
    /// If the kernel or a sandbox does not offer these counters.
    pub(super) fn of(stream: &TcpStream) -> io::Result<Self> {
        // The kernel responds during `send`, so the read never has to wait.
        let kind = Type::DGRAM.nonblocking();
        let mut netlink = Socket::new(AF_NETLINK.into(), kind, Some(NETLINK_SOCK_DIAG.into()))?;
        netlink.send(&request(stream.local_addr()?, stream.peer_addr()?))?;

        let mut response = [0; 2048];
        let length = netlink.read(&mut response)?;
        Self::decode(&response[..length]).ok_or_else(|| io::ErrorKind::Unsupported.into())
    }

    /// How much longer the round trip is than it can be.
    pub(super) fn queueing(&self) -> Duration {
        self.round_trip.saturating_sub(self.shortest_round_trip)
    }

    /// Whether data waits for the congestion window, although the link has no queue.
    pub(super) fn is_held_back(&self) -> bool {
        self.unsent > 0 && self.queueing() < self.shortest_round_trip / 8
    }

    fn decode(response: &[u8]) -> Option<Self> {
        let info = info_attribute(response)?;
        let field = |offset| bytes_at(info, offset).map(u32::from_ne_bytes);
        Some(Self {
            round_trip: Duration::from_micros(field(RTT)?.into()),
            shortest_round_trip: Duration::from_micros(field(MIN_RTT)?.into()),
            sent: field(DATA_SEGS_OUT)?,
            resent: field(TOTAL_RETRANS)?,
            acknowledged: u64::from_ne_bytes(bytes_at(info, BYTES_ACKED)?),
            held: u32::from_ne_bytes(bytes_at(response, HEADER_BYTES + WQUEUE)?),
            unsent: field(NOTSENT_BYTES)?,
        })
    }
}

fn request(local: SocketAddr, peer: SocketAddr) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + REQUEST_BYTES);
    bytes.put_u32_ne((HEADER_BYTES + REQUEST_BYTES) as u32);
    bytes.put_u16_ne(SOCK_DIAG_BY_FAMILY);
    bytes.put_u16_ne(NLM_F_REQUEST as u16);
    bytes.put_u64_ne(0); // The sequence number and the port ID.

    let family = if local.is_ipv4() { AF_INET } else { AF_INET6 };
    bytes.put_slice(&[family as u8, IPPROTO_TCP as u8, 1 << (INET_DIAG_INFO - 1), 0]);
    bytes.put_u32_ne(u32::MAX); // Any state.

    bytes.put_u16(local.port());
    bytes.put_u16(peer.port());
    for address in [local.ip(), peer.ip()] {
        match address {
            IpAddr::V4(address) => bytes.put_u128(u128::from(address.to_bits()) << 96),
            IpAddr::V6(address) => bytes.put_u128(address.to_bits()),
        }
    }
    bytes.put_u32_ne(0); // Any interface.
    bytes.put_u64_ne(u64::MAX); // No cookie.
    bytes
}

/// The `tcp_info` in a response; `None` if that is an error.
fn info_attribute(response: &[u8]) -> Option<&[u8]> {
    if u16::from_ne_bytes(bytes_at(response, 4)?) != SOCK_DIAG_BY_FAMILY {
        return None;
    }

    let mut attributes = response.get(HEADER_BYTES + MESSAGE_BYTES..)?;
    loop {
        let length = usize::from(u16::from_ne_bytes(bytes_at(attributes, 0)?));
        let value = attributes.get(ATTRIBUTE_HEADER_BYTES..length)?;
        if u16::from_ne_bytes(bytes_at(attributes, 2)?) == INET_DIAG_INFO {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn counters_belong_to_one_end_of_a_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut receiver, _) = listener.accept().await.unwrap();
        for byte in 0..3 {
            sender.write_u8(byte).await.unwrap();
            receiver.read_u8().await.unwrap();
        }

        let info = TcpInfo::of(&sender).unwrap();
        assert_eq!(info.sent - info.resent, 3);
        assert_eq!(TcpInfo::of(&receiver).unwrap().sent, 0);
    }
}
