//! Counts the unfinished requests by route, by cause and by who acts next.

use std::cmp::Reverse;

use protocol::next::Actor;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::records::Item;
use crate::request::site::Site;
use crate::schemes::ClusterPolicy;

/// Strangers can invent unlisted routes.
const GROUPS_MAX: usize = 100;

/// The requests to one route that have the same cause, and wait for the same actor.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct CauseGroup {
    /// The method and the path without identifiers, or the name under which workers claim.
    pub(crate) route: String,
    /// The value of the filter `operation` that finds them, if they all have the same one.
    pub(crate) operation: Option<String>,
    pub(crate) actor: String,
    pub(crate) cause: Option<String>,
    pub(crate) upstream_status: Option<u16>,
    pub(crate) requests: u64,
    /// When the first one entered the queue, or began if it is not there.
    pub(crate) since: String,
    /// Likewise, for the last one.
    pub(crate) until: String,
}

impl CauseGroup {
    /// The group of one request, which has waited since `at`.
    pub(super) fn of(policy: &ClusterPolicy, item: &Item<'_>, at: String) -> Option<Self> {
        let operation = item.named.operation;
        let route = operation.map(|name| Site::of_operation(&policy.of_stored(name)).to_string());
        Some(Self {
            route: route.unwrap_or_default(),
            operation: operation.map(|name| policy.current_name(name).into_owned()),
            actor: item.next.as_ref()?.actor.clone(),
            cause: item.details.cause.map(str::to_owned),
            upstream_status: item.details.upstream_status,
            requests: 1,
            since: at.clone(),
            until: at,
        })
    }

    pub(super) fn add_to(self, groups: &mut Vec<Self>) {
        let Some(group) = groups.iter_mut().find(|group| group.identity() == self.identity())
        else {
            if groups.len() < GROUPS_MAX {
                groups.push(self);
            }
            return;
        };

        group.requests += self.requests;
        if group.operation != self.operation {
            group.operation = None;
        }
        // These times have a fixed width, so they sort as text.
        if self.since < group.since {
            group.since = self.since;
        }
        if self.until > group.until {
            group.until = self.until;
        }
    }

    /// Puts an operator's groups first, and then the largest.
    pub(super) fn sort(groups: &mut [Self]) {
        groups.sort_by_key(|group| Reverse((group.needs_operator(), group.requests)));
    }

    pub(crate) fn needs_operator(&self) -> bool {
        self.actor == Actor::Operator.name()
    }

    fn identity(&self) -> (&str, &str, Option<&str>, Option<u16>) {
        (&self.route, &self.actor, self.cause.as_deref(), self.upstream_status)
    }
}
