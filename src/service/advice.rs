//! Reports what has happened to each route's requests, and adds a cure where one is known.
//!
//! | Step | Where |
//! |---|---|
//! | An entry point shows an [`Advisor`] what has happened | `advisor`; for workers, `jobs` |
//! | The process counts every write by route | `site`, `counts`, `routes` |
//! | It also counts each [`Symptom`], and shares all counts in its statistics | `ledger` |
//! | A reader asks which of a route's counts need attention | `findings` |
//! | It looks each symptom up under the active policy, and gets an [`Entry`] | `catalogue` |
//!
//! Some symptoms show only when `verify` compares the gateway with the API alone. Their entries are
//! in [`probed`]. Nothing here has any effect on how a request is handled.
//!
//! Users paste the lines, and any stranger's request can cause a symptom. So an entry has lines
//! only if they are safe for every route and caller of the policy, under the entry's condition.
//! Otherwise it says what was seen, and leaves the change to the user. The product test
//! `advised_lines` applies the lines of every entry, and fails for an entry that it does not know.

mod advisor;
mod callers;
mod catalogue;
mod conditions;
mod cookies;
pub(crate) mod counts;
mod findings;
pub(crate) mod headers;
mod jobs;
pub(crate) mod ledger;
mod lines;
pub(crate) mod probed;
mod references;
mod repeats;
mod responses;
mod routes;
mod secrets;
mod separation;
mod site;
mod storage;
mod symptom;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub(crate) use self::advisor::{Advisor, declared_length, is_json_rpc};
pub(crate) use self::catalogue::ignored_key;
pub(crate) use self::findings::Finding;
pub(crate) use self::jobs::JobCounter;
pub(crate) use self::site::Site;
pub(crate) use self::symptom::Symptom;
use crate::config::{OperationSettings, Policy};

/// One piece of advice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = AdviceEntry)]
pub(crate) struct Entry {
    /// What was seen.
    pub(crate) symptom: String,
    /// What that costs clients.
    pub(crate) cost: String,
    /// What to do.
    pub(crate) remedy: String,
    /// The lines to copy, or `null` if no setting helps.
    pub(crate) lines: Option<String>,
    /// When the remedy is safe.
    pub(crate) condition: String,
    /// Shell commands that free the keys which the symptom has left stuck.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) commands: Option<String>,
}

/// The route that an entry is written for, and its present settings.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub(crate) policy: &'a Policy,
    pub(crate) settings: &'a OperationSettings,
    pub(crate) site: &'a Site,
}

impl Entry {
    /// Everything but the lines and the commands.
    pub(crate) fn paragraph(&self) -> String {
        format!("{} {} {} {}", self.symptom, self.cost, self.remedy, self.condition)
    }
}
