//! The small runs, and the run that detects each variant.

use super::config::{Config, Goal, Naming, NewCluster, Variant};
use super::invariant::Invariant;

/// One caller, whose request moves to the other shard.
pub(crate) const MOVE: &[Naming] = &[&[0], &[1]];
/// The same, followed by a third name.
pub(crate) const MOVE_TWICE: &[Naming] = &[&[0], &[1], &[2]];
/// The same, followed by the first name.
pub(crate) const MOVE_BACK: &[Naming] = &[&[0], &[1], &[0]];
/// The second caller gets the name that the first one had.
pub(crate) const REUSE: &[Naming] = &[&[0, 2], &[1, 0]];
/// Two callers stop sharing a name.
pub(crate) const SPLIT: &[Naming] = &[&[0, 0], &[0, 1]];
/// Two callers share the second one's name, and then a new one.
pub(crate) const MERGE: &[Naming] = &[&[0, 1], &[1, 1], &[2, 2]];
/// Two callers share the second one's name, and then the change is reverted.
pub(crate) const MERGE_BACK: &[Naming] = &[&[0, 1], &[1, 1], &[0, 1]];

pub(crate) const BASE: Config = Config {
    name: "naming",
    namings: MOVE,
    shard_sets: false,
    concurrency: 1,
    grants: 1,
    other_grants: 0,
    ticks: 0,
    stale_replicas: 0,
    coordinator_failures: 0,
    releases: false,
    holder_failures: false,
    lost_replies: false,
    takeover: false,
    operator: false,
    imports: false,
    retirement: false,
    raises_retention: false,
    restore: None,
    variant: None,
    goals: &[],
};

pub(crate) const RACE: Config = Config {
    name: "naming, race",
    concurrency: 2,
    grants: 2,
    releases: true,
    ticks: 1,
    retirement: true,
    goals: &[Goal::FormerReplay, Goal::HitEnded, Goal::NextGeneration],
    ..BASE
};

pub(crate) const REVERT: Config = Config {
    name: "naming, revert",
    namings: MOVE_BACK,
    grants: 2,
    ticks: 1,
    releases: true,
    concurrency: 2,
    goals: &[Goal::FormerReplay, Goal::HitEnded, Goal::NextGeneration],
    ..BASE
};

pub(crate) const STALE_REPLICA: Config = Config {
    name: "naming, stale replica",
    namings: MOVE_TWICE,
    stale_replicas: 1,
    releases: true,
    retirement: true,
    goals: &[Goal::LocalFormerReplay, Goal::HitEnded],
    ..BASE
};

pub(crate) const REUSED_NAME: Config = Config {
    name: "naming, reused name",
    namings: REUSE,
    concurrency: 2,
    grants: 2,
    other_grants: 1,
    releases: true,
    goals: &[Goal::NewerGenerationIgnored, Goal::LocalFormerReplay],
    ..BASE
};

pub(crate) const SPLIT_NAME: Config = Config {
    name: "naming, split",
    namings: SPLIT,
    concurrency: 2,
    grants: 2,
    releases: true,
    ticks: 1,
    goals: &[Goal::NewerGenerationIgnored, Goal::HitEnded],
    ..BASE
};

pub(crate) const MERGED_NAMES: Config = Config {
    name: "naming, merge",
    namings: MERGE_BACK,
    grants: 2,
    retirement: true,
    goals: &[Goal::SeveralHits],
    ..BASE
};

pub(crate) const TAKEOVER: Config = Config {
    name: "naming, takeover",
    grants: 2,
    ticks: 1,
    holder_failures: true,
    takeover: true,
    retirement: true,
    concurrency: 2,
    goals: &[Goal::FormerTakeover, Goal::NextGeneration, Goal::Retired],
    ..BASE
};

pub(crate) const SET_RACE: Config = Config { name: "shard sets, race", shard_sets: true, ..RACE };

pub(crate) const SET_TAKEOVER: Config =
    Config { name: "shard sets, takeover", shard_sets: true, ..TAKEOVER };

pub(crate) const SET_STALE_REPLICA: Config =
    Config { name: "shard sets, stale replica", shard_sets: true, namings: MOVE, ..STALE_REPLICA };

pub(crate) const SET_IMPORT: Config =
    Config { name: "shard sets, import", shard_sets: true, ..IMPORT };

pub(crate) const SET_RESTORE: Config =
    Config { name: "shard sets, restore", shard_sets: true, ..RESTORE };

pub(crate) const MERGED_TAKEOVER: Config = Config {
    name: "naming, takeover after a merge",
    namings: MERGE,
    grants: 3,
    holder_failures: true,
    takeover: true,
    goals: &[Goal::FormerTakeover, Goal::SeveralHits],
    ..BASE
};

pub(crate) const OPERATOR: Config = Config {
    name: "naming, operator",
    grants: 2,
    ticks: 1,
    holder_failures: true,
    lost_replies: true,
    operator: true,
    retirement: true,
    goals: &[Goal::GrantRecovered, Goal::NextGeneration],
    ..BASE
};

