//! What has happened to the requests of one route: numbers, statuses, codes and header names.
//!
//! Processes of different releases exchange these, so every field is optional, and none may be
//! renamed.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use cluster::{Clock, SystemClock};
use protocol::Timestamp;
use serde::{Deserialize, Serialize};

use super::headers::NAME_BYTES_MAX;
use crate::config::SettingsDigest;
use crate::problem::Code;

/// The API chooses its statuses and headers, so those beyond these limits are not counted.
const STATUSES_MAX: usize = 24;
const OMITTED_HEADERS_MAX: usize = 6;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Counts {
    /// The route's settings when these requests came. A sum does not keep it.
    #[serde(skip_serializing_if = "SettingsDigest::is_unknown")]
    pub(super) settings: SettingsDigest,
    pub(crate) requests: u64,
    /// The requests that had a key.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) keyed: u64,
    /// How often the API got a request, unless its response released the key.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) executions: u64,
    /// The requests that ran without a record, although the policy does not exempt their route.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) unprotected: u64,
    /// Those among them whose caller or path the API rejected, as it does a scanner's.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) turned_away: u64,
    /// The attempts that ended without an outcome.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) unknown: u64,
    /// Those among them whose reused connection was closed by a server that stayed up.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) lost_on_reuse: u64,
    /// The executions of a key and request that had already run under another credential.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) repeated: u64,
    /// The attempts in which the operation's `references` were looked up.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) with_references: u64,
    /// The `references` that at least one of those attempts had.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) found_references: BTreeSet<String>,
    /// oncegate's own errors, by code.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) refusals: BTreeMap<Cow<'static, str>, u64>,
    /// Those among them that shadow mode has only predicted.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) predicted_refusals: BTreeMap<Cow<'static, str>, u64>,
    /// Likewise, for the replays in `statuses`.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) predicted_replays: u64,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) statuses: BTreeMap<u16, StatusCounts>,
    /// When the number of requests was last seen to rise.
    pub(crate) last_seen: Timestamp,
    /// When a request last got `upstream-unreachable`.
    #[serde(skip_serializing_if = "Option::is_none")]
    unreachable_at: Option<Timestamp>,
    /// When a request last got `shard-unavailable`.
    #[serde(skip_serializing_if = "Option::is_none")]
    unavailable_at: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    executed_at: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replayed_at: Option<Timestamp>,
}

/// The stored responses with one status.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StatusCounts {
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) stored: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) replayed: u64,
    /// Those that set a cookie which their client is likely to need.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) with_new_cookie: u64,
    /// The headers that were not stored. A record does not say what it lacks, so the replays of a
    /// status are taken to lack them all.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) omitted: BTreeSet<String>,
}

