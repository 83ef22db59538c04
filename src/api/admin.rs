//! The admin API, under `/v1/admin`.
//!
//! It exposes every tenant's records, so it accepts only admin tokens, never tenant API keys.
//!
//! [`Api::admin`] and [`Call::receive`] refuse admins who are limited to tenants. A handler serves
//! them only by using [`Api::tenant_admin`] or [`Call::receive_for_tenants`], and must then check
//! every tenant that it reads or changes. [`RecordSelector::find`] does that.

use std::time::Instant;

use ::cluster::Client;
use axum::extract::Request;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::HeaderMap;
use protocol::{RecordName, Scope};
use serde::Deserialize;
use utoipa::IntoParams;

use self::audit_trail::Trail;
use super::Api;
use super::claims::{BODY_MAX, SUBMIT_TIMEOUT};
use super::record_view::unnamed_operation;
use crate::audit::check_reason;
use crate::auth::admin::Principal;
use crate::auth::tenant::Identity;
use crate::config::policy::reserved::CALLER_PREFIX;
use crate::config::{KEY_MAX, Mode, Role, RouteMatch};
use crate::net::body::buffer;
use crate::problem::Problem;
use crate::request::naming::{self, Caller, Located, Search, Subject};
use crate::request::sub_account;
use crate::schemes::ClusterPolicy;
use crate::store::Store;

mod accept_database;
mod advice;
mod approval;
mod audit;
mod audit_trail;
mod backup;
mod cause_groups;
mod certificates;
mod clock;
mod cluster;
mod credential;
mod digest;
mod earlier_decision;
mod erase;
mod erasure;
mod forget;
mod healing;
mod held_keys;
mod holder;
mod import;
mod lookup;
mod lost_upstreams;
mod members;
mod network;
mod next;
mod operations;
mod policy;
mod policy_history;
mod progress;
mod quarantine;
mod recent_records;
mod record_filter;
mod record_search;
mod records;
mod replicas;
mod resolve;
mod resources;
pub(super) mod routes;
mod safe_to_stop;
mod sender;
mod shard_sets;
mod stats;
mod steer;
mod step_groups;
mod stopped_payments;
mod storage;
#[cfg(test)]
mod tests;
mod timeline;
mod whoami;

/// The request bodies that the CLI sends.
///
/// Earlier releases reject unknown fields, so a new field is an `Option`, which the CLI can omit.
pub(crate) mod requests {
    pub(crate) use super::accept_database::AcceptDatabaseBody;
    pub(crate) use super::approval::RejectBody;
    pub(crate) use super::clock::AcceptClockBody;
    pub(crate) use super::cluster::TransferBody;
    pub(crate) use super::erase::EraseBody;
    pub(crate) use super::healing::{DeadAfter, DrainBody};
    pub(crate) use super::members::{AddNodeBody, MoveShardBody, NodeAddress, RemoveNodeBody};
    pub(crate) use super::policy::PolicyBody;
    pub(crate) use super::policy_history::AbandonBody;
    pub(crate) use super::shard_sets::ReshardBody;
    pub(crate) use super::steer::{DecideBody, SteerBody};
}

/// The responses that the CLI reads.
///
/// The CLI also calls earlier releases, so a new field is an `Option` or has `#[serde(default)]`.
pub(crate) mod responses {
    pub(crate) use super::accept_database::AcceptDatabaseResponse;
    pub(crate) use super::advice::{AdviceList, AdviceView, RouteView};
    pub(crate) use super::audit::AuditEntry;
    pub(crate) use super::backup::BackupView;
    pub(crate) use super::cause_groups::CauseGroup;
    pub(crate) use super::certificates::CertificateView;
    pub(crate) use super::clock::{AcceptClockResponse, ClockStepView};
    pub(crate) use super::cluster::{
        ClusterView, FeatureVersionView, NodeView, ShardView, TransferResponse,
    };
    pub(crate) use super::erase::EraseStep;
    pub(crate) use super::erasure::ErasureView;
    pub(crate) use super::forget::ForgetResponse;
    pub(crate) use super::healing::HealingView;
    pub(crate) use super::held_keys::HeldKeysView;
    pub(crate) use super::lookup::LookupVerdict;
    pub(crate) use super::lost_upstreams::LostUpstreamView;
    pub(crate) use super::network::{NetworkView, RoundTripView, TroubledLinkView};
    pub(crate) use super::next::NextView;
    pub(crate) use super::policy::{ApplyPolicyResponse, PolicyResponse, WarningView};
    pub(crate) use super::policy_history::PolicyHistory;
    pub(crate) use super::quarantine::{EndQuarantineResponse, OutlookView, QuarantineView};
    pub(crate) use super::records::{Item as AdminRecord, ReconcilerView};
    pub(crate) use super::resolve::ResolveResponse;
    pub(crate) use super::resources::{HolderView, ResourceView};
    pub(crate) use super::safe_to_stop::SafeToStopResponse;
    pub(crate) use super::shard_sets::ShardSetView;
    pub(crate) use super::steer::SteerResponse;
    pub(crate) use super::step_groups::StepGroups;
    pub(crate) use super::stopped_payments::StoppedPaymentsView;
    pub(crate) use super::storage::{NodeStorageView, StorageView, TenantStorageView};
    pub(crate) use crate::api::claims::outcome::StateResponse;
}