pub(crate) const EXPIRY: Config = Config {
    name: "naming, expiry",
    ticks: 1,
    stale_replicas: 1,
    retirement: true,
    raises_retention: true,
    goals: &[Goal::HitEnded, Goal::NextGeneration, Goal::Retired],
    ..BASE
};

pub(crate) const ROLLBACK: Config = Config {
    name: "naming, rollback",
    coordinator_failures: 1,
    concurrency: 2,
    grants: 2,
    releases: true,
    goals: &[Goal::ActivatedAfterRollback, Goal::FormerReplay],
    ..BASE
};

pub(crate) const IMPORT: Config = Config {
    name: "naming, import",
    concurrency: 2,
    releases: true,
    imports: true,
    grants: 2,
    ticks: 1,
    retirement: true,
    goals: &[Goal::FormerImport, Goal::FormerReplay],
    ..BASE
};

pub(crate) const RESTORE: Config = Config {
    name: "naming, restore",
    retirement: true,
    restore: Some(NewCluster { shards: 1, naming: &[2] }),
    imports: true,
    goals: &[Goal::RestoredReplay, Goal::Quarantined, Goal::Retired],
    ..BASE
};

pub(crate) const TORN_BACKUP: Config = Config {
    name: "naming, restore of two generations",
    grants: 2,
    releases: true,
    operator: true,
    restore: RESTORE.restore,
    goals: &[Goal::SuccessorHidden, Goal::NextGeneration],
    ..BASE
};

pub(crate) const RESHARD: Config = Config {
    name: "naming, restore into more shards",
    namings: REUSE,
    grants: 2,
    restore: Some(NewCluster { shards: 3, naming: &[2, 1] }),
    goals: &[Goal::RestoredReplay, Goal::Quarantined, Goal::NewerGenerationIgnored],
    ..BASE
};

/// The invariant that `variant` violates, and a run in which it does.
pub(crate) fn detecting(variant: Variant) -> (Invariant, Config) {
    use Invariant::{FencesIncrease, Isolation, OneGeneration, OwnGeneration, RetryIsDecided};
    let race = Config { concurrency: 2, releases: true, ..BASE };
    let reuse = Config { releases: false, ..REUSED_NAME };
    let merge = Config { namings: MERGE, grants: 2, ..BASE };
    let takeover = Config { concurrency: 1, ..TAKEOVER };
    let restore = Config { restore: RESTORE.restore, ..BASE };
    let (invariant, config) = match variant {
        Variant::NoLookup | Variant::NoBarrier => (OneGeneration, race),
        Variant::UnqualifiedFormerName => (OneGeneration, Config { grants: 2, ..race }),
        Variant::NewestNamingOnly => (OneGeneration, Config { namings: MOVE_TWICE, ..BASE }),
        Variant::LookupBeforeBarrier => (OneGeneration, Config { stale_replicas: 1, ..BASE }),
        Variant::NoBoundary | Variant::NoAlignmentAtBarrier | Variant::ReplayIgnoresNaming => {
            (Isolation, reuse)
        }
        Variant::ReplayIgnoresQualifier => (Isolation, Config { ticks: 0, ..SPLIT_NAME }),
        Variant::NoFenceFloor | Variant::NoAlignmentAtRetirement => (FencesIncrease, takeover),
        Variant::NoFenceFloorOnTakeover => (FencesIncrease, Config { ticks: 1, ..MERGED_TAKEOVER }),
        Variant::ImportWithoutLookup | Variant::ImportIgnoresNaming => {
            (OneGeneration, Config { imports: true, ..race })
        }
        Variant::OldestGenerationWins => (OwnGeneration, Config { other_grants: 1, ..merge }),
        Variant::NewestWinsEqualBoundaries | Variant::CurrentNameNeverWins => {
            (OwnGeneration, Config { namings: MERGE_BACK, ..merge })
        }
        Variant::ExpiredIsAbsent => (OneGeneration, Config { retirement: false, ..EXPIRY }),
        Variant::LookupWithoutExpire => (RetryIsDecided, Config { ticks: 1, ..BASE }),
        Variant::RetiresWithRecords => (OneGeneration, Config { retirement: true, ..BASE }),
        Variant::RetiresWithOlderRecords => (OneGeneration, Config { retirement: true, ..merge }),
        Variant::ScanBeforeBarrier => {
            (OneGeneration, Config { retirement: true, stale_replicas: 1, ..BASE })
        }
        Variant::ScanDuringRestore => (OneGeneration, Config { retirement: true, ..restore }),
        Variant::HiddenSuccessorIgnored => (RetryIsDecided, TORN_BACKUP),
        Variant::LookupDuringRestore
        | Variant::BackupWithoutFormerNamings
        | Variant::BackupSpansChange
        | Variant::RestoreWithoutBarrier
        | Variant::NoQuarantine => (OneGeneration, restore),
        Variant::RestoreKeepsInitialNaming => {
            let cluster = NewCluster { shards: 1, naming: &[0, 0] };
            (Isolation, Config { namings: &[&[0, 1]], restore: Some(cluster), ..BASE })
        }
    };
    (invariant, Config { variant: Some(variant), goals: &[], ..config })
}
