//! Reports what has happened to each route's requests, and asks what only the user can know.
//!
//! | Step | Where |
//! |---|---|
//! | An entry point shows an [`Advisor`] what has happened | `advisor`; for workers, `jobs` |
//! | The process counts every write by route | `request::site`, `counts`, `routes` |
//! | It also counts each [`Symptom`], and shares all counts in its statistics | `ledger`, `sharing` |
//! | A reader asks which of a route's counts need attention | `findings` |
//! | It looks each symptom up under the active policy, and gets an [`Entry`] | `catalogue` |
//!
//! Some symptoms show only when `verify` compares the gateway with the API alone. Their entries are
//! in [`probed`]. Nothing here has any effect on how a request is handled.
//!
//! Users paste what is offered, any stranger can cause a symptom, and the tables forget. So traffic
//! yields lines only for [`timeouts`], and every other cure is a question. The entries of `verify`
//! may have more lines, because they come from the user's own request.

mod advisor;
mod callers;
mod catalogue;
mod conditions;
mod cookies;
pub(crate) mod counts;
mod credentials;
mod findings;
pub(crate) mod headers;
mod jobs;
pub(crate) mod ledger;
mod lines;
pub(crate) mod probed;
mod repeats;
mod responses;
mod routes;
mod secrets;
mod separation;
mod sharing;
mod storage;
mod symptom;
#[cfg(test)]
mod tests;
pub(crate) mod timeouts;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub(crate) use self::advisor::{Advisor, declared_length, is_json_rpc};
pub(crate) use self::catalogue::ignored_key;
pub(crate) use self::findings::{Finding, stopped_payments};
pub(crate) use self::jobs::JobCounter;
pub(crate) use self::symptom::Symptom;
use crate::config::{OperationSettings, Policy};
use crate::request::site::Site;

/// One piece of advice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = AdviceEntry)]
pub(crate) struct Entry {
    /// What was seen.
    pub(crate) symptom: String,
    /// What that costs clients.
    pub(crate) cost: String,
    /// What only the user can know, and what to do if it is so.
    pub(crate) remedy: String,
    /// Lines that raise the timeouts of a listed operation. Any other advice has `null`.
    pub(crate) lines: Option<String>,
    /// What else bears on the remedy.
    pub(crate) condition: String,
    /// Shell commands that list the keys which may be stuck, and free those that the user marks.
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

impl Subject<'_> {
    /// A route that issues credentials stores no body on purpose, and no advice may undo that.
    fn keeps_no_body(&self) -> bool {
        self.settings.max_snapshot.as_u64() == 0
    }

    /// The operation of the route's records, if the policy lists it. Any other name is a label.
    fn listed_name(&self) -> Option<String> {
        let route = self.site.operation(self.policy).filter(|route| route.listed)?;
        Some(route.name.into_owned())
    }
}

impl Entry {
    /// Everything but the lines and the commands.
    pub(crate) fn paragraph(&self) -> String {
        format!("{} {} {} {}", self.symptom, self.cost, self.remedy, self.condition)
    }
}
