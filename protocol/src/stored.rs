//! A request that the cluster keeps, so that it can finish without its client (`resume_for`).
//!
//! The claim carries the encrypted request, and the record holds it until there is an outcome.
//! While nobody holds the key, the record is listed under [`SCHEDULED`], where gateways find it. A
//! *background attempt* is a resend that the shard grants only while the request is scheduled.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::cause::Cause;
use crate::command::Claim;
use crate::envelope;
use crate::lease::HolderId;
use crate::lineage::AttemptOutcome;
use crate::record::{Generation, Record, State};
use crate::time::{Millis, Timestamp};

/// The search term of every record that [awaits a background attempt](Record::awaits_attempt).
pub const SCHEDULED: u64 = u64::MAX;

/// An encrypted request. Clones share it.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Sealed(pub Arc<[u8]>);

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct StoredRequest {
    /// The request. It is empty in listings, and in the claim of a resend.
    pub sealed: Sealed,
    /// For how long it is resent.
    pub resume_for: Millis,
    /// The region of the gateway that stored it.
    pub region: String,
    /// Its caller, if that was verified.
    pub subject: Option<HolderId>,
    /// When it was stored. The shard sets this field and the following ones.
    pub stored_at: Timestamp,
    /// When a client or an operator last asked for it to be finished.
    pub renewed_at: Timestamp,
    /// Whether an operator has asked for the next attempt.
    pub is_woken: bool,
    /// Why it was not resent. Without `retry_at`, it waits for a client or an operator.
    pub obstacle: Option<Obstacle>,
    /// The time to which the next attempt has been postponed.
    pub retry_at: Option<Timestamp>,
    /// When its retention began, if a clock step has moved that from `stored_at`.
    pub retained_from: Option<Timestamp>,
    /// When `resume_for` began, if a clock step has moved that from `renewed_at`.
    pub resumed_from: Option<Timestamp>,
}

envelope! { struct StoredRequest {
    sealed, resume_for;
    1 @ 9 => region,
    2 @ 9 => subject,
    3 @ 9 => stored_at,
    4 @ 9 => renewed_at,
    5 @ 9 => is_woken,
    6 @ 9 => obstacle,
    7 @ 9 => retry_at,
    8 @ 15 => retained_from,
    9 @ 15 => resumed_from,
}}

/// Why a stored request is not resent. The variant order is part of the record format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Obstacle {
    /// It comes from a backup, and the lost cluster may have reported it as not executed.
    Restored,
    /// `resume_for` has passed.
    TimePassed,
    /// Its credential has expired or was revoked.
    CredentialRejected,
    /// Its handler is not known to keep a journal.
    NoJournal,
    /// Its operation no longer has `resume_for`.
    SettingRemoved,
    /// It would now reach another tenant, service or record.
    Rerouted,
    /// A gateway could not decrypt it.
    Unreadable,
    /// It was erased, or its retention has ended.
    Deleted,
    /// Something in front of its journal has refused it, and may have refused every attempt.
    #[serde(serialize_with = "crate::envelope::unit_since::<11, _>")]
    Refused,
}

