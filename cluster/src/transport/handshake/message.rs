//! Handshake messages. Their format is frozen; numbers are little endian.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use bytes::{Buf, BufMut};
use protocol::Timestamp;

use crate::runtime::random;
use crate::transport::Lane;
use crate::transport::processes::{Objection, Process};
use crate::types::NodeId;

/// The first bytes of every connection, in either direction.
const MAGIC: [u8; 8] = *b"oncegate";

const OPENING_BYTES: usize = 8 + 8 + 8 + 32;
const HELLO_BYTES: usize = 2 + 2 + 2 + 16 + 8;
const PROCESS_BYTES: usize = 8 + 8 + 1 + 16 + 2;

/// Longer rejection reasons are truncated.
const REASON_BYTES_MAX: usize = 512;

/// Follows the hello, if it is for a control connection or has a [`Process`].
const DATA_LANE: u8 = 0;
const CONTROL_LANE: u8 = 1;

const ADMITTED: u8 = 0;
const REFUSED: u8 = 1;

/// These start the reason of an [`Objection`]. Earlier releases drop them as control characters.
const DUPLICATE: u8 = 1;
const NOT_YET: u8 = 2;

/// Only earlier releases show this reason.
const NOT_YET_REASON: &str = "the peer takes no connections while another process has its node ID";

/// The first message: sender, intended recipient and a nonce that prevents replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Opening {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) nonce: [u8; 32],
}

impl Opening {
    /// Creates an opening with a fresh nonce.
    pub(super) fn new(from: NodeId, to: NodeId) -> Self {
        Self { from, to, nonce: random::draw() }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(OPENING_BYTES);
        bytes.put_slice(&MAGIC);
        bytes.put_u64_le(self.from.0);
        bytes.put_u64_le(self.to.0);
        bytes.put_slice(&self.nonce);
        bytes
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        if bytes.len() != OPENING_BYTES || !bytes.starts_with(&MAGIC) {
            return None;
        }
        bytes.advance(MAGIC.len());
        let (from, to) = (NodeId(bytes.get_u64_le()), NodeId(bytes.get_u64_le()));
        let mut nonce = [0; 32];
        bytes.copy_to_slice(&mut nonce);
        Some(Self { from, to, nonce })
    }
}

/// A process's wire versions, shard count, instance ID and wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) versions: Versions,
    pub(super) shards: u16,
    pub(super) instance: [u8; 16],
    pub(super) wall: Timestamp,
    pub(super) lane: Lane,
    pub(super) process: Option<Process>,
}

impl Hello {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HELLO_BYTES);
        bytes.put_u16_le(self.versions.oldest);
        bytes.put_u16_le(self.versions.newest);
        bytes.put_u16_le(self.shards);
        bytes.put_slice(&self.instance);
        bytes.put_u64_le(self.wall.as_millis());
        if self.lane == Lane::Control {
            bytes.put_u8(CONTROL_LANE);
        } else if self.process.is_some() {
            bytes.put_u8(DATA_LANE);
        }
        if let Some(process) = self.process {
            encode_process(process, &mut bytes);
        }
        bytes
    }

    /// Ignores trailing bytes, so that later versions can add fields.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        if bytes.len() < HELLO_BYTES {
            return None;
        }
        let versions = Versions { oldest: bytes.get_u16_le(), newest: bytes.get_u16_le() };
        let shards = bytes.get_u16_le();
        let mut instance = [0; 16];
        bytes.copy_to_slice(&mut instance);
        let wall = Timestamp::from_millis(bytes.get_u64_le());
        let lane = if bytes.first() == Some(&CONTROL_LANE) { Lane::Control } else { Lane::Data };
        let process = bytes.get(1..=PROCESS_BYTES).map(decode_process);
        Some(Self { versions, shards, instance, wall, lane, process })
    }
}

fn encode_process(process: Process, bytes: &mut Vec<u8>) {
    let ip = match process.listener.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    bytes.put_u64_le(process.id);
    bytes.put_u64_le(process.seniority.as_millis() as u64);
    bytes.put_u8(process.is_rejected.into());
    bytes.put_u128_le(ip.to_bits());
    bytes.put_u16_le(process.listener.port());
}

fn decode_process(mut bytes: &[u8]) -> Process {
    let id = bytes.get_u64_le();
    let seniority = Duration::from_millis(bytes.get_u64_le());
    let is_rejected = bytes.get_u8() != 0;
    let ip = Ipv6Addr::from_bits(bytes.get_u128_le()).to_canonical();
    Process { id, seniority, is_rejected, listener: SocketAddr::new(ip, bytes.get_u16_le()) }
}

/// A range of wire versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Versions {
    pub(super) oldest: u16,
    pub(super) newest: u16,
}

impl Versions {
    /// The newest version that is in both ranges.
    pub(super) fn common(self, other: Self) -> Option<u16> {
        let newest = self.newest.min(other.newest);
        (newest >= self.oldest.max(other.oldest)).then_some(newest)
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.oldest, self.newest)
    }
}

