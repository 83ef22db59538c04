//! The 0.1.0 backend trait. It is frozen.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::meta::{Change, Meta, Refusal};
use cluster::{
    Client, Found, NodeId, NodeStatus, NotMoved, Readiness, ShardId, SubmitError, Unsettled,
};
use protocol::command::Order;
use protocol::{Basis, Claim, Command, Decided, RecordName, Timestamp};
use tokio::sync::watch;

pub use crate::service::backend::{BootClock, DigestResult as Digested};
use crate::service::backend::{ClaimStore, Clock, ClusterAdmin, DigestResult};

/// Declares `Judge`, implements it for `Client`, and implements each role for every `Judge`.
macro_rules! judge {
    ($($role:ident { $(fn $name:ident(&self $(, $arg:ident: $ty:ty)* $(,)?) -> $out:ty;)* })*) => {
        /// All backend roles in one trait.
        pub trait Judge: Clone + Send + Sync + 'static {
            $($(
                #[doc = concat!("See the same method of `", stringify!($role), "`.")]
                fn $name(&self $(, $arg: $ty)*) -> $out;
            )*)*
        }

        impl Judge for Client {
            $($(fn $name(&self $(, $arg: $ty)*) -> $out {
                Client::$name(self $(, $arg)*)
            })*)*
        }

        $(impl<J: Judge> $role for J {
            $(fn $name(&self $(, $arg: $ty)*) -> $out {
                Judge::$name(self $(, $arg)*)
            })*
        })*
    };
}

judge! {
    Clock {
        fn wall(&self) -> Timestamp;
        fn boot(&self) -> Duration;
    }
    ClaimStore {
        fn submit(
            &self,
            command: Command,
            deadline: Instant,
        ) -> impl Future<Output = Result<Decided, SubmitError>> + Send;
        fn submit_or_repeat(
            &self,
            claim: Claim,
            deadline: Instant,
        ) -> impl Future<Output = Result<Decided, SubmitError>> + Send;
        fn answer_applied(&self, claim: &Claim) -> Option<Decided>;
        fn read(
            &self,
            name: &RecordName,
            deadline: Instant,
        ) -> impl Future<Output = Result<Found, SubmitError>> + Send;
        fn seen(&self, name: &RecordName) -> Result<Basis, SubmitError>;
        fn outline_secret(&self) -> [u8; 32];
    }
    ClusterAdmin {
        fn unsettled(
            &self,
            after: Option<(Timestamp, RecordName)>,
            limit: usize,
            deadline: Instant,
        ) -> impl Future<Output = Result<Vec<Unsettled>, SubmitError>> + Send;
        fn readiness(&self) -> Readiness;
        fn status(&self) -> NodeStatus;
        fn digest(&self, shard: ShardId) -> impl Future<Output = DigestResult> + Send;
        fn transfer(
            &self,
            shard: ShardId,
            to: NodeId,
        ) -> impl Future<Output = Result<(), NotMoved>> + Send;
        fn meta(&self) -> watch::Receiver<Arc<Meta>>;
        fn change(
            &self,
            base: u64,
            change: Change,
            deadline: Instant,
        ) -> impl Future<Output = Result<Result<u64, Refusal>, SubmitError>> + Send;
        fn drive(&self) -> impl Future<Output = Infallible> + Send;
        fn order(
            &self,
            shard: ShardId,
            order: Order,
            deadline: Instant,
        ) -> impl Future<Output = Result<Basis, SubmitError>> + Send;
        fn operations(
            &self,
            shard: ShardId,
            deadline: Instant,
        ) -> impl Future<Output = Result<BTreeSet<(String, String)>, SubmitError>> + Send;
    }
}