impl Obstacle {
    /// The name used in the admin API and in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Restored => "restored",
            Self::TimePassed => "time_passed",
            Self::CredentialRejected => "credential_rejected",
            Self::NoJournal => "no_journal",
            Self::SettingRemoved => "setting_removed",
            Self::Rerouted => "rerouted",
            Self::Unreadable => "unreadable",
            Self::Deleted => "deleted",
            Self::Refused => "refused",
        }
    }

    /// The cause and the remedy, for operators.
    pub const fn advice(self) -> &'static str {
        match self {
            Self::Restored => {
                "The lost cluster may have told the client that this request was not executed. \
                 Resume it only if the client has not sent it again under another key."
            }
            Self::TimePassed => "The time in resume_for has passed. Resume it to start that again.",
            Self::CredentialRejected => {
                "Its credential has expired or was revoked, so resuming cannot finish it. Have its \
                 client retry with a valid one, restore its API key, or resolve it. For tokens \
                 that oncegate verifies, see the setting resume_auth."
            }
            Self::NoJournal => {
                "Its handler has not shown that it keeps a journal. Resume it only if the handler \
                 kept one during its attempts."
            }
            Self::SettingRemoved => "Set resume_for for its operation again, and then resume it.",
            Self::Rerouted => {
                "The policy now gives it to another tenant, caller or service. Undo that change, \
                 or resolve it."
            }
            Self::Unreadable => "A gateway cannot decrypt it. Give every gateway the same keys.",
            Self::Deleted => {
                "It was erased, or its retention has ended. Only its client can send it again."
            }
            Self::Refused => {
                "A proxy or the API refused it in front of its journal, and no attempt is known to \
                 have passed that check. If its caller has the right, repair the check and resume \
                 it. Under journal = \"required\", a proxy must also pass the prefix of resends \
                 (docs/guides/proxies.md#rules-by-path). Otherwise, check that nothing was \
                 executed, and abandon it."
            }
        }
    }
}

impl StoredRequest {
    /// When background attempts end.
    pub fn until(&self) -> Timestamp {
        self.resumed_from.unwrap_or(self.renewed_at).plus(self.resume_for)
    }

    /// Whether the cluster still has the request's content.
    pub fn is_kept(&self) -> bool {
        self.obstacle != Some(Obstacle::Deleted)
    }

    const fn is_parked(&self) -> bool {
        self.obstacle.is_some() && self.retry_at.is_none()
    }

    fn renew(&mut self, now: Timestamp) {
        (self.renewed_at, self.obstacle, self.retry_at) = (now, None, None);
        self.resumed_from = None;
    }
}

impl Claim {
    /// The request that the claim stores, or that the one which it resends has stored.
    pub fn stored_request(&self) -> Option<&StoredRequest> {
        self.journal.as_ref()?.request.as_ref()
    }

    /// Whether no client has asked for this attempt.
    pub fn is_background(&self) -> bool {
        self.journal.as_ref().is_some_and(|it| it.is_background)
    }
}

impl Record {
    /// Whether it has a stored request that nobody is executing, and that gateways should resend.
    pub fn awaits_attempt(&self) -> bool {
        self.generation().is_some_and(|it| it.is_scheduled(Timestamp::ZERO) && it.is_idle())
    }

    /// Leaves out the stored request's content, which no listing needs.
    #[must_use]
    pub fn without_request(mut self) -> Self {
        if let Self::Live(generation) = &mut self
            && let Some(stored) = &mut generation.stored
        {
            stored.sealed = Sealed::default();
        }
        self
    }
}

impl Generation {
    /// Whether the cluster goes on resending the request by itself.
    pub fn is_scheduled(&self, now: Timestamp) -> bool {
        self.stored.as_ref().is_some_and(|it| !it.is_parked() && now < it.until())
            && self.is_resumable()
    }

    /// What keeps the stored request from finishing, apart from its handler and a pause.
    pub fn stored_obstacle(&self, now: Timestamp) -> Option<Obstacle> {
        let is_rejected = self.stored.is_some() && self.has_rejected_credential();
        self.obstacle_to_resends(now).or(is_rejected.then_some(Obstacle::CredentialRejected))
    }

    /// What keeps gateways from sending the stored request. The API's own 401 does not, because it
    /// may not last.
    pub(crate) fn obstacle_to_resends(&self, now: Timestamp) -> Option<Obstacle> {
        let stored = self.stored.as_ref()?;
        let passed = (now >= stored.until() && !stored.is_parked()).then_some(Obstacle::TimePassed);
        passed.or(stored.obstacle)
    }

    /// Whether the API has rejected the credential of the latest attempt.
    pub fn has_rejected_credential(&self) -> bool {
        matches!(self.cause(), Cause::UpstreamStatus(401 | 403))
    }

