//! The bounds of a run, the rules that it can remove, and the outcomes that it must reach.

/// A record name. It is stored on shard `name % shards`.
pub(crate) type Name = u8;

/// The record name of each caller's request.
pub(crate) type Naming = &'static [Name];

/// Stands for the policy with which a cluster is created before a restore.
pub(crate) const INITIAL_POLICY: usize = usize::MAX;

/// The events that a run explores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Config {
    pub(crate) name: &'static str,
    /// The naming of each policy, in the order in which the policies are applied.
    pub(crate) namings: &'static [Naming],
    /// Whether each name is in a shard set of its own. A previous key scheme then has no boundary,
    /// and is retired once the shard of its name is empty.
    pub(crate) shard_sets: bool,
    /// The maximum number of concurrent attempts.
    pub(crate) concurrency: usize,
    /// The maximum number of grants and imports.
    pub(crate) grants: u8,
    /// How many fences other keys may take.
    pub(crate) other_grants: u8,
    /// How often time advances.
    pub(crate) ticks: u8,
    /// The number of shards that may have a replica that stops applying the log.
    pub(crate) stale_replicas: usize,
    /// How often a coordinator may crash or time out.
    pub(crate) coordinator_failures: u8,
    /// Whether a holder may release its grant.
    pub(crate) releases: bool,
    /// Whether a holder may crash or report an unknown outcome.
    pub(crate) holder_failures: bool,
    /// Whether the reply that carries a grant may be lost.
    pub(crate) lost_replies: bool,
    pub(crate) takeover: bool,
    /// Whether an operator may release an indeterminate key.
    pub(crate) operator: bool,
    pub(crate) imports: bool,
    pub(crate) retirement: bool,
    /// Whether the retention of a stored record may be raised to `forever`.
    pub(crate) raises_retention: bool,
    /// The cluster into which a backup may be restored.
    pub(crate) restore: Option<NewCluster>,
    pub(crate) variant: Option<Variant>,
    pub(crate) goals: &'static [Goal],
}

/// An empty cluster that is created for a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NewCluster {
    pub(crate) shards: usize,
    /// The naming of [`INITIAL_POLICY`].
    pub(crate) naming: Naming,
}

impl Config {
    pub(crate) fn callers(&self) -> usize {
        self.namings[0].len()
    }

    /// The name that `policy` gives the request of `caller`.
    pub(crate) fn name_of(&self, policy: usize, caller: usize) -> Name {
        match self.restore {
            Some(cluster) if policy == INITIAL_POLICY => cluster.naming[caller],
            _ => self.namings[policy][caller],
        }
    }

    pub(crate) fn has(&self, variant: Variant) -> bool {
        self.variant == Some(variant)
    }
}

