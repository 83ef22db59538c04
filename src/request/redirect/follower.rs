//! Gives a request that follows a stored 307 a record of its own.
//!
//! Under `scope = "account"`, or if the `Location` differs only in its query, that request has the
//! name of the redirect's record. The shard refuses its claim. If the record's [`Mark`] leads to
//! the request, it is served again under a name whose sub-account ends with its own target's
//! digest. The redirect's record stays, so a retry of the first request gets the 307 again.

use std::time::Instant;

use cluster::SubmitError;
use protocol::command::Replay;
use protocol::record::Retention;
use protocol::{Claim, CommandOutput, IdempotencyKey, Outcome, Record, RecordName};

use super::{Mark, digest, url_of};
use crate::config::{KeyScope, Mode, REDIRECT_MARKER};
use crate::problem::Problem;
use crate::request::input::{ClaimInput, HttpRequest};
use crate::request::naming::{ForwardedKey, Located, Search, Subject};
use crate::store::Store;

/// The longest chain of stored redirects whose requests get records.
const HOPS_MAX: usize = 5;

/// Whether `decided` may be the answer of a redirect's record to its follower. This needs no I/O.
pub(crate) fn is_possible(decided: &CommandOutput, input: &ClaimInput) -> bool {
    let Some(request) = input.request().filter(|_| input.routed().is_some()) else { return false };
    match &decided.outcome {
        Outcome::Reused { .. } | Outcome::OtherOperation => true,
        // The fingerprint may ignore the part of the query that the redirect has changed.
        Outcome::Replay(replay) => {
            Mark::of(&replay.response).is_some_and(|mark| Some(mark.to) == digest_of(request))
        }
        _ => false,
    }
}

/// Whether the request of `claim` follows a redirect that is stored under the claim's name. If the
/// record cannot be read, the shard's answer stands.
pub(crate) async fn is_misnamed(
    store: &Store,
    claim: &Claim,
    input: &ClaimInput,
    deadline: Instant,
) -> bool {
    let Some(request) = input.request() else { return false };
    let chain = Chain { store, first: &claim.name, mode: Mode::Enforce, deadline };
    matches!(chain.step_to(request).await, Ok(Some(_)))
}

impl Search<'_> {
    /// Replaces the record of a stored redirect with that of its follower, if the request is one.
    ///
    /// # Errors
    ///
    /// If a record cannot be read.
    pub(crate) async fn follow_redirects(&self, located: Located) -> Result<Located, Problem> {
        let Subject::Request(request) = &located.subject else { return Ok(located) };
        let (mode, deadline) = (self.mode, self.deadline);
        let chain = Chain { store: self.store, first: &located.record.name, mode, deadline };
        Ok(match chain.step_to(request).await? {
            Some(step) => self.at_step(located, &step),
            None => located,
        })
    }

    /// Whether the request could follow the redirect of a route with a shorter `retention`.
    pub(crate) fn may_outlive_redirect(&self, located: &Located, retention: Retention) -> bool {
        let is_request = matches!(located.subject, Subject::Request(_));
        if !is_request || located.record.operation.is_none() || located.is_former {
            return false;
        }
        self.policy
            .with_unlisted()
            .any(|it| it.scope == KeyScope::Account && it.retention < retention)
    }

    /// Finds a follower's record without that of its redirect, which may have expired.
    ///
    /// # Errors
    ///
    /// If the record cannot be looked up.
    pub(crate) async fn find_follower(&self, located: Located) -> Result<Located, Problem> {
        let Subject::Request(request) = &located.subject else { return Ok(located) };
        let step = digest_of(request);
        let own = step.as_ref().and_then(|step| name_at(&located.record.name, step));
        let Some((step, own)) = step.zip(own) else { return Ok(located) };

        let own = if self.mode == Mode::Shadow { own.observed() } else { own };
        let name = self.store.stored_name(&own)?;
        let naming = self.policy.naming_version();
        let status = self.store.name_status(&name, naming, false, self.deadline).await?;
        Ok(if status.generation.is_some() { self.at_step(located, &step) } else { located })
    }

    /// Gives the record the name of a follower whose target has the digest `step`.
    fn at_step(&self, mut located: Located, step: &str) -> Located {
        let record = &mut located.record;
        let upstream_name = match &mut record.upstream_key {
            Some(ForwardedKey::Derived { name, .. } | ForwardedKey::Scoped { name, .. }) => {
                Some(name)
            }
            Some(ForwardedKey::Raw(_)) | None => None,
        };
        for name in upstream_name.into_iter().chain([&mut record.name]) {
            if let Some(own) = name_at(name, step) {
                *name = own;
            }
        }
        // The store of a former record refuses to create one.
        let store = if located.is_former { self.store.clone() } else { located.store };
        Located { store, is_former: false, ..located }
    }
}

/// The stored redirects that begin at the record `first`.
struct Chain<'a> {
    store: &'a Store,
    first: &'a RecordName,
    mode: Mode,
    deadline: Instant,
}

impl Chain<'_> {
    /// The digest of the request's target, if a redirect leads there and none has come from there.
    async fn step_to(&self, request: &HttpRequest) -> Result<Option<String>, SubmitError> {
        let Some(wanted) = digest_of(request) else { return Ok(None) };
        // A follower's own name needs no change, and that of a shadow claim cannot be decoded.
        let mut name = self.first.clone();
        if name_at(&name, &wanted).is_none_or(|own| own == name) {
            return Ok(None);
        }
        for _ in 0..HOPS_MAX {
            let mark = self.mark_in(name).await?;
            let Some(mark) = mark.filter(|mark| mark.from != wanted) else { break };
            if mark.to == wanted {
                return Ok(Some(wanted));
            }
            let Some(next) = name_at(self.first, &mark.to) else { break };
            name = next;
        }
        Ok(None)
    }

    async fn mark_in(&self, name: RecordName) -> Result<Option<Mark>, SubmitError> {
        let name = if self.mode == Mode::Shadow { name.observed() } else { name };
        let found = self.store.read(&name, self.deadline).await?;
        let replay = found.record.as_ref().and_then(Record::generation).and_then(Replay::stored_in);
        Ok(replay.and_then(|replay| Mark::of(&replay.response)))
    }
}

/// The digest of the target as the client has sent it.
fn digest_of(request: &HttpRequest) -> Option<String> {
    let received = request.framework.as_ref().and_then(|it| it.received.path_and_query());
    url_of(received.map_or(&request.target, |target| target.as_str())).as_ref().map(digest)
}

/// The name that the key of `name` has at the target with this digest.
fn name_at(name: &RecordName, step: &str) -> Option<RecordName> {
    let (mut scope, key) = name.parts()?;
    let key = IdempotencyKey::from_text(&key, key.len()).ok()?;
    scope.sub_account.retain(|value| !value.starts_with(REDIRECT_MARKER));
    scope.sub_account.push(format!("{REDIRECT_MARKER}{step}"));
    Some(RecordName::new(&scope, &key)).filter(|name| !name.is_too_long())
}
