//! Reachability goals, which show that a run is not vacuous.

use protocol::record::State;

use super::gateway::{ClientResult, Gateway, Stage};
use super::reconciler::RECONCILER;
use super::shard::live;
use super::world::World;

/// A state that a run must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Goal {
    /// Two clients receive the outcome.
    Replay,
    /// A client is refused.
    Refusal,
    /// The key runs again, as a new generation.
    SecondGeneration,
    /// Another attempt has taken over and completed.
    TakenOver,
    /// An outcome is stored after the client was told that it is unknown.
    LateCompletion,
    /// A claim is abandoned after all its copies expire.
    GivenUp,
    /// An abandoned claim turns out to be granted and is released.
    GhostReleased,
    /// An execution claims again after its own release.
    ClaimedAgain,
    /// An operator has released the key and it runs again.
    OperatorReleased,
    /// A client receives an outcome supplied by an operator.
    OperatorCompleted,
    /// The reconciler has stored an outcome.
    Reconciled,
    /// A retry completes after a resolution released the key.
    RanAfterRelease,
    /// The key has been used and is absent again.
    Absent,
    /// A lease is renewed.
    Renewed,
    /// A key that ran after the backup was made is refused by the restored shard.
    StaysShut,
    /// A crash leaves an outcome unknown.
    LeftOpen,
    /// A client has an early response, and the key is indeterminate.
    EarlyResponseLost,
    /// A request executes after the unknown outcome of an earlier one has expired.
    RanAfterExpiry,
    /// A response completes its key after the usual drain period.
    CompletedInOvertime,
    /// The key of a gateway that has crashed is released.
    ReleasedAfterCrash,
}

impl Goal {
    /// Names the goal in reports.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Replay => "reach: a replay",
            Self::Refusal => "reach: a refusal",
            Self::SecondGeneration => "reach: a second generation that runs",
            Self::TakenOver => "reach: a takeover that completes",
            Self::LateCompletion => {
                "reach: an outcome after the client was told that it is unknown"
            }
            Self::GivenUp => "reach: a claim that is given up",
            Self::GhostReleased => "reach: an unanswered claim that is found granted, and released",
            Self::ClaimedAgain => "reach: a second round of claiming that runs",
            Self::OperatorReleased => "reach: a key that runs again after an operator's release",
            Self::OperatorCompleted => "reach: an operator's outcome that a client is told",
            Self::RanAfterExpiry => "reach: a key that runs after its unknown outcome has expired",
            Self::CompletedInOvertime => "reach: a response after the usual drain period",
            Self::ReleasedAfterCrash => "reach: a release after a crash",
            Self::Reconciled => "reach: an outcome stored by the reconciler",
            Self::RanAfterRelease => "reach: a retry that completes after a release",
            Self::Absent => "reach: a key that is absent again",
            Self::Renewed => "reach: a lease that is prolonged",
            Self::StaysShut => "reach: a key that ran and is refused after a restore",
            Self::LeftOpen => "reach: an outcome that is left open by a crash",
            Self::EarlyResponseLost => "reach: an indeterminate key after an early response",
        }
    }

    /// Whether `world` satisfies the goal.
    pub(crate) fn is_reached(self, world: &World) -> bool {
        let record = live(world.shard.record.as_ref());
        let result =
            |result| world.gateways.iter().filter(|gateway| gateway.result == Some(result)).count();
        let any = |is: fn(&Gateway) -> bool| world.gateways.iter().any(is);
        let done = record.and_then(|record| match record.state {
            State::Done { by_operator, .. } => Some(by_operator),
            _ => None,
        });
        match self {
            Self::Replay => result(ClientResult::Outcome) > 1,
            Self::Refusal => result(ClientResult::Refused) > 0,
            Self::SecondGeneration => world.witness.generations_executed() > 1,
            Self::TakenOver => {
                done == Some(false) && record.is_some_and(|record| record.attempts > 1)
            }
            Self::LateCompletion => done == Some(false) && result(ClientResult::Unknown) > 0,
            Self::GivenUp => {
                any(|gateway| gateway.has_not_run()) && !world.witness.any_given_back()
            }
            Self::GhostReleased => {
                any(|gateway| gateway.has_not_run()) && world.witness.any_given_back()
            }
            Self::ClaimedAgain => any(|gateway| gateway.rounds > 1 && gateway.request.is_some()),
            Self::OperatorReleased => {
                world.witness.any_released() && world.witness.generations_executed() > 1
            }
            Self::OperatorCompleted => done == Some(true) && result(ClientResult::Outcome) > 0,
            Self::Reconciled => record
                .and_then(|record| record.history.last())
                .is_some_and(|last| last.by == RECONCILER && !last.released),
            Self::RanAfterRelease => world.witness.any_released() && done == Some(false),
            Self::RanAfterExpiry => world.witness.any_expired() && done == Some(false),
            Self::CompletedInOvertime => record.is_some_and(|record| match record.state {
                State::Done { completed_at, by_operator: false, .. } => {
                    completed_at > record.granted_at.plus(record.usual_drain())
                }
                _ => false,
            }),
            Self::ReleasedAfterCrash => {
                any(|gateway| gateway.stage == Stage::Crashed) && world.witness.any_released()
            }
            Self::Absent => world.shard.record.is_none() && world.shard.grants > 0,
            Self::Renewed => record.is_some_and(|record| match record.state {
                State::InFlight { lease_until } => {
                    lease_until > record.granted_at.plus(record.lease)
                }
                _ => false,
            }),
            Self::StaysShut => {
                let lost = world.shard.quarantine.is_some() && world.shard.record.is_none();
                lost && world.witness.generations_executed() > 0
                    && result(ClientResult::Refused) > 0
            }
            Self::EarlyResponseLost => {
                world.witness.has_unstored_response()
                    && record.is_some_and(|it| matches!(it.state, State::Indeterminate { .. }))
            }
            Self::LeftOpen => {
                any(|gateway| gateway.stage == Stage::Crashed)
                    && record.is_some_and(|record| {
                        matches!(record.state, State::Indeterminate { .. } | State::Over { .. })
                    })
            }
        }
    }
}

impl Gateway {
    fn has_not_run(&self) -> bool {
        self.stage == Stage::Finished && self.result == Some(ClientResult::NotRun)
    }
}
