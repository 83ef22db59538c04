//! The opcodes of all peer requests.
//!
//! The numbers are part of the wire format: never change or reuse one. The transport reserves
//! buffer capacity for opcodes below [`BULK_KINDS`](crate::transport::BULK_KINDS), so that
//! consensus traffic gets through under load. A node refuses opcodes that it does not know.

use crate::transport::{Lane, OWN_KINDS};
use crate::types::ShardId;

/// The shard of requests that concern a whole node. The first release logs a warning for an
/// unknown opcode, unless the shard does not exist.
pub(crate) const NO_SHARD: ShardId = ShardId(u16::MAX - 1);

/// Defines [`Opcode`] and its decoder from one list.
macro_rules! opcodes {
    ($($(#[$doc:meta])* $name:ident = $number:literal,)*) => {
        /// The type of a peer request.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub(crate) enum Opcode {
            $($(#[$doc])* $name = $number,)*
        }

        impl Opcode {
            /// Returns `None` for a number that this release does not know.
            pub(crate) fn from_wire(number: u8) -> Option<Self> {
                match number {
                    $($number => Some(Self::$name),)*
                    _ => None,
                }
            }
        }

        $(const _: () = assert!($number < OWN_KINDS, "opcode is reserved by the transport");)*
    };
}

opcodes! {
    /// A Raft heartbeat or a single append.
    Append = 1,
    /// A pipelined Raft append, served in arrival order.
    StreamAppend = 2,
    /// A Raft vote request.
    Vote = 3,
    /// A Raft pre-vote request.
    PreVote = 4,
    /// Tells a follower to start an election, to complete a leadership transfer.
    TimeoutNow = 5,
    /// One chunk of a snapshot.
    SnapshotChunk = 6,
    /// Ends a snapshot stream and installs the snapshot.
    SnapshotFinish = 7,
    /// Exchanges integrity reports. Only releases that predate this opcode may refuse it.
    Witness = 8,
    /// Tells a follower that its leader has synced an entry, and which of its commands are in it.
    Synced = 9,
    /// One piece of a large append or snapshot chunk.
    Piece = 10,
    /// Forwards a command to its shard's leader.
    Submit = 16,
    /// Forwards a linearizable read to its shard's leader.
    Read = 17,
    /// Returns the cluster that a node belongs to.
    BootstrapStatus = 18,
    /// Makes a node a founding member of a cluster.
    Bootstrap = 19,
    /// Lists a shard's indeterminate records.
    ListIndeterminate = 20,
    /// Returns the shards that a node leads and their applied indexes.
    Confirm = 21,
    /// Requests that a shard's leader transfer its leadership.
    TransferLeader = 22,
    /// Returns the cluster metadata if it is newer than the caller's.
    GetMetadata = 23,
    /// Forwards a metadata change to the meta group's leader.
    ChangeMetadata = 24,
    /// Forwards a shard-wide command to the shard's leader.
    ShardCommand = 27,
    /// Returns one page of a shard's records for a backup.
    BackupPage = 28,
    /// Returns the ID of the cluster, for a backup.
    ClusterId = 100,
    /// Tells a node without metadata where the members are.
    Introduce = 101,
    /// Tells a member where the caller is, and returns where that member reaches each node.
    Advertise = 102,
    /// Returns whether a node checks a backup location before a new cluster may grant claims.
    ChecksBackup = 105,
    /// Returns a running node of the cluster that a node belonged to before it lost its disk.
    FormerPeer = 106,
    /// Returns tenants' usage in the shards that a node leads.
    Usage = 29,
    /// Replays a completed record from a replica's applied state.
    FollowerRead = 30,
    /// Tells the meta group's leader that a rename's coordinator is alive.
    RenameHeartbeat = 31,
    /// Like [`Opcode::Submit`], from a follower that wants [`Opcode::Synced`] for the command.
    SubmitWithTicket = 32,
    /// Has a node pass a request on to the leader that it knows.
    Relay = 33,
    /// Like [`Opcode::Submit`], for a renewal. A rejection leaves out the record: if the holder's
    /// completion has arrived first, it would carry the response back over the same link.
    Renew = 34,
    /// Forwards a chunk of a backup's records to the leader of their shard.
    Restore = 35,
    /// Returns the status of a former record name, or raises a shard's fence counter.
    LookUpName = 40,
    /// Counts a shard's records of previous key schemes.
    Census = 41,
    /// Reads changes, records or search results from a group's leader.
    Query = 42,
    /// Returns whether a key's lease ran out in a recent outage of its shard.
    AwaitsHolder = 45,
    /// Summarizes the indeterminate records in the shards that a node leads.
    IndeterminateQueue = 70,
    /// Delivers a process's statistics for one interval.
    PublishStats = 65,
    /// Returns the statistics that a node has collected.
    GetStats = 66,
    /// Returns a node's cluster time.
    ClusterTime = 90,
    /// Has a node set cluster time to the wall clocks.
    AcceptClockStep = 91,
    /// Returns a node's health report.
    Health = 110,
    /// Exchanges how well processes serve, for their traffic readiness.
    Traffic = 111,
    /// Exchanges the results of the gateways' health checks.
    Services = 112,
    /// Returns how full a node's storage is.
    Storage = 115,
    /// Returns the last erasure whose bytes have left a node's files.
    Wiped = 117,
    /// Returns the active feature version and the versions that a node and its gateways support.
    Features = 120,
    /// Returns one chunk of a large policy.
    GetPolicyChunk = 121,
}

impl Opcode {
    /// The lane of this request. Nothing in the control lane may depend on earlier requests. A
    /// heartbeat qualifies, because it follows an entry that its recipient has acknowledged, and
    /// commits nothing beyond what the same leader has appended there.
    pub(crate) fn lane(self) -> Lane {
        match self {
            Self::Append
            | Self::Vote
            | Self::PreVote
            | Self::Witness
            | Self::Confirm
            | Self::ClusterTime
            | Self::Health
            | Self::Traffic
            | Self::Services
            | Self::Storage
            | Self::AwaitsHolder
            | Self::Features
            | Self::Renew
            | Self::RenameHeartbeat => Lane::Control,
            _ => Lane::Data,
        }
    }

    /// Whether this request is useless once its caller stops waiting, who may then send it again.
    /// Others stay queued; nobody ever waits for [`Opcode::Synced`].
    pub(crate) fn is_cancellable(self) -> bool {
        matches!(
            self,
            Self::StreamAppend
                | Self::SnapshotChunk
                | Self::Submit
                | Self::SubmitWithTicket
                | Self::Restore
                | Self::Read
                | Self::FollowerRead
                | Self::Relay
        )
    }

    /// Whether a process that is not a cluster member may send this request.
    pub(crate) fn is_open_to_gateways(self) -> bool {
        matches!(
            self,
            Self::Submit
                | Self::Renew
                | Self::Restore
                | Self::Read
                | Self::ListIndeterminate
                | Self::IndeterminateQueue
                | Self::FollowerRead
                | Self::Confirm
                | Self::ClusterTime
                | Self::AcceptClockStep
                | Self::Health
                | Self::Traffic
                | Self::Services
                | Self::Storage
                | Self::Wiped
                | Self::AwaitsHolder
                | Self::PublishStats
                | Self::GetStats
                | Self::TransferLeader
                | Self::GetMetadata
                | Self::GetPolicyChunk
                | Self::Features
                | Self::ChangeMetadata
                | Self::RenameHeartbeat
                | Self::ClusterId
                | Self::FormerPeer
                | Self::LookUpName
                | Self::Census
                | Self::Query
                | Self::ShardCommand
                | Self::BackupPage
                | Self::Relay
        )
    }

    /// Whether this request may travel inside [`Opcode::Relay`]: it is meant for whichever node
    /// leads its group, and does not depend on who sends it.
    pub(crate) fn is_for_any_leader(self) -> bool {
        matches!(
            self,
            Self::Submit
                | Self::Renew
                | Self::Restore
                | Self::Read
                | Self::ListIndeterminate
                | Self::ChangeMetadata
                | Self::RenameHeartbeat
                | Self::LookUpName
                | Self::Census
                | Self::Query
                | Self::ShardCommand
                | Self::BackupPage
                | Self::ClusterId
                | Self::AwaitsHolder
        )
    }
}

impl From<Opcode> for u8 {
    fn from(opcode: Opcode) -> Self {
        opcode as Self
    }
}
