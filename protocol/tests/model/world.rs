//! The model state: a shard, its gateways and the network between them.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::command::{Claim, Command};
use protocol::lease::{Fence, HolderId, Token};
use protocol::reconcile::Reconciliation;
use protocol::record::Record;
use protocol::response::{StoredBody, StoredResponse};
use protocol::scope::RecordName;
use protocol::time::{Millis, Timestamp};
use protocol::{Fingerprint, RequestDigest, ShardPosition};

use super::config::Config;
use super::gateway::{Gateway, Knowing};
use super::restore::Backup;
use super::witness::Witness;

/// The start time, in milliseconds of true time. Boot-time clocks show true time.
pub(crate) const BEGINNING: u64 = 1_000;

/// Milliseconds from the Unix epoch to the zero of true time.
const EPOCH: u64 = 1_000_000;

/// A state of the modelled world.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    /// True time, in milliseconds.
    pub(crate) now: u64,
    /// The shard.
    pub(crate) shard: Shard,
    /// The gateways, one per execution.
    pub(crate) gateways: Vec<Gateway>,
    /// Requests to the shard that may still arrive.
    pub(crate) wire: BTreeMap<Address, Parcel>,
    /// The lagging replica, if any.
    pub(crate) replica: Option<Replica>,
    /// The progress of the current leader's reconciler.
    pub(crate) reconciler: Option<Reconciliation>,
    /// The backup, if any.
    pub(crate) backup: Option<Backup>,
    /// The remaining fault budget.
    pub(crate) left: Budget,
    /// The history needed to check the invariants.
    pub(crate) witness: Witness,
}

/// The applied state of the shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Shard {
    /// The record.
    pub(crate) record: Option<Record>,
    /// Index of the last log entry.
    pub(crate) index: u64,
    /// Shard time.
    pub(crate) time: Timestamp,
    /// The number of fences issued.
    pub(crate) grants: u64,
    /// The index of the current leader in the configuration.
    pub(crate) leader: usize,
    /// The restore epoch.
    pub(crate) epoch: u8,
    /// In quarantine, the time up to which the backup is complete.
    pub(crate) quarantine: Option<Timestamp>,
    /// The entry that ended the quarantine.
    pub(crate) claimable_from: u64,
}

/// A replica's copy of the record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Replica {
    /// The record at the last catch-up.
    pub(crate) record: Option<Record>,
    /// Shard time at the last catch-up.
    pub(crate) time: Timestamp,
    /// The last log entry that the replica has applied.
    pub(crate) index: u64,
    /// When a quorum confirmed that the replica was up to date, in true time.
    pub(crate) fresh_at: u64,
}

/// Identifies a shard request by sender and number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Address {
    /// The gateway; `None` is an operator.
    pub(crate) sender: Option<usize>,
    /// The number of the request.
    pub(crate) number: u32,
}

/// A request to the shard.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Parcel {
    /// The request.
    pub(crate) request: Arc<ShardRequest>,
    /// The generation that an operator targeted.
    pub(crate) meant: Option<Fence>,
    /// Whether it has arrived; it may then arrive once more.
    pub(crate) arrived: bool,
    /// Whether it is delayed.
    pub(crate) delayed: bool,
}

/// The content of a shard request.
#[expect(
    clippy::large_enum_variant,
    reason = "it is always behind a pointer, and mostly a command"
)]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ShardRequest {
    /// Apply a command.
    Command(Command),
    /// Read the record through the log.
    Read,
}

impl Parcel {
    /// A request that was just sent.
    pub(crate) fn new(request: Arc<ShardRequest>, meant: Option<Fence>) -> Self {
        Self { request, meant, arrived: false, delayed: false }
    }
}