impl Counts {
    pub(super) fn under(settings: SettingsDigest) -> Self {
        Self { settings, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::under(self.settings)
    }

    pub(super) fn count_refusal(&mut self, code: Code) {
        *self.refusals.entry(code.name().into()).or_default() += 1;
        match code {
            Code::UpstreamUnreachable => self.unreachable_at = Some(SystemClock.wall()),
            Code::ShardUnavailable => self.unavailable_at = Some(SystemClock.wall()),
            _ => {}
        }
    }

    pub(super) fn note_execution(&mut self) {
        self.executed_at = Some(SystemClock.wall());
    }

    pub(super) fn note_replay(&mut self) {
        self.replayed_at = Some(SystemClock.wall());
    }

    /// Whether this error is that of an outage, after which some process has served the route. A
    /// replay needs no API, so it shows nothing about that.
    pub(super) fn has_recovered_from(&self, code: &str) -> bool {
        if code == Code::UpstreamUnreachable.name() {
            return self.executed_at > self.unreachable_at;
        }
        code == Code::ShardUnavailable.name()
            && self.executed_at.max(self.replayed_at) > self.unavailable_at
    }

    /// `None` if the route has too many other statuses.
    pub(super) fn status_mut(&mut self, status: u16) -> Option<&mut StatusCounts> {
        let fits = self.statuses.len() < STATUSES_MAX || self.statuses.contains_key(&status);
        fits.then(|| self.statuses.entry(status).or_default())
    }

    pub(super) fn add(&mut self, other: &Self) {
        add(&mut self.requests, other.requests);
        add(&mut self.keyed, other.keyed);
        add(&mut self.executions, other.executions);
        add(&mut self.unprotected, other.unprotected);
        add(&mut self.turned_away, other.turned_away);
        add(&mut self.unknown, other.unknown);
        add(&mut self.lost_on_reuse, other.lost_on_reuse);
        add(&mut self.repeated, other.repeated);
        add(&mut self.with_references, other.with_references);
        add(&mut self.predicted_replays, other.predicted_replays);
        self.found_references.extend(other.found_references.iter().cloned());
        self.last_seen = self.last_seen.max(other.last_seen);
        self.unreachable_at = self.unreachable_at.max(other.unreachable_at);
        self.unavailable_at = self.unavailable_at.max(other.unavailable_at);
        self.executed_at = self.executed_at.max(other.executed_at);
        self.replayed_at = self.replayed_at.max(other.replayed_at);

        for (code, count) in &other.refusals {
            add(self.refusals.entry(code.clone()).or_default(), *count);
        }
        for (code, count) in &other.predicted_refusals {
            add(self.predicted_refusals.entry(code.clone()).or_default(), *count);
        }
        for (status, counts) in &other.statuses {
            if let Some(sum) = self.status_mut(*status) {
                sum.add(counts);
            }
        }
    }

    /// The replays that clients have received.
    pub(crate) fn replays(&self) -> u64 {
        let all = self.statuses.values().map(|status| status.replayed).fold(0, u64::saturating_add);
        all.saturating_sub(self.predicted_replays)
    }

    /// The errors that clients have received, by code.
    pub(crate) fn sent_refusals(&self) -> impl Iterator<Item = (&str, u64)> {
        let sent = self.refusals.iter().map(|(code, count)| {
            let predicted = self.predicted_refusals.get(code).copied().unwrap_or(0);
            (&**code, count.saturating_sub(predicted))
        });
        sent.filter(|(_, count)| *count > 0)
    }

    /// The statuses that have been replayed.
    pub(super) fn replayed(&self) -> impl Iterator<Item = (u16, &StatusCounts)> {
        let all = self.statuses.iter().map(|(status, counts)| (*status, counts));
        all.filter(|(_, counts)| counts.replayed > 0)
    }

    /// The headers that replays have left out.
    pub(crate) fn omitted_headers(&self) -> BTreeSet<&str> {
        self.replayed().flat_map(|(_, counts)| &counts.omitted).map(String::as_str).collect()
    }

    /// The status with which the route most often succeeds.
    pub(crate) fn usual_status(&self) -> Option<u16> {
        let successes = self.statuses.range(..400).filter(|(_, counts)| counts.stored > 0);
        successes.max_by_key(|(_, counts)| counts.stored).map(|(status, _)| *status)
    }
}

impl StatusCounts {
    pub(super) fn omit(&mut self, header: &str) {
        // The table shows this one even if the API has filled the list with others.
        let fits = self.omitted.len() < OMITTED_HEADERS_MAX || header == "set-cookie";
        if fits && header.len() <= NAME_BYTES_MAX && !self.omitted.contains(header) {
            self.omitted.insert(header.to_owned());
        }
    }

    fn add(&mut self, other: &Self) {
        add(&mut self.stored, other.stored);
        add(&mut self.replayed, other.replayed);
        add(&mut self.with_new_cookie, other.with_new_cookie);
        other.omitted.iter().for_each(|header| self.omit(header));
    }
}

fn add(sum: &mut u64, count: u64) {
    *sum = sum.saturating_add(count);
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}
