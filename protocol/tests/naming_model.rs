//! Model-checks changes of naming, and verifies that removing any rule is detected. See the
//! `naming_model` module.

#[path = "naming_model/mod.rs"]
mod naming_model;
#[path = "model/report.rs"]
mod report;

use std::num::NonZeroUsize;
use std::time::Duration;

use naming_model::config::Variant;
use naming_model::explore::explore;
use naming_model::runs;
use report::Bound;

/// A safety limit, far above what any test run needs.
const BOUND: Bound = Bound { states: 5_000_000, time: Duration::from_secs(600) };

/// Tests already run in parallel.
const THREADS: NonZeroUsize = NonZeroUsize::MIN;

macro_rules! invariants_hold {
    ($($test:ident: $run:ident,)*) => {
        mod invariants_hold {
            use super::*;

            $(#[test]
            fn $test() {
                let findings = explore(runs::$run, THREADS, BOUND, None);
                println!("{findings}");
                assert!(findings.complete && findings.missed.is_empty(), "{findings}");
            })*
        }
    };
}

macro_rules! violation_is_found {
    ($($test:ident: $variant:ident,)*) => {
        mod violation_is_found {
            use super::*;

            $(#[test]
            fn $test() {
                let (invariant, config) = runs::detecting(Variant::$variant);
                let findings = explore(config, THREADS, BOUND, Some(invariant));
                println!("{findings}");
                let is_found = findings.broken.iter().any(|(name, _)| *name == invariant.name());
                assert!(is_found, "{findings}");
            })*

            #[test]
            fn for_every_variant() {
                assert_eq!([$(Variant::$variant),*], Variant::ALL);
            }
        }
    };
}

invariants_hold! {
    race: RACE,
    revert: REVERT,
    stale_replica: STALE_REPLICA,
    reused_name: REUSED_NAME,
    split_name: SPLIT_NAME,
    merged_names: MERGED_NAMES,
    takeover: TAKEOVER,
    takeover_after_merge: MERGED_TAKEOVER,
    operator: OPERATOR,
    expiry: EXPIRY,
    rollback: ROLLBACK,
    import: IMPORT,
    restore: RESTORE,
    restore_of_two_generations: TORN_BACKUP,
    restore_into_more_shards: RESHARD,
    shard_set_race: SET_RACE,
    shard_set_takeover: SET_TAKEOVER,
    shard_set_stale_replica: SET_STALE_REPLICA,
    shard_set_import: SET_IMPORT,
    shard_set_restore: SET_RESTORE,
}

violation_is_found! {
    no_lookup: NoLookup,
    newest_naming_only: NewestNamingOnly,
    no_barrier: NoBarrier,
    lookup_before_barrier: LookupBeforeBarrier,
    no_boundary: NoBoundary,
    no_fence_floor: NoFenceFloor,
    no_fence_floor_on_takeover: NoFenceFloorOnTakeover,
    no_alignment_at_barrier: NoAlignmentAtBarrier,
    no_alignment_at_retirement: NoAlignmentAtRetirement,
    import_without_lookup: ImportWithoutLookup,
    import_ignores_naming: ImportIgnoresNaming,
    unqualified_former_name: UnqualifiedFormerName,
    replay_ignores_naming: ReplayIgnoresNaming,
    replay_ignores_qualifier: ReplayIgnoresQualifier,
    oldest_generation_wins: OldestGenerationWins,
    newest_wins_equal_boundaries: NewestWinsEqualBoundaries,
    current_name_never_wins: CurrentNameNeverWins,
    expired_is_absent: ExpiredIsAbsent,
    lookup_without_expire: LookupWithoutExpire,
    lookup_during_restore: LookupDuringRestore,
    hidden_successor_ignored: HiddenSuccessorIgnored,
    retires_with_records: RetiresWithRecords,
    retires_with_older_records: RetiresWithOlderRecords,
    scan_before_barrier: ScanBeforeBarrier,
    scan_during_restore: ScanDuringRestore,
    backup_without_former_namings: BackupWithoutFormerNamings,
    backup_spans_change: BackupSpansChange,
    restore_without_barrier: RestoreWithoutBarrier,
    restore_keeps_initial_naming: RestoreKeepsInitialNaming,
    no_quarantine: NoQuarantine,
}
