//! Converts between the released backend traits and [`Store`], in both directions.

use std::any::Any;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use cluster::features::{ENVELOPES, FeatureStatus};
use cluster::meta::{Change, EndedScope, Meta, Quarantine, Refusal};
use cluster::stats::History;
use cluster::{
    AcceptError, Address, Addresses, Client, ClusterTime, IndeterminateRecord,
    IndeterminateSummary, NodeId, NodeReplication, NodeStatus, QuorumRisk, Readiness, RecordLookup,
    ScanCursor, ScanPage, SearchPage, ShardId, SubmitError, TransferError,
};
use metrics_exporter_prometheus::PrometheusHandle;
use protocol::annex::QuarantineRule;
use protocol::command::ShardCommand;
use protocol::naming::{NameStatus, Qualifier};
use protocol::{Claim, Command, CommandOutput, RecordName, ShardPosition, Timestamp};
use tokio::sync::watch;

use super::{Backend, ClaimStore, Clock, ClusterAdmin};
use crate::admission::BodyMemory;
use crate::api::{ProcessState, next_router};
use crate::auth::tenant::Tenants;
use crate::config::{GatewaySettings, Policy};
use crate::gateway::Gateway;
use crate::problem::Problem;
use crate::service::backend::{self, CustomStore, DigestResult, Store};

type Submitted<T> = Result<T, SubmitError>;

/// The router of the API, for [`listener::serve`](crate::net::listener::serve). Bodies take their
/// memory from `memory`.
pub fn router<B: Backend>(
    backend: B,
    policy: Arc<Policy>,
    metrics: PrometheusHandle,
    memory: BodyMemory,
) -> Router {
    let store = Adapter { backend, admin: |it| Some(it), client: B::client }.into_store();
    next_router(&mut ProcessState::default(), store, policy, metrics, memory)
}

impl<B: ClaimStore> Gateway<B> {
    /// Creates a gateway that submits claims to `backend` and charges bodies to `memory`.
    pub fn new(
        backend: B,
        policy: Arc<Policy>,
        tenants: Tenants,
        settings: GatewaySettings,
        memory: BodyMemory,
    ) -> Self {
        Self::with_store(Store::for_claims(backend), policy, tenants, settings, memory)
    }
}

impl Problem {
    /// Maps a rejection decided at shard time `now` to a problem. Returns `None` for other
    /// outcomes.
    pub fn refusal(outcome: &protocol::Outcome, now: Timestamp) -> Option<Self> {
        Self::of_outcome(&outcome.clone().into(), now)
    }
}

impl Store {
    /// Wraps a backend that has no admin role.
    pub(crate) fn for_claims(backend: impl ClaimStore) -> Self {
        Adapter { backend, admin: |_| None, client: |_| None }.into_store()
    }
}

/// Implements every backend role with a [`Client`].
#[derive(Clone)]
pub struct ClusterBackend(Store);

impl ClusterBackend {
    fn store(&self) -> &Store {
        &self.0
    }
}

impl From<Client> for ClusterBackend {
    fn from(client: Client) -> Self {
        Self(client.into())
    }
}

/// A custom backend, with accessors for the admin role that `B` may lack.
struct Adapter<B> {
    backend: B,
    admin: fn(&B) -> Option<&dyn backend::CustomAdmin>,
    client: fn(&B) -> Option<&Client>,
}

impl<B: ClaimStore> Adapter<B> {
    /// Unwraps a [`ClusterBackend`], so that it keeps the calls that the traits lack.
    fn into_store(self) -> Store {
        match (&self.backend as &dyn Any).downcast_ref::<ClusterBackend>() {
            Some(cluster) => cluster.0.clone(),
            None => Store::Custom(Arc::new(self)),
        }
    }
}

impl<B: ClaimStore> CustomStore for Adapter<B> {
    fn clock(&self) -> &dyn backend::CustomClock {
        &self.backend
    }

    fn claims(&self) -> &dyn backend::CustomClaims {
        &self.backend
    }

    fn admin(&self) -> Option<&dyn backend::CustomAdmin> {
        (self.admin)(&self.backend)
    }

    fn client(&self) -> Option<&Client> {
        (self.client)(&self.backend)
    }

    fn feature_version(&self) -> u16 {
        // The released traits cannot carry the fields that envelopes add.
        self.admin().map_or(0, |it| it.features().active.min(ENVELOPES - 1))
    }

    fn quarantine(&self) -> Option<(Quarantine, Vec<EndedScope>)> {
        self.client()?.with_quarantine(|it, scopes| (it.clone(), scopes.to_vec()))
    }

    fn under_policy(&self, policy: &Policy) -> Store {
        Self { backend: self.backend.under_policy(policy), ..*self }.into_store()
    }

    fn qualified(&self, qualifier: Qualifier) -> Option<Store> {
        Some(Self { backend: self.backend.qualified(qualifier)?, ..*self }.into_store())
    }
}

