//! The types that openraft is configured with.

use std::fmt;

use bytes::Bytes;
use openraft::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::raft::responder::Responder;
use protocol::CommandOutput;

use super::announcer::Tickets;
use crate::meta::Refusal;

/// An encoded [`protocol::machine::LogEntry`] or metadata change. Cheap to clone.
#[derive(Clone)]
pub(crate) struct EncodedBatch {
    pub(super) bytes: Bytes,
    /// Set only between the proposal and the leader's own append. It is neither stored nor sent.
    pub(super) tickets: Option<Tickets>,
}

impl From<Bytes> for EncodedBatch {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, tickets: None }
    }
}

impl PartialEq for EncodedBatch {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

/// Omits the contents, so that names and bodies are never logged.
impl fmt::Debug for EncodedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EncodedBatch({} bytes)", self.bytes.len())
    }
}

impl fmt::Display for EncodedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The result of applying an entry.
#[derive(Debug)]
pub(crate) enum Applied {
    /// A blank or membership entry.
    Nothing,
    /// A shard's outputs, in command order.
    Decided(Vec<CommandOutput>),
    /// The outcome of a metadata change.
    Changed(Result<u64, Refusal>),
}

/// openraft's parameters for a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

pub(crate) type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = EncodedBatch;
    type R = Applied;
    type NodeId = u64;
    type Node = ();
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = openraft::Vote<LeaderId>;
    type Membership = openraft::Membership<u64, ()>;
    type MembershipEdit = openraft::ChangeMembers<u64, ()>;
    type Payload = openraft::EntryPayload<EncodedBatch, Self::Membership>;
    type Entry = openraft::Entry<LeaderId, Self::Payload>;
    type Responder<T>
        = FanOut<T>
    where
        T: Send + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: Send + 'static;
    type AsyncRuntime = super::runtime::NodeRuntime;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// Delivers an entry's responses from the state machine's task, saving one wakeup per entry.
pub(crate) struct FanOut<T>(Box<dyn FnOnce(T) + Send>);

impl<T> FanOut<T> {
    pub(crate) fn new(hand_out: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(hand_out))
    }
}

impl<T: Send + 'static> Responder<TypeConfig, T> for FanOut<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

pub(crate) type Entry = EntryOf<TypeConfig>;
pub(crate) type LogId = LogIdOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, ()>;
pub(crate) type SnapshotMeta = SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot<D> = SnapshotOf<TypeConfig, D>;
pub(crate) type StoredMembership = StoredMembershipOf<TypeConfig>;
pub(crate) type Vote = VoteOf<TypeConfig>;