/// Acceptance or rejection of the peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Admitted,
    /// The peer does not fit this cluster, for this reason.
    Refused(String),
    Objected(Objection),
}

impl Verdict {
    pub(super) fn encode(&self) -> Vec<u8> {
        let (kind, reason): (&[u8], &str) = match self {
            Self::Admitted => (&[ADMITTED], ""),
            Self::Refused(reason) => (&[REFUSED], reason),
            Self::Objected(Objection::Duplicate(reason) | Objection::Outdated(reason)) => {
                (&[REFUSED, DUPLICATE], reason)
            }
            Self::Objected(Objection::NotYet) => (&[REFUSED, NOT_YET], NOT_YET_REASON),
        };
        [kind, &reason.as_bytes()[..reason.floor_char_boundary(REASON_BYTES_MAX)]].concat()
    }

    /// Strips control characters from the reason, which is remote input shown in terminals.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let text = |reason| String::from_utf8_lossy(reason).replace(char::is_control, "");
        Some(match bytes {
            [ADMITTED] => Self::Admitted,
            [REFUSED, DUPLICATE, reason @ ..] => Self::Objected(Objection::Duplicate(text(reason))),
            [REFUSED, NOT_YET, ..] => Self::Objected(Objection::NotYet),
            [REFUSED, reason @ ..] => Self::Refused(text(reason)),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip() {
        let opening = Opening::new(NodeId(1), NodeId(u64::MAX));
        assert_eq!(Opening::decode(&opening.encode()), Some(opening));
        let hello = Hello {
            versions: Versions { oldest: 3, newest: 4 },
            shards: 16,
            instance: [5; 16],
            wall: Timestamp::from_millis(7),
            lane: Lane::Control,
            process: None,
        };
        assert_eq!(Hello::decode(&hello.encode()), Some(hello));

        for (lane, listener) in [(Lane::Data, "127.0.0.1:7101"), (Lane::Control, "[::1]:7102")] {
            let listener = listener.parse().unwrap();
            let seniority = Duration::from_secs(9);
            let process = Some(Process { id: 8, seniority, is_rejected: true, listener });
            let hello = Hello { lane, process, ..hello };
            assert_eq!(Hello::decode(&hello.encode()), Some(hello));
            assert!(hello.encode().starts_with(&Hello { process: None, ..hello }.encode()));
        }

        for verdict in [
            Verdict::Admitted,
            Verdict::Refused("because".to_owned()),
            Verdict::Objected(Objection::Duplicate("because".to_owned())),
            Verdict::Objected(Objection::NotYet),
        ] {
            assert_eq!(Verdict::decode(&verdict.encode()), Some(verdict));
        }
    }

    #[test]
    fn the_layout_is_pinned() {
        let opening = Opening { from: NodeId(1), to: NodeId(2), nonce: [9; 32] };
        let mut expected = b"oncegate".to_vec();
        expected.extend([1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0]);
        expected.extend([9; 32]);
        assert_eq!(opening.encode(), expected);
        let hello = Hello {
            versions: Versions { oldest: 1, newest: 2 },
            shards: 0x0304,
            instance: [5; 16],
            wall: Timestamp::from_millis(7),
            lane: Lane::Data,
            process: None,
        };
        let mut expected = vec![1, 0, 2, 0, 4, 3];
        expected.extend([5; 16]);
        expected.extend([7, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(hello.encode(), expected);
    }

    #[test]
    fn malformed_messages_are_rejected() {
        let opening = Opening::new(NodeId(1), NodeId(2)).encode();
        assert_eq!(Opening::decode(&opening[1..]), None);
        assert_eq!(Opening::decode(&[&opening[..], &[0]].concat()), None);
        assert_eq!(Opening::decode(&[0; OPENING_BYTES]), None);
        assert_eq!(Hello::decode(&[0; HELLO_BYTES - 1]), None);
        for bytes in [&[][..], &[ADMITTED, 1], &[2]] {
            assert_eq!(Verdict::decode(bytes), None);
        }
    }

    #[test]
    fn a_reason_is_cut_at_a_whole_character_and_cannot_steer_a_terminal() {
        let long = Verdict::Refused("é".repeat(400));
        let Some(Verdict::Refused(cut)) = Verdict::decode(&long.encode()) else {
            panic!("no reason")
        };
        assert_eq!(cut, "é".repeat(256));
        let sly = Verdict::Refused("a\u{1b}[2Jb\n".to_owned());
        assert_eq!(Verdict::decode(&sly.encode()), Some(Verdict::Refused("a[2Jb".to_owned())));
    }

    #[test]
    fn highest_common_version_is_negotiated() {
        let range = |oldest, newest| Versions { oldest, newest };
        for (other, common) in [
            ((1, 1), None),
            ((1, 2), Some(2)),
            ((2, 3), Some(3)),
            ((3, 9), Some(3)),
            ((4, 9), None),
        ] {
            assert_eq!(range(2, 3).common(range(other.0, other.1)), common, "{other:?}");
            assert_eq!(range(other.0, other.1).common(range(2, 3)), common, "{other:?}");
        }
    }
}
