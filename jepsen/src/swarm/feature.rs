//! Everything that a run can include or leave out.

use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;

/// How a request reaches oncegate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Caller {
    /// The gateway, with a tenant's API key
    ApiKey,
    /// The gateway, with a credential that only the API can check
    Passthrough,
    /// The gateway, behind a trusted proxy that names the user
    Proxy,
    /// The middleware calls of the claims API
    Middleware,
    /// The claims API
    Worker,
    /// The request executed before oncegate, is imported, and is retried at the gateway
    Import,
}

/// An endpoint of the API. Unless stated otherwise, it has neither a journal nor a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Route {
    /// A path with a parameter, which the policy lists only at times
    Path,
    /// Each host has its own keys
    Host,
    /// A natural key
    Natural,
    /// A natural key, in an application under a root path
    Mounted,
    /// A key in a JSON field
    Field,
    /// The outcome is in the body of a 200
    Event,
    /// gRPC with a key in the metadata
    Grpc,
    /// gRPC with a key in the message
    Protobuf,
    /// A GraphQL mutation with two root fields
    Graphql,
    /// A JSON-RPC tool call
    JsonRpc,
    /// The reconciler can look a request up
    Lookup,
    /// A provider deduplicates by key, and retries take over
    Takeover,
    /// The handler keeps a journal, and requests resume
    Journal,
}

/// What goes wrong when the API first handles a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Mishap {
    /// The handler dies
    Crash,
    /// The handler stalls beyond `max_execution`, and then continues
    Freeze,
    /// The handler responds with an error, possibly after its effects
    Fail,
    /// The API turns the request away for now, and nothing runs
    Reject,
}

/// A property of a whole run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Setting {
    /// Paths, hosts, keys and key fields have unusual spellings, and each attempt respells its path
    OddValues,
    /// Different callers send the same request with the same key
    SharedKeys,
    /// Every operation has `money = true`
    Money,
    /// The API first receives derived keys
    Derived,
    /// Scoped keys can take the place of derived ones
    Scoped,
    /// Duplicates wait for the first response
    Wait,
    /// Records are encrypted, and named by digests of their keys
    Encryption,
    /// The cluster has a continuous backup
    Continuous,
    /// A standalone gateway runs beside the nodes
    Standalone,
    /// Requests with a journal are stored, and half of their clients never return
    Stored,
    /// Requests with a journal get early responses
    Early,
    /// The journal is declared with "always"; in a run that upgrades, from the end of the upgrade
    Always,
    /// A proxy refuses some callers on the journal's path, and does not know the prefix
    PathCheck,
    /// The handler with a journal reports success before it begins, if it finds its charge
    Shortcut,
    /// Passthrough callers refresh their tokens, under the guide's policy
    Rotating,
    /// They refresh their tokens, and a route of the API names them
    ForwardAuth,
    /// Unknown outcomes expire, on one route within the run
    Expire,
}

/// What an operator, or a fault, does in one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Action {
    /// Nothing but traffic
    Send,
    /// The late retries arrive
    Retry,
    /// Resolve the indeterminate queue from the API's ledger
    Resolve,
    /// Leave shadow mode, in which a run with this step starts
    Enforce,
    /// Upgrade from the previous release, on which a run with this step starts. A run with an even
    /// seed first tries the new release and goes back
    Upgrade,
    /// Rename every operation
    Rename,
    /// List or unlist one route, and add or remove the prefix of another
    Reroute,
    /// Switch between raw and derived upstream keys
    Forward,
    /// Change `scope` or `isolate`
    Rescope,
    /// Add a home for a tenant, or remove it
    Home,
    /// Roll back to an earlier policy
    Rollback,
    /// Replace every API key
    RotateApiKeys,
    /// Replace the encryption and digest keys
    RotateEncryption,
    /// Change the number of shards
    Reshard,
    /// Drain a node, restart it and undrain it
    Drain,
    /// Replace a running or dead node
    Replace,
    /// Bring the backup up to date
    Backup,
    /// Lose the cluster, and restore it with the current policy
    Restore,
    /// Lose the cluster, and restore it with a changed policy
    RestoreChanged,
    /// Lose the cluster, send traffic to an empty one by mistake, and then restore
    RestartEmpty,
    /// Import what the backup lacked, and end the quarantine
    EndQuarantine,
    /// The API drops its connections and refuses new ones
    ApiDown,
    /// Both replicas of the API answer 500
    ApiFails,
    /// One replica answers 500
    ReplicaFails,
    /// One replica stops accepting connections, and then exits
    ReplicaDrains,
    /// One replica dies between a handler's effects and its response
    ReplicaCrashes,
    /// Both replicas return to code without the journal, which charges and answers 500
    OldCode,
    /// One replica runs that code
    MixedFleet,
    /// One replica gets a database of its own
    SecondDatabase,
    /// The database fails over to a standby that lags, and the operator accepts it
    Failover,
    /// Grow from one node that has only flags, on which a run with this step starts, to three
    Grow,
    /// The first of those nodes restarts with an empty disk, and is replaced
    LoseDisk,
    /// Move two nodes with copies of their disks, and boot their former hosts
    FormerHosts,
    /// Switch all machines off for eight days, and perhaps accept the clock step
    LongOutage,
    /// Replace the cluster secret and the encryption key, and shut the old value out
    LeakedSecret,
    /// Kill one process or all
    Kill,
    /// Suspend a node
    Pause,
    /// Partition or delay the network
    Network,
    /// Set a node's wall clock wrong
    Clock,
    /// Fail or delay a node's fsync
    Fsync,
    /// Cut the power, or fill a disk
    Disk,
}

