//! Adds what happens to a request to the counts of its route.

use axum::response::Response;
use http::header::SET_COOKIE;
use http::{HeaderMap, Method, StatusCode, response};
use protocol::Claim;

use super::Advisor;
use crate::advice::counts::Counts;
use crate::advice::routes::Counter;
use crate::advice::{Symptom, cookies, ledger, repeats, responses};
use crate::config::Rotation;
use crate::problem::Code;
use crate::protocols::REPLAYED;
use crate::protocols::effect::OUTCOME;
use crate::request::details::Details;
use crate::request::naming::key::brings_key;
use crate::request::site::SiteRef;
use crate::stats::traffic::TURNED_AWAY;

impl Advisor {
    /// Whether requests with this method are counted. Reads are frequent, and need no key.
    pub(crate) fn counts(method: &Method) -> bool {
        matches!(*method, Method::POST | Method::PATCH | Method::PUT | Method::DELETE)
    }

    fn count<T>(&self, change: impl FnOnce(&mut Counts) -> T) -> Option<T> {
        let service = self.service.as_deref();
        let site = SiteRef::new(&self.settings, service, self.method.as_str(), self.target.path());
        Self::counts(&self.method).then(|| Counter::of(site).update(self.settings.digest, change))
    }

    /// A request arrives that is to be protected, or to be refused.
    pub(crate) fn received(&self, sent: &HeaderMap) {
        let has_key = brings_key(sent, &self.settings) || self.reads_key_from_fields();
        self.count(|counts| {
            counts.requests += 1;
            counts.keyed += u64::from(has_key);
        });
    }

    /// Notes which of the operation's `references` the record of `claim` has.
    pub(super) fn count_references(&self, claim: &Claim) {
        if self.settings.references.is_empty() || claim.print.details().is_none() {
            return;
        }
        let found = Details::of_digest(&claim.print).references;
        self.count(|counts| {
            counts.with_references += 1;
            for name in found.into_keys() {
                if !counts.found_references.contains(name) {
                    counts.found_references.insert(name.to_owned());
                }
            }
        });
    }

    fn reads_key_from_fields(&self) -> bool {
        !(self.settings.keys.natural.is_empty() && self.settings.keys.client.is_empty())
    }

    /// A request goes to the API without a record. It `is_exposed` unless that is meant to be so.
    pub(crate) fn passed(&self, has_key: bool, is_exposed: bool) {
        self.count(|counts| {
            counts.requests += 1;
            counts.keyed += u64::from(has_key);
            counts.executions += 1;
            counts.unprotected += u64::from(is_exposed);
        });
    }

    /// The client of an exposed request gets this status.
    pub(crate) fn answered_unprotected(&self, status: u16) {
        if TURNED_AWAY.contains(&status) {
            self.count(|counts| counts.turned_away += 1);
        }
    }

    /// The client of a [received](Self::received) request gets this response.
    pub(crate) fn answered(&self, response: &Response) {
        if let Some(code) = response.extensions().get::<Code>() {
            self.failed(*code);
        } else if response.headers().contains_key(REPLAYED) {
            self.replayed(response.status().as_u16());
        }
    }

    /// That response is one of oncegate's own errors.
    pub(crate) fn failed(&self, code: Code) {
        let was_taken_for_keyed = code == Code::KeyMissing && self.reads_key_from_fields();
        self.count(|counts| {
            counts.count_refusal(code);
            counts.keyed = counts.keyed.saturating_sub(u64::from(was_taken_for_keyed));
        });
    }

    pub(crate) fn replayed(&self, status: u16) {
        let is_first_without_cookie = self.count(|counts| {
            counts.note_replay();
            counts.status_mut(status).is_some_and(|counts| {
                counts.replayed += 1;
                counts.replayed == 1 && counts.with_new_cookie > 0
            })
        });
        if is_first_without_cookie == Some(true) {
            ledger::announce(&self.policy, &(self.site(), Symptom::LostCookie { status }));
        }
    }