/// Forwards each row from `$custom` to any `$role`, and from [`ClusterBackend`] to its store.
/// The braces hold the remaining methods of `ClusterBackend`.
///
/// The rows are expanded twice: with the internal record types in scope, and with the released
/// ones. An expression after `=` converts an argument, and a function after `=>` maps the result.
macro_rules! forward {
    ($role:ident as $custom:ident { $($remaining:tt)* } $($rows:tt)*) => {
        #[allow(unused_imports, reason = "no role needs every type")]
        const _: () = {
            use cluster::internal::{IndeterminateRecord, RecordLookup, ScanPage, SearchPage};
            use protocol::internal::{Claim, Command, CommandOutput};
            forward! {
                @[#[async_trait::async_trait] impl<B: $role> backend::$custom for B]
                $role, std::convert::identity, {} $($rows)*
            }
        };
        forward! {
            @[impl $role for ClusterBackend] Store, Self::store, { $($remaining)* } $($rows)*
        }
    };
    (
        @[$($header:tt)*] $target:ident, $receiver:path, { $($remaining:tt)* }
        $(fn $name:ident($($arg:ident: $ty:ty $(= $to:expr)?),*) -> $out:ty $(=> $map:expr)?;)*
        $(async fn $call:ident($($input:ident: $kind:ty $(= $into:expr)?),*)
            -> $output:ty $(=> $then:expr)?;)*
    ) => {
        $($header)* {
            $(fn $name(&self, $($arg: $ty),*) -> $out {
                $($(let $arg = $to;)?)*
                $target::$name($receiver(self), $($arg),*)$(.map($map))?
            })*
            $(async fn $call(&self, $($input: $kind),*) -> $output {
                $($(let $input = $into;)?)*
                $target::$call($receiver(self), $($input),*).await$(.map($then))?
            })*
            $($remaining)*
        }
    };
}

/// Converts a command. [`Store::supports`] keeps newer commands from a custom backend.
fn converted<A, B: TryFrom<A>>(command: A) -> Submitted<B> {
    B::try_from(command).map_err(|_| SubmitError::ConfigMismatch)
}

fn all<A, B: From<A>>(values: Vec<A>) -> Vec<B> {
    values.into_iter().map(B::from).collect()
}

forward! {
    Clock as CustomClock {}

    fn wall() -> Timestamp;
    fn time() -> Timestamp;
    fn cluster_time() -> ClusterTime;
    fn boot() -> Duration;
}

forward! {
    ClaimStore as CustomClaims {
        fn under_policy(&self, policy: &Policy) -> Self {
            Self(self.0.under_policy(policy))
        }

        fn qualified(&self, qualifier: Qualifier) -> Option<Self> {
            self.0.qualified(qualifier).map(Self)
        }
    }

    fn answer_applied(claim: &Claim = &claim.clone().into())
        -> Option<CommandOutput> => Into::into;
    fn seen(name: &RecordName) -> Submitted<ShardPosition>;
    fn outline_secret() -> [u8; 32];
    fn stores_details() -> bool;
    fn withdraws_grants() -> bool;
    fn stores_annex() -> bool;
    fn quarantine_rule(tenant: &str, operation: &str) -> Option<QuarantineRule>;
    fn missing_key(policy: &Policy) -> Option<String>;
    fn stored_name(name: &RecordName) -> Submitted<RecordName>;
    fn possible_names(name: &RecordName) -> Vec<RecordName>;
    fn hides_keys() -> bool;
    fn log_id(name: &RecordName) -> String;
    async fn submit(command: Command = converted(command)?, deadline: Instant)
        -> Submitted<CommandOutput> => Into::into;
    async fn submit_or_repeat(claim: Claim = claim.into(), deadline: Instant)
        -> Submitted<CommandOutput> => Into::into;
    async fn replay_local(claim: &Claim = &claim.clone().into())
        -> Option<CommandOutput> => Into::into;
    async fn read(name: &RecordName, deadline: Instant) -> Submitted<RecordLookup> => Into::into;
    async fn name_status(name: &RecordName, naming: u64, linearizable: bool, deadline: Instant)
        -> Submitted<NameStatus>;
    async fn listed_name(name: &RecordName, deadline: Instant) -> Submitted<RecordName>;
    async fn credential_key() -> Result<[u8; 32], Problem>;
}

forward! {
    ClusterAdmin as CustomAdmin {
        fn client(&self) -> Option<&Client> {
            self.0.client()
        }
    }

    fn readiness() -> Readiness;
    fn traffic_readiness(fault: Option<String>) -> Readiness;
    fn replication() -> Vec<NodeReplication>;
    fn status() -> NodeStatus;
    fn features() -> FeatureStatus;
    fn meta() -> watch::Receiver<Arc<Meta>>;
    fn addresses() -> Addresses;
    async fn unsettled(after: Option<(Timestamp, RecordName)>, limit: usize, deadline: Instant)
        -> Submitted<Vec<IndeterminateRecord>> => all;
    async fn indeterminate_led(after: Option<(Timestamp, RecordName)>, limit: usize)
        -> Submitted<Vec<IndeterminateRecord>> => all;
    async fn scan_erasable(tenant: &str, cursor: ScanCursor, deadline: Instant)
        -> Submitted<Option<ScanPage>> => |page| page.map(Into::into);
    async fn search(terms: Option<Vec<u64>>, after: Option<RecordName>, deadline: Instant)
        -> Submitted<SearchPage> => Into::into;
    async fn quorum_risks(node: NodeId) -> Option<Vec<QuorumRisk>>;
    async fn indeterminate_summary() -> IndeterminateSummary;
    async fn stats(start: Timestamp) -> History;
    async fn known_until(deadline: Instant) -> Submitted<Option<Timestamp>>;
    async fn accept_clock_step() -> Result<i64, AcceptError>;
    async fn digest(shard: ShardId) -> DigestResult;
    async fn transfer(shard: ShardId, to: NodeId) -> Result<(), TransferError>;
    async fn change(base: u64, change: Change, deadline: Instant)
        -> Submitted<Result<u64, Refusal>>;
    async fn change_with_address(base: u64, change: Change, address: Address, deadline: Instant)
        -> Submitted<Result<u64, Refusal>>;
    async fn drive() -> Infallible;
    async fn order(shard: ShardId, order: ShardCommand, deadline: Instant)
        -> Submitted<ShardPosition>;
    async fn operations(shard: ShardId, deadline: Instant)
        -> Submitted<BTreeSet<(String, String)>>;
}