impl Api {
    /// Authenticates an admin who has the `needed` role for the whole cluster.
    async fn admin(&self, headers: &HeaderMap, needed: Role) -> Result<Principal, Problem> {
        self.tenant_admin(headers, needed).await?.unrestricted()
    }

    /// Authenticates an admin who has the `needed` role for at least one tenant.
    async fn tenant_admin(&self, headers: &HeaderMap, needed: Role) -> Result<Principal, Problem> {
        self.admins.identify(headers, self.backend.wall()).await?.acting_as(needed)
    }
}

/// An authenticated admin request with its buffered body.
struct Call<'a> {
    policy: &'a ClusterPolicy,
    admin: Principal,
    body: Bytes,
    /// The request deadline.
    deadline: Instant,
    /// `None` if the cluster has no audit log yet.
    audit_log: Option<&'a Client>,
    trail: Trail,
}

impl<'a> Call<'a> {
    /// Accepts the admins of [`Api::admin`].
    async fn receive(api: &'a Api, request: Request, needed: Role) -> Result<Self, Problem> {
        let admin = api.admin(request.headers(), needed).await?;
        Self::read(api, request, admin).await
    }

    /// Accepts the admins of [`Api::tenant_admin`].
    async fn receive_for_tenants(
        api: &'a Api,
        request: Request,
        needed: Role,
    ) -> Result<Self, Problem> {
        let admin = api.tenant_admin(request.headers(), needed).await?;
        Self::read(api, request, admin).await
    }

    async fn read(api: &'a Api, request: Request, admin: Principal) -> Result<Self, Problem> {
        let trail = request.extensions().get::<Trail>().cloned().unwrap_or_default();
        let reservation = api.memory.for_in_flight_work();
        let body = buffer::read(request.into_body(), BODY_MAX, reservation).await?;
        let audit_log = api.backend.client();
        let deadline = Instant::now() + SUBMIT_TIMEOUT;
        Ok(Self { policy: &api.policy, admin, body, deadline, audit_log, trail })
    }
}

/// Identifies a record by ID, or by scope and key.
#[derive(Debug, Deserialize, IntoParams, utoipa::ToSchema)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct RecordSelector {
    record: Option<String>,
    tenant: Option<String>,
    /// Required if keys are isolated by credential.
    credential: Option<String>,
    operation: Option<String>,
    key: Option<String>,
    /// A JSON array of strings, if the operation uses sub-accounts.
    sub_account: Option<String>,
}

/// A record name and its components.
struct Target<'a> {
    name: RecordName,
    scope: Scope,
    key: String,
    matched: RouteMatch<'a>,
}