    /// Lets gateways resend a request that was refused, because its journal has answered since.
    pub(crate) fn lift_refusal(&mut self) {
        if let Some(stored) = &mut self.stored {
            stored.obstacle.take_if(|obstacle| *obstacle == Obstacle::Refused);
        }
    }

    /// Makes the stored request due at once, and starts its time again.
    pub fn wake_stored(&mut self, now: Timestamp) {
        if let Some(stored) = self.stored.as_mut().filter(|it| it.is_kept()) {
            stored.renew(now);
            stored.is_woken = true;
        }
    }

    /// How the latest attempt has ended. Unlike [`Self::cause()`], it shows an expired lease.
    pub(crate) fn latest_cause(&self) -> Cause {
        match self.recorded_attempts().last().map(|attempt| attempt.outcome) {
            Some(AttemptOutcome::Unknown(cause)) => cause,
            _ => self.cause(),
        }
    }

    /// Keeps only what a gateway needs to schedule the request. The cause becomes the latest
    /// attempt's own.
    pub fn reduce_to_schedule(&mut self) {
        self.cause = Some(self.latest_cause());
        (self.print, self.lineage, self.history) = (self.print.erased(), None, Vec::new());
    }

    /// Applies a granted claim to the stored request. Any client's retry renews it, but only its
    /// own verified caller replaces it.
    pub(crate) fn storing(mut self, claim: &Claim, now: Timestamp) -> Self {
        let is_resend = claim.journal.as_ref().is_some_and(|it| it.resends.is_some());
        let sent = claim.stored_request().filter(|_| !is_resend && self.journal.is_some());
        match (self.stored.as_mut().filter(|it| it.is_kept()), sent) {
            (None, None) => {}
            (None, Some(sent)) => {
                let stored = StoredRequest { stored_at: now, renewed_at: now, ..sent.clone() };
                self.stored = Some(Box::new(stored));
            }
            (Some(stored), Some(sent)) => {
                if sent.subject.is_some() && sent.subject == stored.subject {
                    (stored.sealed, stored.stored_at) = (sent.sealed.clone(), now);
                    stored.retained_from = None;
                }
                (stored.resume_for, stored.is_woken) = (sent.resume_for, false);
                stored.renew(now);
            }
            (Some(stored), None) if stored.is_parked() => {}
            (Some(stored), None) => {
                (stored.obstacle, stored.retry_at, stored.is_woken) = (None, None, false);
            }
        }
        self
    }

    /// Stops background attempts until `retry_at`, or else until somebody asks for one.
    pub(crate) fn postponed(
        mut self,
        obstacle: Option<Obstacle>,
        retry_at: Option<Timestamp>,
    ) -> Self {
        if let Some(stored) = self.stored.as_mut().filter(|it| it.is_kept()) {
            (stored.obstacle, stored.retry_at, stored.is_woken) = (obstacle, retry_at, false);
            if !stored.is_kept() {
                (stored.sealed, stored.subject) = (Sealed::default(), None);
            }
        }
        self
    }

    /// The next change that time makes to the stored request.
    pub(crate) fn stored_expiry(&self) -> Option<(Timestamp, Obstacle)> {
        let stored = self.stored.as_ref().filter(|it| it.is_kept() && self.is_idle())?;
        let deleted = self.terms.retention.until(stored.retained_from.unwrap_or(stored.stored_at));
        let passed = (!stored.is_parked()).then(|| (stored.until(), Obstacle::TimePassed));
        deleted.map(|at| (at, Obstacle::Deleted)).into_iter().chain(passed).min_by_key(|it| it.0)
    }

    const fn is_idle(&self) -> bool {
        matches!(self.state, State::Over { .. } | State::Indeterminate { .. })
    }
}

impl fmt::Debug for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sealed({} bytes)", self.0.len())
    }
}

impl Serialize for Sealed {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Sealed {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Self(serde_bytes::ByteBuf::deserialize(from)?.into_vec().into()))
    }
}
