//! Makes a [`Double`] behave like `Store::Cluster`.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Instant;

use cluster::features::{
    FORMER_NAMINGS, FeatureStatus, PROVISIONAL_GRANTS, RECORD_ANNEX, RECORD_DETAILS,
};
use cluster::internal::{IndeterminateRecord, RecordLookup, ScanPage, SearchPage};
use cluster::meta::{Change, EndedScope, Meta, Quarantine, Refusal};
use cluster::{Client, NodeId, Readiness, ShardId, SubmitError};
use protocol::annex::QuarantineRule;
use protocol::command::ShardCommand;
use protocol::internal::{Claim, Command, CommandOutput, Record};
use protocol::naming::{NameStatus, Qualifier};
use protocol::{RecordName, ShardPosition, Timestamp};
use tokio::sync::watch;

use super::Double;
use crate::config::Policy;
use crate::problem::Problem;
use crate::service::backend::{
    CustomAdmin, CustomClaims, CustomClock, CustomStore, DigestResult, Store,
};
use crate::service::encryption::Encryption;

type Submitted<T> = Result<T, SubmitError>;

/// The store of `double`, with every feature of its shard's version.
pub(crate) fn current(double: &impl Double) -> Store {
    qualified(double, None)
}

fn qualified(double: &impl Double, qualifier: Option<Qualifier>) -> Store {
    Store::Custom(Arc::new(Current { double: double.clone(), qualifier }))
}

struct Current<D> {
    double: D,
    qualifier: Option<Qualifier>,
}

impl<D: Double> Current<D> {
    fn released_claims(&self) -> &dyn CustomClaims {
        &self.double
    }

    fn released_admin(&self) -> &dyn CustomAdmin {
        self.double.admin().expect("a gateway makes no admin calls")
    }
}

impl<D: Double> CustomStore for Current<D> {
    fn clock(&self) -> &dyn CustomClock {
        &self.double
    }

    fn claims(&self) -> &dyn CustomClaims {
        self
    }

    fn admin(&self) -> Option<&dyn CustomAdmin> {
        Some(self)
    }

    fn client(&self) -> Option<&Client> {
        None
    }

    fn feature_version(&self) -> u16 {
        self.double.with_shard(|it| it.feature_version)
    }

    fn quarantine(&self) -> Option<(Quarantine, Vec<EndedScope>)> {
        self.double.with_shard(|it| it.quarantine.clone())
    }

    fn request_keys(&self) -> Option<Encryption> {
        self.double.with_shard(|shard| shard.request_keys.clone())
    }

    fn scheduled(&self) -> Vec<(RecordName, Record)> {
        self.double.with_shard(|shard| {
            let scheduled = shard.records.iter().filter(|(_, record)| record.awaits_attempt());
            scheduled.map(|(name, record)| (name.clone(), record.clone())).collect()
        })
    }

    fn under_policy(&self, _: &Policy) -> Store {
        qualified(&self.double, self.qualifier)
    }

    fn qualified(&self, qualifier: Qualifier) -> Option<Store> {
        (self.feature_version() >= FORMER_NAMINGS).then(|| qualified(&self.double, Some(qualifier)))
    }
}

/// Implements `$role` with the methods in braces, and leaves the listed ones to `$released`.
macro_rules! delegate {
    (
        $role:ident to $released:ident { $($own:tt)* }
        $(fn $name:ident($($arg:ident: $ty:ty),*) -> $out:ty;)*
        $(async fn $call:ident($($input:ident: $kind:ty),*) -> $output:ty;)*
    ) => {
        #[async_trait::async_trait]
        impl<D: Double> $role for Current<D> {
            $($own)*
            $(fn $name(&self, $($arg: $ty),*) -> $out {
                self.$released().$name($($arg),*)
            })*
            $(async fn $call(&self, $($input: $kind),*) -> $output {
                self.$released().$call($($input),*).await
            })*
        }
    };
}