impl RecordSelector {
    /// Fails for a tenant that `admin` may not access, whether or not the record exists.
    async fn find<'a>(&self, api: &'a Api, admin: &Principal) -> Result<Target<'a>, Problem> {
        match (&self.record, &self.tenant, &self.operation, &self.key) {
            (Some(id), None, None, None)
                if self.credential.is_none() && self.sub_account.is_none() =>
            {
                let target = named(&api.policy, from_id(id)?)?;
                admin.require_tenant(&target.scope.tenant).map(|()| target)
            }
            (None, Some(tenant), Some(operation), Some(key)) => {
                let matched = api.policy.of_stored(operation);
                let listed =
                    sub_account::listed(&matched.settings.scope_by, self.sub_account.as_deref());
                let mut call = naming::Call::reference(operation, key, listed?);
                call.key_max = Some(KEY_MAX as usize);
                let credential = self.credential.as_deref().unwrap_or_default();
                let identity =
                    Identity { tenant: tenant.as_str().into(), credential: credential.into() };
                let located = locate(api, admin, &identity, call).await?;
                if !located.is_former {
                    self.check_credential(&matched)?;
                }
                let stored = named(&api.policy, located.record.name)?;
                // The choice of a name must not avoid a second approval.
                let is_strict =
                    stored.scope.operation.is_some() && stored.matched.settings.second_approval;
                Ok(if is_strict { stored } else { Target { matched, ..stored } })
            }
            _ => Err(Problem::invalid(
                "specify either \"record\", or \"tenant\", \"operation\" and \"key\"",
            )),
        }
    }

    /// Requires a credential if, and only if, it makes a difference.
    fn check_credential(&self, matched: &RouteMatch<'_>) -> Result<(), Problem> {
        let credential = self.credential.as_deref().unwrap_or_default();
        let isolated = matched.distinguishes(credential) || credential.starts_with(CALLER_PREFIX);
        match (isolated, &self.credential) {
            (true, None) => {
                Err(Problem::invalid("this operation isolates keys: \"credential\" is required"))
            }
            (false, Some(_)) => Err(Problem::invalid(
                "this operation's keys are not isolated by \"credential\" for this name; omit it, \
                 or give the name that `records list` shows, such as \"passthrough:...\"",
            )),
            _ => Ok(()),
        }
    }
}

/// Finds the record that a request of this caller would find.
async fn locate(
    api: &Api,
    admin: &Principal,
    identity: &Identity,
    call: naming::Call,
) -> Result<Located, Problem> {
    admin.require_tenant(&identity.tenant)?;
    let search = Search {
        policy: &api.policy,
        store: &api.backend,
        caller: Caller::Selected(identity),
        mode: Mode::Enforce,
        is_linearizable: true,
        deadline: Instant::now() + SUBMIT_TIMEOUT,
    };
    let located = search.locate(Subject::Call(Box::new(call))).await?;
    // A previous key scheme may lead to another tenant, to which the credential once belonged.
    admin.require_tenant(located.record.name.tenant().unwrap_or_default())?;
    Ok(located)
}

impl<'a> Target<'a> {
    /// Reads the operation from the record if the name omits it, so that the response is validated
    /// against the right settings.
    async fn learn_operation(
        &mut self,
        policy: &'a ClusterPolicy,
        backend: &Store,
        deadline: Instant,
    ) -> Result<(), Problem> {
        if self.scope.operation.is_none() {
            let found = backend.read(&self.name, deadline).await?;
            if let Some(operation) = found.record.as_ref().and_then(unnamed_operation) {
                self.matched = policy.of_decided(operation, self.scope.credential.as_deref());
            }
        }
        Ok(())
    }
}

fn named(policy: &ClusterPolicy, name: RecordName) -> Result<Target<'_>, Problem> {
    if name.is_too_long() {
        return Err(not_an_id());
    }
    let (scope, key) = name.parts().ok_or_else(not_an_id)?;
    let operation = scope.operation.as_deref().unwrap_or_default();
    let matched = policy.of_decided(operation, scope.credential.as_deref());
    Ok(Target { name, scope, key, matched })
}

/// Trims and validates a reason.
fn reason_of(reason: &str) -> Result<&str, Problem> {
    check_reason(reason).map_err(|rule| Problem::invalid(format!("\"reason\" {rule}")))
}

/// A record's ID. It reveals the key.
fn id(name: &RecordName) -> String {
    URL_SAFE_NO_PAD.encode(name.as_bytes())
}

fn from_id(id: &str) -> Result<RecordName, Problem> {
    URL_SAFE_NO_PAD.decode(id).map(RecordName::from_bytes).map_err(|_| not_an_id())
}

fn not_an_id() -> Problem {
    Problem::invalid("\"record\" is not a valid record ID")
}