    /// In shadow mode, the API has received a request that enforcement would have replayed.
    pub(crate) fn predicted_replay(&self, status: u16) {
        self.replayed(status);
        self.count(|counts| {
            counts.executions += 1;
            counts.predicted_replays += 1;
        });
    }

    /// Likewise, for a request that enforcement would have refused.
    pub(crate) fn predicted_refusal(&self, code: Code) {
        self.failed(code);
        self.count(|counts| {
            counts.executions += 1;
            *counts.predicted_refusals.entry(code.name().into()).or_default() += 1;
        });
    }

    /// An attempt may have run, and has no response that could be stored.
    pub(crate) fn lost(&self) {
        self.count(|counts| {
            counts.executions += 1;
            counts.unknown += 1;
        });
    }

    /// A [lost](Self::lost) attempt had a response with this head.
    pub(crate) fn left_unknown(&self, head: &response::Parts) {
        let is_unexplained_limit =
            head.status == StatusCode::TOO_MANY_REQUESTS && !head.headers.contains_key(OUTCOME);
        if self.settings.money && is_unexplained_limit {
            self.note(Symptom::UnprovenLimit, 0);
        }
    }

    /// A [lost](Self::lost) attempt had a reused connection, whose server has not gone down.
    pub(crate) fn lost_on_reuse(&self) {
        self.count(|counts| counts.lost_on_reuse += 1);
    }

    /// An attempt has run, and its response is stored. `body` is `None` if it was not read whole.
    /// `sent` has the request's headers, unless middleware has reported the response.
    pub(crate) fn completed(
        &self,
        head: &response::Parts,
        body: Option<&[u8]>,
        sent: Option<&HeaderMap>,
    ) {
        let status = head.status.as_u16();
        let refusal = responses::refusal(&self.settings, head, body);
        let has_new_cookie = status < 400
            && head.headers.contains_key(SET_COOKIE)
            && self.sets_needed_cookie(&head.headers, sent);

        self.count(|counts| {
            counts.executions += 1;
            counts.note_execution();
            let Some(counts) = counts.status_mut(status) else { return };
            counts.stored += 1;
            counts.with_new_cookie += u64::from(has_new_cookie);
            for name in responses::omitted(&self.settings, &head.headers) {
                counts.omit(name.as_str());
            }
        });

        let lost_cookie = has_new_cookie.then_some(Symptom::LostCookie { status });
        for symptom in refusal.into_iter().chain(lost_cookie) {
            self.note(symptom, 0);
        }
    }

    fn sets_needed_cookie(&self, response: &HeaderMap, sent: Option<&HeaderMap>) -> bool {
        let path = self.settings.route.as_ref().map_or(self.target.path(), |route| route.path());
        match sent {
            Some(sent) => cookies::sets_needed(&self.policy, path, sent, response),
            // On any other route, the application may only have renewed its user's session.
            None => {
                (self.settings.callers.anonymous_tenant().is_some() || cookies::is_login(path))
                    && cookies::sets_needed(&self.policy, path, &HeaderMap::new(), response)
            }
        }
    }

    /// An attempt under this claim may have had its effect.
    pub(crate) fn ran(&self, claim: &Claim, sent: &HeaderMap) {
        let rotation = self.policy.auth.rotation();
        let splits_by_credential = matches!(rotation, Some(Rotation::Stable | Rotation::Mixed));
        if !splits_by_credential || !self.settings.scope_by.is_empty() {
            return;
        }

        let Some(key) = self.settings.key_headers().find_map(|name| sent.get(name)) else {
            return;
        };
        let fingerprint = &claim.print.fingerprint.digest;
        if repeats::has_run_elsewhere(key.as_bytes(), fingerprint, claim.name.as_bytes()) {
            self.count(|counts| counts.repeated += 1);
        }
    }
}