/// An injected bug that removes one rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Variant {
    /// Claims look up no former name.
    NoLookup,
    /// Claims look up only the newest previous key scheme.
    NewestNamingOnly,
    /// Shards accept claims of any naming.
    NoBarrier,
    /// A replica that has not applied the barrier may serve a lookup.
    LookupBeforeBarrier,
    /// A former name matches a generation of any age.
    NoBoundary,
    /// A claim of the current name carries no fence floor.
    NoFenceFloor,
    /// A claim of a former name carries no fence floor.
    NoFenceFloorOnTakeover,
    /// A change of naming does not raise the fence counters to the boundary.
    NoAlignmentAtBarrier,
    /// Retirement does not raise the fence counters.
    NoAlignmentAtRetirement,
    /// Imports look up no former name.
    ImportWithoutLookup,
    /// Imports carry no naming version.
    ImportIgnoresNaming,
    /// A claim of a former name is sent like any other.
    UnqualifiedFormerName,
    /// A replica serves replays to claims of an older naming.
    ReplayIgnoresNaming,
    /// A replica serves replays without checking the claim's qualifier.
    ReplayIgnoresQualifier,
    /// Among several hits, the lowest generation ID wins instead of the oldest naming.
    OldestGenerationWins,
    /// Hits are ordered by boundary alone, although consecutive boundaries can be equal.
    NewestWinsEqualBoundaries,
    /// A previous key scheme that gives the current name is skipped even if another one has a hit.
    CurrentNameNeverWins,
    /// A lookup treats an expired generation as absent.
    ExpiredIsAbsent,
    /// A lookup through the log leaves an expired generation in place.
    LookupWithoutExpire,
    /// A lookup may read a shard that is being restored.
    LookupDuringRestore,
    /// A restored and released record grants its key, although the backup also has its successor.
    HiddenSuccessorIgnored,
    /// A previous key scheme is retired although it has records.
    RetiresWithRecords,
    /// The retirement scan ignores generations from before the previous boundary.
    RetiresWithOlderRecords,
    /// The retirement scan may read a replica that has not applied the barrier.
    ScanBeforeBarrier,
    /// The retirement scan may read a shard that is being restored.
    ScanDuringRestore,
    /// A backup omits the previous key schemes.
    BackupWithoutFormerNamings,
    /// A backup succeeds although the naming changed while it was taken.
    BackupSpansChange,
    /// A restore keeps the new cluster's naming version.
    RestoreWithoutBarrier,
    /// A restore keeps the new cluster's initial policy as a previous key scheme.
    RestoreKeepsInitialNaming,
    /// Restored shards open without a quarantine.
    NoQuarantine,
}

impl Variant {
    pub(crate) const ALL: &[Self] = &[
        Self::NoLookup,
        Self::NewestNamingOnly,
        Self::NoBarrier,
        Self::LookupBeforeBarrier,
        Self::NoBoundary,
        Self::NoFenceFloor,
        Self::NoFenceFloorOnTakeover,
        Self::NoAlignmentAtBarrier,
        Self::NoAlignmentAtRetirement,
        Self::ImportWithoutLookup,
        Self::ImportIgnoresNaming,
        Self::UnqualifiedFormerName,
        Self::ReplayIgnoresNaming,
        Self::ReplayIgnoresQualifier,
        Self::OldestGenerationWins,
        Self::NewestWinsEqualBoundaries,
        Self::CurrentNameNeverWins,
        Self::ExpiredIsAbsent,
        Self::LookupWithoutExpire,
        Self::LookupDuringRestore,
        Self::HiddenSuccessorIgnored,
        Self::RetiresWithRecords,
        Self::RetiresWithOlderRecords,
        Self::ScanBeforeBarrier,
        Self::ScanDuringRestore,
        Self::BackupWithoutFormerNamings,
        Self::BackupSpansChange,
        Self::RestoreWithoutBarrier,
        Self::RestoreKeepsInitialNaming,
        Self::NoQuarantine,
    ];
}

/// An event that some path of a run must reach, so that its invariants do not hold vacuously.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// A retry is replayed through the log under a former name.
    FormerReplay,
    /// A replica replays a retry under a former name.
    LocalFormerReplay,
    /// A retry takes over under a former name.
    FormerTakeover,
    /// A gateway whose reply was lost gets the same grant under what is now a former name.
    GrantRecovered,
    /// The generation that a lookup found has ended when the claim arrives.
    HitEnded,
    /// A lookup finds several generations.
    SeveralHits,
    /// A lookup ignores a generation that started after the boundary.
    NewerGenerationIgnored,
    /// A request that was granted before starts a generation under a later naming.
    NextGeneration,
    /// An import finds its key under a former name.
    FormerImport,
    /// A naming is activated after a rollback.
    ActivatedAfterRollback,
    /// A previous key scheme is retired.
    Retired,
    /// A generation from before a restore is replayed under a former name.
    RestoredReplay,
    /// The quarantine rejects a request whose generation the backup lacks.
    Quarantined,
    /// A backup holds two generations of a request, and the older one decides its retry.
    SuccessorHidden,
}