/// Any of the above.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Feature {
    Caller(Caller),
    Route(Route),
    Mishap(Mishap),
    Setting(Setting),
    Action(Action),
}

impl Caller {
    /// Whether the manual supports this caller on a route.
    pub(super) fn can_use(self, route: Route) -> bool {
        match route {
            Route::Mounted => self == Self::Middleware,
            Route::Grpc | Route::Protobuf => !matches!(self, Self::Middleware | Self::Worker),
            Route::Graphql | Route::JsonRpc | Route::Event => self != Self::Worker,
            _ => true,
        }
    }

    /// Whether each user of a tenant has their own keys.
    pub(super) fn names_users(self) -> bool {
        matches!(self, Self::Passthrough | Self::Proxy | Self::Middleware)
    }
}

impl Route {
    pub(super) fn is_grpc(self) -> bool {
        matches!(self, Self::Grpc | Self::Protobuf)
    }

    /// Whether releases before 0.4.0 lack the route's settings.
    pub(super) fn is_new(self) -> bool {
        matches!(self, Self::Journal | Self::JsonRpc | Self::Protobuf | Self::Event)
    }
}

impl Setting {
    /// The settings of the journal's route.
    pub(super) const OF_JOURNAL: [Self; 5] =
        [Self::Stored, Self::Early, Self::Shortcut, Self::Always, Self::PathCheck];

    /// The settings of the manual's first policies.
    pub(super) const TAUGHT: [Self; 3] = [Self::Rotating, Self::ForwardAuth, Self::Expire];
}

impl Action {
    pub(super) const REPLICA_FAULTS: [Self; 4] =
        [Self::ApiFails, Self::ReplicaFails, Self::ReplicaDrains, Self::ReplicaCrashes];

    /// The events that only a journal survives.
    pub(super) const JOURNAL_FAULTS: [Self; 4] =
        [Self::OldCode, Self::MixedFleet, Self::SecondDatabase, Self::Failover];

    pub(super) fn loses_the_cluster(self) -> bool {
        matches!(self, Self::Restore | Self::RestoreChanged | Self::RestartEmpty)
    }
}

impl Feature {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        (every().map(Self::Caller).chain(every().map(Self::Route)))
            .chain(every().map(Self::Mishap))
            .chain(every().map(Self::Setting))
            .chain(every().map(Self::Action))
    }
}

/// The variants of an enum.
pub(super) fn every<T: ValueEnum + 'static>() -> impl Iterator<Item = T> {
    T::value_variants().iter().cloned()
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = match self {
            Self::Caller(caller) => caller.to_possible_value(),
            Self::Route(route) => route.to_possible_value(),
            Self::Mishap(mishap) => mishap.to_possible_value(),
            Self::Setting(setting) => setting.to_possible_value(),
            Self::Action(action) => action.to_possible_value(),
        };
        f.pad(value.ok_or(fmt::Error)?.get_name())
    }
}

impl FromStr for Feature {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::all().find(|feature| feature.to_string() == text);
        found.ok_or_else(|| format!("unknown feature {text:?}; see docs/internals/testing.md"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_feature_has_a_unique_documented_name() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/internals/testing.md");
        let page = std::fs::read_to_string(page).unwrap();
        for feature in Feature::all() {
            assert_eq!(feature.to_string().parse(), Ok(feature));
            assert!(page.contains(&format!("`{feature}`")), "{feature} is not documented");
        }
    }
}
