//! Run configuration: timing, fault budgets and the injected bug.

use protocol::record::{OnUnknown, RecordPolicy, Retention};
use protocol::time::Millis;

use super::goal::Goal;
use super::variant::Variant;

/// The parameters of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Config {
    /// Names the run in reports.
    pub(crate) name: &'static str,
    /// One request ID per execution. Different IDs have different fingerprints.
    pub(crate) requests: &'static [u8],
    /// The requested lease, in milliseconds.
    pub(crate) lease: u64,
    /// The maximum execution time, in milliseconds.
    pub(crate) max_execution: u64,
    /// The clients' deadline, in milliseconds.
    pub(crate) answer_within: u64,
    /// The retention in milliseconds, or `None` for unlimited.
    pub(crate) retention: Option<u64>,
    /// The downstream's key retention in milliseconds, if takeover is allowed.
    pub(crate) takeover: Option<u64>,
    /// Whether an unknown outcome expires with the retention.
    pub(crate) expires: bool,
    /// Whether gateways allow early responses.
    pub(crate) early: bool,
    /// For how long gateways wait for a late response, in milliseconds. Its request may execute
    /// until they hang up.
    pub(crate) listens_for: Option<u64>,
    /// Whether such a request may execute for that long even if its gateway is gone. Only the
    /// reconciler allows for that, so such a run has no operator.
    pub(crate) queues: bool,
    /// Whether a gateway may start with the current shard position.
    pub(crate) warm: bool,
    /// How many requests to the shard may time out.
    pub(crate) losses: u8,
    /// How many requests to the shard may be refused without having been proposed.
    pub(crate) refusals: u8,
    /// How many requests to the shard may arrive twice.
    pub(crate) duplicates: u8,
    /// How many requests, replies, connections and upstream requests may be delayed. All others
    /// finish before time advances.
    pub(crate) delays: u8,
    /// How many times a gateway may pause past a timer.
    pub(crate) naps: u8,
    /// How many gateways may crash.
    pub(crate) crashes: u8,
    /// How many resolutions an operator may submit.
    pub(crate) verdicts: u8,
    /// How many lookups the reconciler may send.
    pub(crate) lookups: u8,
    /// How many outcomes an operator may remove.
    pub(crate) forgets: u8,
    /// How often the shard may be lost and restored from a backup.
    pub(crate) restores: u8,
    /// Whether an operator may end the quarantine.
    pub(crate) ends_quarantine: bool,
    /// The clock offset of each successive leader, in milliseconds.
    pub(crate) leaders: &'static [i64],
    /// The possible errors in a gateway's estimate of the leader's clock, in milliseconds.
    pub(crate) estimates: &'static [i64],
    /// Whether claim replies are delivered in a separate step, possibly after newer copies are
    /// sent.
    pub(crate) slow_replies: bool,
    /// How many times a read replica may catch up with its leader. 0 disables the replica.
    pub(crate) catch_ups: u8,
    /// The injected bug, if any.
    pub(crate) variant: Option<Variant>,
    /// States that must be reachable, to show that the run is not vacuous.
    pub(crate) goals: &'static [Goal],
}

impl Config {
    /// Two executions of one request, without faults.
    pub(crate) const UNDISTURBED: Self = Self {
        name: "undisturbed",
        requests: &[0, 0],
        lease: 3_000,
        // Less than a third of the lease, so that no renewal is ever due.
        max_execution: 900,
        answer_within: 600,
        retention: None,
        takeover: None,
        expires: false,
        early: false,
        listens_for: None,
        queues: false,
        warm: true,
        losses: 0,
        refusals: 0,
        duplicates: 0,
        delays: 0,
        naps: 0,
        crashes: 0,
        verdicts: 0,
        lookups: 0,
        forgets: 0,
        restores: 0,
        ends_quarantine: false,
        leaders: &[0],
        estimates: &[0],
        slow_replies: false,
        catch_ups: 0,
        variant: None,
        goals: &[],
    };

    /// Returns the record policy.
    pub(crate) fn terms(&self) -> RecordPolicy {
        let on_unknown = match self.takeover {
            None => OnUnknown::FailClosed,
            Some(memory) => OnUnknown::Takeover {
                downstream_retention: Millis::new(memory),
                by_client_key: true,
            },
        };
        let retention = match self.retention {
            None => Retention::Forever,
            Some(span) => Retention::For(Millis::new(span)),
        };
        let max_execution = Millis::new(self.max_execution);
        RecordPolicy { retention, on_unknown, max_execution, expires_unknown: self.expires }
    }

    /// Whether `variant` is the injected bug.
    pub(crate) fn breaks(&self, variant: Variant) -> bool {
        self.variant == Some(variant)
    }
}
