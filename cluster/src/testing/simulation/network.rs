//! Fault injection for the simulated network.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::transport::memory::MemoryNetwork;
use crate::transport::rpc::Opcode;
use crate::types::NodeId;

/// A kind of request between two replicas of a data shard.
#[derive(Clone, Copy, Debug)]
pub enum Traffic {
    /// Appends to the log.
    Entries,
    /// A leader's heartbeats.
    Heartbeats,
    /// The reports with which replicas notice a rollback or differing records.
    IntegrityReports,
    /// Commands that the follower which forwards them may answer, once the leader announces them.
    Tickets,
    /// Requests that the recipient passes on to a leader.
    Relayed,
    /// The requests with which a replica begins an election.
    PreVotes,
}

/// A shared handle to the directed links between nodes.
#[derive(Clone)]
pub struct Network(pub(super) MemoryNetwork);

impl Network {
    /// Creates an empty network. `seed` determines delays and losses.
    pub fn new(seed: u64) -> Self {
        Self(MemoryNetwork::new(seed))
    }

    /// Silently drops all frames from one node to another, including those in flight.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.0.cut(from, to);
    }

    /// Closes the connections between two nodes and prevents new ones.
    pub fn sever(&self, one: NodeId, other: NodeId) {
        self.0.sever(one, other);
    }

    /// Sets whether a node uses the previous wire version after its next start. It still runs the
    /// current code.
    pub fn set_former(&self, node: NodeId, is_former: bool) {
        self.set_wire_version(node, crate::codec::WIRE - u16::from(is_former));
    }

    /// Like [`Network::set_former`], for the wire version of any release.
    pub fn set_wire_version(&self, node: NodeId, version: u16) {
        self.0.set_wire_version(node, version);
    }

    /// Loses these requests from one node to another, and no others. A script can thereby
    /// deliver messages in an order that faults of a whole link rarely produce.
    pub fn withhold(&self, from: NodeId, to: NodeId, traffic: &[Traffic]) {
        let opcodes = traffic.iter().map(|traffic| match traffic {
            Traffic::Entries => Opcode::StreamAppend,
            Traffic::Heartbeats => Opcode::Append,
            Traffic::IntegrityReports => Opcode::Witness,
            Traffic::Tickets => Opcode::SubmitWithTicket,
            Traffic::Relayed => Opcode::Relay,
            Traffic::PreVotes => Opcode::PreVote,
        });
        self.0.withhold(from, to, opcodes.map(u8::from).collect());
    }

    /// Removes all partitions between two nodes.
    pub fn heal(&self, one: NodeId, other: NodeId) {
        self.0.heal(one, other);
    }

    /// Delays each frame from one node to another by a time in this range, preserving order.
    pub fn delay(&self, from: NodeId, to: NodeId, delay: RangeInclusive<Duration>) {
        self.0.delay(from, to, delay);
    }

    /// Limits the bytes per second from one node to another. Heartbeats and polls pass the queue.
    pub fn limit(&self, from: NodeId, to: NodeId, rate: Option<u64>) {
        self.0.limit(from, to, rate);
    }

    /// The bytes that one node has sent to another.
    pub fn bytes(&self, from: NodeId, to: NodeId) -> u64 {
        self.0.bytes(from, to)
    }

    /// Drops this fraction of frames, from 0 to 1, from one node to another.
    pub fn lose(&self, from: NodeId, to: NodeId, share: f64) {
        self.0.lose(from, to, share);
    }
}