/// The remaining number of each fault or optional event.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Budget {
    /// Shard request timeouts.
    pub(crate) losses: u8,
    /// Requests to the shard that are refused without having been proposed.
    pub(crate) refusals: u8,
    /// Requests to the shard that arrive twice.
    pub(crate) duplicates: u8,
    /// Delayed events.
    pub(crate) delays: u8,
    /// Gateway pauses.
    pub(crate) naps: u8,
    /// Gateways that crash.
    pub(crate) crashes: u8,
    /// Decisions of an operator.
    pub(crate) verdicts: u8,
    /// Lookups by the reconciler.
    pub(crate) lookups: u8,
    /// Outcomes that an operator removes.
    pub(crate) forgets: u8,
    /// Times that the shard is lost and restored.
    pub(crate) restores: u8,
    /// Times that the replica catches up.
    pub(crate) catch_ups: u8,
}

impl World {
    /// Creates the initial state.
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            now: BEGINNING,
            shard: Shard::default(),
            gateways: config.requests.iter().map(|_| Gateway::idle()).collect(),
            wire: BTreeMap::new(),
            replica: (config.catch_ups > 0).then(Replica::default),
            reconciler: None,
            backup: None,
            left: Budget {
                losses: config.losses,
                refusals: config.refusals,
                duplicates: config.duplicates,
                delays: config.delays,
                naps: config.naps,
                crashes: config.crashes,
                verdicts: config.verdicts,
                lookups: config.lookups,
                forgets: config.forgets,
                restores: config.restores,
                catch_ups: config.catch_ups,
            },
            witness: Witness::default(),
        }
    }

    /// Reads the leader's clock.
    pub(crate) fn leader_time(&self, config: &Config) -> Timestamp {
        stamp(self.now, config.leaders[self.shard.leader])
    }

    /// When, in true time, the leader's clock will show `time`.
    pub(crate) fn true_time(&self, config: &Config, time: Timestamp) -> u64 {
        let ahead = config.leaders[self.shard.leader];
        time.as_millis().saturating_sub(EPOCH).saturating_add_signed(-ahead)
    }

    /// The first copy of a gateway's claim.
    pub(crate) fn claim(&self, config: &Config, gateway: usize, knowing: Knowing) -> Claim {
        let (epoch, index) =
            if knowing.warm { (self.shard.epoch, self.shard.index) } else { (0, 0) };
        let leader = config.leaders[self.shard.leader];
        let time = stamp(self.now, leader + knowing.estimate);
        let mut print = RequestDigest::from(fingerprint(config.requests[gateway]));
        if config.queues {
            // Only a record with details has a cause. Other runs would just gain states from it.
            print.set_details(vec![1]).expect("one byte fits");
        }
        Claim {
            naming: 0,
            operation: None,
            name: name(),
            holder: holder(gateway),
            seen: ShardPosition { epoch, index, time },
            print,
            search_terms: Vec::new(),
            provisional: false,
            quarantine: None,
            keeps_attempts: false,
            caller_tag_bytes: 0,
            journal: None,
            lookup_max_age: None,
            lease: Millis::new(config.lease),
            terms: config.terms(),
            token: Token::new([gateway as u8; 16]),
        }
    }
}

/// Returns the reading, at true time `now`, of a clock that is `ahead` milliseconds fast.
pub(crate) fn stamp(now: u64, ahead: i64) -> Timestamp {
    Timestamp::from_millis(EPOCH + now.saturating_add_signed(ahead))
}

/// Returns the name of the only record.
pub(crate) fn name() -> RecordName {
    RecordName::from_bytes(vec![1])
}

/// Returns a gateway's holder ID.
pub(crate) fn holder(gateway: usize) -> HolderId {
    HolderId::of(b"gateway", &[gateway as u8])
}

/// The fingerprint of a request.
pub(crate) fn fingerprint(request: u8) -> Fingerprint {
    Fingerprint { version: 1, digest: [request; 32] }
}

/// Builds a response identified by its status and one-byte body.
pub(crate) fn response(status: u16, body: u8) -> StoredResponse {
    StoredResponse { status, headers: Vec::new(), body: StoredBody::Whole(vec![body].into()) }
}
