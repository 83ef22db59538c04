//! Shadow mode verdicts and their metric.

use bytes::Bytes;
use http::request::Parts;
use protocol::policy::is_never_stored;
use protocol::response::StoredBody;
use protocol::{CommandOutput, Outcome};

use crate::claim::replay::ReplayResponse;
use crate::config::{Mode, ReplayMode, RouteMatch};
use crate::gateway::metrics;
use crate::problem::{AUTH_ENDPOINT, Code, Problem};
use crate::request::site::Site;
use crate::schemes::ClusterPolicy;

/// How a request would have been handled under enforcement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It would have run.
    New,
    /// It would have received a replay.
    Replay,
    /// It would have been rejected with this code.
    Refused(Code),
    /// It would have run unprotected.
    Keyless,
    /// It would have run unprotected, and duplicates a recent request that would have too.
    KeylessTwin,
    /// It could not be evaluated.
    Unobserved,
}

impl Verdict {
    /// The metric label value.
    const fn label(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Replay => "replay",
            Self::Refused(code) => code.name(),
            Self::Keyless => "keyless",
            Self::KeylessTwin => "keyless-twin",
            Self::Unobserved => "unobserved",
        }
    }

    /// The verdict for a problem. Failures of the observer itself count as unobserved.
    pub(super) fn of(problem: &Problem) -> Self {
        match problem.code() {
            _ if problem.cause() == Some(AUTH_ENDPOINT) => Self::Unobserved,
            Code::ShardUnavailable
            | Code::ConfigMismatch
            | Code::QuotaExceeded
            | Code::Internal => Self::Unobserved,
            code => Self::Refused(code),
        }
    }

    /// The verdict for a claim that was not granted.
    pub(super) fn by(decided: CommandOutput, mode: ReplayMode) -> Self {
        match decided.outcome {
            Outcome::Replay(replay) if is_never_stored(replay.response.status) => {
                Self::Refused(Code::OutcomeIndeterminate)
            }
            Outcome::Replay(mut replay) => {
                // Shadow records omit even the bodies that enforcement would store.
                if replay.response.body == StoredBody::Omitted {
                    replay.response.body = StoredBody::Whole(Bytes::new());
                }
                ReplayResponse::by(mode, *replay).map_or_else(|it| Self::of(&it), |_| Self::Replay)
            }
            outcome => Problem::of_outcome(&outcome, decided.basis.time)
                .map_or(Self::Unobserved, |problem| Self::of(&problem)),
        }
    }

    pub(super) fn count(self, matched: &RouteMatch<'_>, head: &Parts) {
        let operation = if matched.listed { matched.settings.name.clone() } else { String::new() };
        if !matches!(self, Self::New | Self::Keyless | Self::Unobserved) {
            // A label cannot name every unlisted route, but the log can.
            let site =
                || Site::new(matched.settings, matched.service, &head.method, head.uri.path());
            let operation = if matched.listed { operation.clone() } else { site().to_string() };
            tracing::info!(%operation, verdict = self.label(), "shadow mode");
        }
        metrics::shadowed(operation, self.label()).increment(1);
    }
}

/// Creates the counters of the common verdicts at zero, for each operation in shadow mode.
pub(in crate::gateway) fn register_metrics(policy: &ClusterPolicy) {
    let refusals = [Code::KeyReused, Code::KeyInProgress, Code::KeyMissing].map(Verdict::Refused);
    let others = [
        Verdict::New,
        Verdict::Replay,
        Verdict::Keyless,
        Verdict::KeylessTwin,
        Verdict::Unobserved,
    ];
    for name in policy.with_unlisted().filter(|it| it.mode == Mode::Shadow).map(|it| &*it.name) {
        for verdict in refusals.iter().chain(&others) {
            metrics::shadowed(name.to_owned(), verdict.label()).increment(0);
        }
    }
}
