//! Looks up a request's former names, and chooses the record that decides it.

use cluster::failpoint::is_armed;
use futures_util::future::try_join_all;
use protocol::naming::{NameStatus, Qualifier};
use protocol::record::Generation;
use protocol::{Fence, Record, RecordName};

use super::candidates::{Candidate, FormerKeys, candidates};
use super::{Call, Located, NamedRecord, Search, Subject};
use crate::auth::tenant::unauthenticated;
use crate::config::{Mode, Route, sub_account_of};
use crate::problem::{Code, Problem};
use crate::request::details::{Details, is_exact};
use crate::request::input::HttpRequest;

/// The outer error fails the request. The inner one is the active policy's rejection, which stands
/// because there is no former record.
type Found = Result<Result<Located, Problem>, Problem>;

/// A candidate that has a record, the shard set that stores it, and the record's generation.
type Hit<'a> = (&'a Candidate, Option<String>, Fence);

impl Search<'_> {
    pub(super) async fn search(
        &self,
        current: Result<NamedRecord, Problem>,
        keys: FormerKeys,
        mut subject: Subject,
    ) -> Found {
        if self.policy.previous.unreadable.is_some() {
            return Err(Problem::unavailable(
                "this process cannot read a former naming; nothing was executed, retry later",
            ));
        }
        let all =
            candidates(self.policy, self.caller, &subject, &keys, self.mode, self.store).await?;
        let (same, mut others): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|it| self.is_current(it, current.as_ref().ok(), &subject));
        others.extend(current.iter().map(|it| Candidate::current(it.clone(), self.policy)));
        let (hits, floor) = self.look_up(&others).await?;
        let mut found = Vec::new();
        for hit in hits {
            if !self.is_of_other_route(&hit, &subject).await? && !self.yields_to_owner(&hit).await?
            {
                found.push(hit);
            }
        }
        if found.iter().any(|(it, ..)| !it.is_current()) {
            // After a revert, the current name may hold an even older record.
            found.extend(self.look_up(&same).await?.0);
        }
        // The oldest naming wins: a later one may have merged this caller's keys with another's.
        let is_guess = |own: &Candidate| {
            found.iter().all(|(it, ..)| it.is_other_path || it.record.name != own.record.name)
        };
        let rank = |(it, ..): &Hit<'_>| {
            (it.is_current(), is_guess(it), it.predates_owner, it.seniority(), it.is_revoked)
        };
        let newest = found.iter().map(|(.., generation)| *generation).max();
        if let Some(oldest) = found.iter().min_by_key(|it| rank(it)) {
            // With `scope = "account"`, the names of one operation may all lead to the same record.
            let has_link = found.iter().any(|(it, ..)| it.linked_since.is_some());
            let is_equal = |it: &&Hit<'_>| {
                (&it.0.record.name, &it.1) == (&oldest.0.record.name, &oldest.1)
                    && (has_link || rank(it) == rank(oldest))
            };
            let mut equals = Vec::from_iter(found.iter().filter(is_equal));
            equals.sort_by_key(|it| rank(it));

            if is_guess(oldest.0) || self.evaded_isolation(oldest.0, &subject) {
                refuse_if_shared(oldest.0, current.as_ref().ok())?;
            }
            let oldest = self.as_stored(oldest, equals, subject.request_mut()).await?.clone();
            // Shards are backed up one by one, so a restored record may hide its own successor.
            let is_restored = floor.is_some_and(|it| oldest.2.epoch() < it.epoch());
            let is_superseded = is_restored
                && newest.max(self.current_generation(current.as_ref().ok()).await?)
                    > Some(oldest.2);

            // The key was used under two names before they were joined, so the other record may
            // have its effect. A released record then gives way, and no other is taken over.
            let has_rival =
                has_link && found.iter().any(|(it, ..)| it.record.name != oldest.0.record.name);
            let grants_nothing = is_superseded || has_rival;
            return self
                .former((oldest, floor), grants_nothing, current.ok(), subject)
                .await
                .map(Ok);
        }
        let store = match floor {
            Some(floor) => self.store.qualified(Qualifier::FenceFloor(floor)),
            None => self.store.clone(),
        };
        Ok(current.map(|record| Located { record, store, subject, is_former: false }))
    }

    /// Whether a guess at another variant has found a catch-all's record of some other route. A
    /// catch-all has one key space for all its paths, and a client may use a key on several routes.
    async fn is_of_other_route(&self, hit: &Hit<'_>, subject: &Subject) -> Result<bool, Problem> {
        let (found, set, _) = hit;
        if !(found.is_other_path && found.is_of_catch_all) {
            return Ok(false);
        }
        let Ok(route) = super::route(self.policy, subject, self.is_admin()) else {
            return Ok(false);
        };
        let Some(method) = route.settings.route.as_ref().map(Route::method) else {
            return Ok(false);
        };

        let name = self.name_in(&found.record, set.as_deref());
        let stored = self.store.under_policy(&found.policy).read(&name, self.deadline).await?;
        let Some(stored) = stored.record.as_ref().and_then(Record::occupant) else {
            return Ok(false);
        };
        Ok(match Details::of(&found.record.name, stored).routed_path() {
            Some(path) if is_exact(path) => {
                self.policy.matching_in(route.service, method, path).name != route.name
            }
            // The fingerprint of an HTTP request covers its path, but that of a worker's does not.
            _ => subject.request().is_none(),
        })
    }

    /// Whether a new API key has found a record that it did not start as a passthrough credential.
    /// The record may be that of its owner's previous key, which only the owner's request matches.
    async fn yields_to_owner(&self, hit: &Hit<'_>) -> Result<bool, Problem> {
        Ok(hit.0.shares_name_with_owner && self.is_foreign(hit.0, hit.1.as_deref()).await?)
    }

    /// Whether `found` takes the API key for a passthrough credential, and another credential has
    /// started its record.
    async fn is_foreign(&self, found: &Candidate, set: Option<&str>) -> Result<bool, Problem> {
        if !found.is_unlisted {
            return Ok(false);
        }
        let name = self.name_in(&found.record, set);
        let stored = self.store.under_policy(&found.policy).read(&name, self.deadline).await?;
        let stored = stored.record.as_ref().and_then(Record::occupant);
        Ok(stored.is_some_and(|it| !found.record.is_bound_like(&it.print)))
    }

    /// Whether the record's own policy would have kept its callers apart, had it known the variant
    /// of the request's path. Nobody has then chosen to share the record.
    fn evaded_isolation(&self, found: &Candidate, subject: &Subject) -> bool {
        let is_possible =
            (!found.policy.routes.merges_spellings || found.is_of_catch_all) && !self.is_admin();
        let Some(request) = subject.request().filter(|_| is_possible) else { return false };
        let route = request.route(self.policy);
        route.path.as_deref().filter(|_| route.is_respelled).is_some_and(|path| {
            let meant = found.policy.matching_in(route.service, &request.method, path);
            meant.settings.separates_callers()
        })
    }

    /// Chooses among the readings of a request that give `hit`'s name to different operations, as
    /// those under a root path do with `scope = "account"`. Only the record shows which one it has.
    /// Also tells `request` which target the record's fingerprint covers.
    async fn as_stored<'h, 'a>(
        &self,
        hit: &'h Hit<'a>,
        readings: Vec<&'h Hit<'a>>,
        request: Option<&mut HttpRequest>,
    ) -> Result<&'h Hit<'a>, Problem> {
        let (Candidate { record, policy, .. }, set, _) = hit;
        let is_unclear = self.has_unclear_target(hit.0);
        let mut stored = None;
        if is_unclear || readings.iter().any(|(it, ..)| it.record.operation != record.operation) {
            let name = self.name_in(record, set.as_deref());
            stored = self.store.under_policy(policy).read(&name, self.deadline).await?.record;
        }
        let stored = stored.as_ref().and_then(Record::occupant);
        let operation = stored.map(|it| &it.operation);
        let named = readings.into_iter().find(|(it, ..)| Some(&it.record.operation) == operation);
        let hit = named.unwrap_or(hit);
        if let Some(request) = request {
            let sent = stored.filter(|_| is_unclear).map(|it| self.targets_in(it, hit.0, request));
            request.variant.is_uncertain = sent.as_ref().is_some_and(Vec::is_empty)
                && stored
                    .is_some_and(|it| !Details::of(&record.name, it).path.is_some_and(is_exact));
            request.variant.former = [sent.unwrap_or_default(), hit.0.targets.clone()].concat();
            request.variant.former.dedup();
        }
        Ok(hit)
    }

    /// Whether its fingerprint may cover any of several paths that are now the same request.
    fn has_unclear_target(&self, candidate: &Candidate) -> bool {
        let Candidate { policy, targets, is_of_catch_all, .. } = candidate;
        let was_as_sent = self.policy.routes.merges_spellings && !policy.routes.merges_spellings;
        targets.iter().any(|target| was_as_sent || *is_of_catch_all || *target != targets[0])
    }

    /// The targets of a record's attempts that are variants of the request's, oldest first. A
    /// released request keeps its derived key and its journal only under its first fingerprint.
    fn targets_in(
        &self,
        stored: &Generation,
        found: &Candidate,
        request: &HttpRequest,
    ) -> Vec<String> {
        let (name, service) = (&found.record.name, found.service.as_deref());
        let is_same = |path: &&str| {
            let mut own = found.targets.iter().filter_map(|it| it.split('?').next());
            own.any(|own| self.policy.is_same_path(service, &request.method, own, path))
        };
        let attempts = stored.recorded_attempts().iter().map(|it| Details::of_attempt(name, it));
        let paths = attempts.chain([Details::of(name, stored)]).filter_map(|it| it.routed_path());
        paths.filter(|it| is_exact(it)).filter(is_same).map(|it| request.target_at(it)).collect()
    }

    pub(super) fn name_in(&self, record: &NamedRecord, set: Option<&str>) -> RecordName {
        let name = record.name.with_home(set);
        if self.mode == Mode::Shadow { name.observed() } else { name }
    }

    fn is_current(
        &self,
        candidate: &Candidate,
        current: Option<&NamedRecord>,
        subject: &Subject,
    ) -> bool {
        let target = subject.request().map(HttpRequest::canonical_target);
        current == Some(&candidate.record)
            && candidate.targets.iter().all(|it| Some(&**it) == target)
            && !self.has_unclear_target(candidate)
            && candidate.policy.encryption.digest_key == self.policy.encryption.digest_key
    }

    /// The hits among the candidates, and the highest fence of all their shards.
    async fn look_up<'a>(
        &self,
        candidates: &'a [Candidate],
    ) -> Result<(Vec<Hit<'a>>, Option<Fence>), Problem> {
        let mut places = Vec::new();
        for candidate in candidates {
            let (sets, name) = (&self.policy.sets, candidate.record.name.home());
            let sets = match candidate.is_current() {
                true if is_armed("DrainingSetSkipped") => Vec::new(),
                true => sets.draining(name).to_vec(),
                false => sets.all(name),
            };
            places.extend(sets.into_iter().map(|set| (candidate, set)));
        }
        let statuses = places.iter().map(|(it, set)| self.status(it, set.as_deref()));
        let statuses = try_join_all(statuses.collect::<Vec<_>>()).await?;
        let floor = statuses.iter().map(|status| status.last_fence).max();
        let found = statuses.into_iter().zip(places).filter_map(|(status, place)| {
            status
                .generation_before(place.0.boundary())
                .map(|generation| (place.0, place.1, generation))
        });
        Ok((found.collect(), floor))
    }

    async fn status(
        &self,
        candidate: &Candidate,
        set: Option<&str>,
    ) -> Result<NameStatus, Problem> {
        let name = self.name_in(&candidate.record, set);
        if name.is_too_long() {
            return Ok(NameStatus::of(None, Fence::new(0, 0)));
        }
        let name = self.store.under_policy(&candidate.policy).stored_name(&name)?;
        let naming = self.policy.naming_version();
        let status = self.store.name_status(&name, naming, false, self.deadline).await?;
        // No claim follows for a revoked key, so nothing else would notice a stale replica.
        if (self.is_linearizable || candidate.is_revoked)
            && status.generation_before(candidate.boundary()).is_some()
        {
            return Ok(self.store.name_status(&name, naming, true, self.deadline).await?);
        }
        Ok(status)
    }

    async fn current_generation(
        &self,
        current: Option<&NamedRecord>,
    ) -> Result<Option<Fence>, Problem> {
        let Some(current) = current else { return Ok(None) };
        let candidate = Candidate::current(current.clone(), self.policy);
        Ok(self.status(&candidate, current.name.home()).await?.generation)
    }

    /// Hands the request to a former record.
    async fn former(
        &self,
        ((found, set, _), floor): (Hit<'_>, Option<Fence>),
        grants_nothing: bool,
        current: Option<NamedRecord>,
        subject: Subject,
    ) -> Result<Located, Problem> {
        if let super::Caller::Client { identity: Err(rejection), .. } = self.caller {
            return Err(rejection.clone().may_have_executed());
        }
        let reaches = |it: &NamedRecord| {
            it.name == found.record.name && it.binding() == found.record.binding()
        };
        if found.is_revoked && !current.as_ref().is_some_and(reaches) {
            let detail = "this idempotency key was used with an API key that has been revoked; \
                          retry with a valid credential";
            return Err(unauthenticated(detail).may_have_executed());
        }
        let takeover = !grants_nothing
            && (found.is_current()
                || self.may_take_over(found, current.as_ref(), &subject).await?);
        let floor = floor.unwrap_or(Fence::new(0, 0));
        let qualifier = Qualifier::FormerName { boundary: found.boundary(), takeover, floor };
        let store = self.store.under_policy(&found.policy).qualified(qualifier);
        let is_foreign = self.is_foreign(found, set.as_deref()).await?;
        let record = NamedRecord { is_foreign, ..found.record.in_set(set.as_deref()) };
        Ok(Located { record, store, subject, is_former: true })
    }

    /// Whether another attempt would reach the downstream that holds the key, and could be
    /// completed.
    async fn may_take_over(
        &self,
        found: &Candidate,
        current: Option<&NamedRecord>,
        subject: &Subject,
    ) -> Result<bool, Problem> {
        let route = super::route(self.policy, subject, self.is_admin()).ok();
        let tenant = route.as_ref().and_then(|route| self.caller.identify(route).ok());
        if tenant.is_none_or(|it| it.identity.tenant != found.record.identity.tenant)
            || route.is_none_or(|route| route.service != found.service.as_deref())
        {
            return Ok(false);
        }
        // A worker completes by operation and key, which must lead to the same record.
        let call = match subject {
            Subject::Call(call) if call.content.is_some() => call,
            _ => return Ok(true),
        };
        let Some((scope, key)) = current.and_then(|it| it.name.parts()) else { return Ok(false) };
        let sub_account = Some(sub_account_of(&scope).to_vec());
        let reference = Subject::Call(Call::reference(&call.operation, &key, sub_account).into());
        let keys = FormerKeys::of(self.policy, &reference);
        let reached =
            candidates(self.policy, self.caller, &reference, &keys, self.mode, self.store).await?;
        Ok(reached.iter().any(|it| it.record.name == found.record.name))
    }
}

/// Refuses a request whose key was used at another path, where it did not tell this caller or
/// sub-account from others. The record may be a stranger's, or that of this request.
fn refuse_if_shared(found: &Candidate, current: Option<&NamedRecord>) -> Result<(), Problem> {
    let scopes = current.and_then(|it| it.name.scope()).zip(found.record.name.scope());
    let is_shared = scopes.is_some_and(|(own, stored)| {
        (own.credential.is_some() && stored.credential.is_none() && !found.record.is_bound)
            || sub_account_of(&own).len() > sub_account_of(&stored).len()
    });
    let detail = "this key was used at a path that did not tell callers apart, so its response \
                  is withheld; if this is a retry, the request may have been executed";
    if is_shared { Err(Problem::new(Code::KeyReused, detail).may_have_executed()) } else { Ok(()) }
}