delegate! {
    CustomClaims to released_claims {
        fn stores_details(&self) -> bool {
            self.feature_version() >= RECORD_DETAILS
        }

        fn withdraws_grants(&self) -> bool {
            self.feature_version() >= PROVISIONAL_GRANTS
        }

        fn stores_annex(&self) -> bool {
            self.feature_version() >= RECORD_ANNEX
        }

        async fn submit(&self, command: Command, deadline: Instant) -> Submitted<CommandOutput> {
            let qualifier = match command {
                Command::Claim(_) | Command::Import(_) | Command::Expire { .. } => self.qualifier,
                Command::Resolve { .. } if self.stores_annex() => Some(Qualifier::KeepDetails),
                _ => None,
            };
            let output = self.double.commit(command, qualifier, deadline).await?;
            match output.outcome {
                protocol::internal::Outcome::OtherNaming { .. } => Err(SubmitError::ConfigMismatch),
                _ => Ok(output),
            }
        }

        async fn submit_or_repeat(&self, claim: Claim, until: Instant) -> Submitted<CommandOutput> {
            self.submit(Command::Claim(claim), until).await
        }

        async fn read(&self, name: &RecordName, _: Instant) -> Submitted<RecordLookup> {
            self.double.look_up(name)
        }

        async fn name_status(&self, name: &RecordName, _: u64, _: bool, _: Instant)
            -> Submitted<NameStatus>
        {
            let record = self.double.look_up(name)?.record;
            let last_fence = self.double.with_shard(|it| it.machine.last_fence());
            Ok(NameStatus::of(record.as_ref(), last_fence))
        }
    }

    fn answer_applied(claim: &Claim) -> Option<CommandOutput>;
    fn seen(name: &RecordName) -> Submitted<ShardPosition>;
    fn outline_secret() -> [u8; 32];
    fn quarantine_rule(tenant: &str, operation: &str) -> Option<QuarantineRule>;
    fn missing_key(policy: &Policy) -> Option<String>;
    fn stored_name(name: &RecordName) -> Submitted<RecordName>;
    fn possible_names(name: &RecordName) -> Vec<RecordName>;
    fn hides_keys() -> bool;
    fn log_id(name: &RecordName) -> String;
    async fn replay_local(claim: &Claim) -> Option<CommandOutput>;
    async fn listed_name(name: &RecordName, deadline: Instant) -> Submitted<RecordName>;
    async fn credential_key() -> Result<[u8; 32], Problem>;
}

delegate! {
    CustomAdmin to released_admin {
        async fn unsettled(&self, after: Option<(Timestamp, RecordName)>, limit: usize, _: Instant)
            -> Submitted<Vec<IndeterminateRecord>>
        {
            self.indeterminate_led(after, limit).await
        }

        async fn indeterminate_led(&self, after: Option<(Timestamp, RecordName)>, limit: usize)
            -> Submitted<Vec<IndeterminateRecord>>
        {
            Ok(self.double.with_shard(|it| it.indeterminate(after, limit)))
        }
    }

    fn readiness() -> Readiness;
    fn traffic_readiness(fault: Option<String>) -> Readiness;
    fn replication() -> Vec<cluster::NodeReplication>;
    fn status() -> cluster::NodeStatus;
    fn features() -> FeatureStatus;
    fn meta() -> watch::Receiver<Arc<Meta>>;
    fn addresses() -> cluster::Addresses;
    async fn scan_erasable(tenant: &str, cursor: cluster::ScanCursor, deadline: Instant)
        -> Submitted<Option<ScanPage>>;
    async fn search(terms: Option<Vec<u64>>, after: Option<RecordName>, deadline: Instant)
        -> Submitted<SearchPage>;
    async fn quorum_risks(node: NodeId) -> Option<Vec<cluster::QuorumRisk>>;
    async fn indeterminate_summary() -> cluster::IndeterminateSummary;
    async fn stats(start: Timestamp) -> cluster::stats::History;
    async fn known_until(deadline: Instant) -> Submitted<Option<Timestamp>>;
    async fn accept_clock_step() -> Result<i64, cluster::AcceptError>;
    async fn digest(shard: ShardId) -> DigestResult;
    async fn transfer(shard: ShardId, to: NodeId) -> Result<(), cluster::TransferError>;
    async fn change(base: u64, change: Change, deadline: Instant)
        -> Submitted<Result<u64, Refusal>>;
    async fn change_with_address(base: u64, change: Change, to: cluster::Address, until: Instant)
        -> Submitted<Result<u64, Refusal>>;
    async fn drive() -> Infallible;
    async fn order(shard: ShardId, order: ShardCommand, deadline: Instant)
        -> Submitted<ShardPosition>;
    async fn operations(shard: ShardId, deadline: Instant)
        -> Submitted<BTreeSet<(String, String)>>;
}
