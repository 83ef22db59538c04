//! The [envelopes](super::envelope) of records, commands and outcomes.
//!
//! To add a field, append a section with the next tag and the unreleased feature version. Never
//! change the fixed fields, and never reuse a number.

use super::annex::Trail;
use super::command::{Claim, Command, Import, Outcome};
use super::journal::{Journal, JournalClaim};
use super::record::{Generation, RecordPolicy, Tombstone};
use crate::envelope;

envelope! { struct Generation {
    id, fence, token, holder, print, terms, first_granted_at, granted_at, lease, attempts, state;
    1 @ 8 => tainted,
    2 @ 8 => operation,
    3 @ 8 => history,
    4 @ 8 => search_terms,
    5 @ 8 => provisional,
    6 @ 8 => cause,
    7 @ 8 => trail,
    8 @ 8 => release,
    9 @ 8 => lineage,
    10 @ 8 => journal,
    11 @ 9 => stored,
    12 @ 16 => clock_lag,
}}

envelope! { struct Tombstone { watermark, keep_until; 1 @ 8 => history } }

envelope! { struct Trail {
    indeterminate_since, lookup, lookups, may_be_pending;
    1 @ 8 => outlasts_quarantine,
    2 @ 20 => listens_for,
    3 @ 23 => found_at,
}}

envelope! { struct RecordPolicy {
    retention, on_unknown, max_execution;
    1 @ 11 => expires_unknown,
}}

envelope! { struct Journal {
    key, since, digest, retention, provider;
    1 @ 8 => is_restored,
    2 @ 8 => is_continued,
    3 @ 8 => stop,
    4 @ 8 => restored_until,
    5 @ 8 => watermark,
    6 @ 9 => rejected_at,
    7 @ 9 => is_revived,
    8 @ 9 => crashes,
    13 @ 9 => steps,
    14 @ 10 => pin,
    15 @ 10 => began,
    16 @ 10 => is_lost,
    17 @ 10 => expects_marker,
    18 @ 10 => unmarked_errors,
    19 @ 10 => unmarked_at,
    20 @ 10 => allows_rejection,
    21 @ 11 => awaits_retry,
    22 @ 15 => added_retention,
    23 @ 15 => kept_from,
}}

envelope! { struct JournalClaim {
    key, provider;
    1 @ 8 => is_suspended,
    2 @ 8 => spans_restore,
    3 @ 8 => restored_until,
    4 @ 8 => resends,
    5 @ 9 => limits_crashes,
    6 @ 9 => request,
    7 @ 9 => is_background,
    8 @ 10 => sender,
    9 @ 10 => is_required,
    10 @ 10 => has_shown_marker,
    11 @ 11 => access,
    12 @ 11 => is_unprefixable,
    13 @ 15 => clock_lag,
    14 @ 19 => needs_pin,
}}

envelope! { struct Claim {
    name, holder, seen, print, lease, terms, naming, token;
    1 @ 8 => operation,
    2 @ 8 => search_terms,
    3 @ 8 => provisional,
    4 @ 8 => quarantine,
    5 @ 8 => keeps_attempts,
    6 @ 8 => lookup_max_age,
    7 @ 8 => journal,
    8 @ 21 => caller_tag_bytes,
}}

envelope! { struct Import {
    name, print, terms, response, retain_until, token;
    1 @ 8 => operation,
    2 @ 8 => search_terms,
}}

envelope! { enum Command {
    0 @ 8 => Claim(claim),
    1 @ 8 => Renew { name, grant, lease },
    2 @ 8 => Complete { name, grant, response },
    3 @ 8 => Release { name, grant, evidence },
    4 @ 8 => Unknown { name, grant, cause },
    5 @ 8 => Resolve { name, fence, verdict, by, reason, force; 1 @ 8 => handover },
    6 @ 8 => Forget { name, fence },
    7 @ 8 => Revise { name, generation, operation, response },
    8 @ 8 => Expire { name },
    9 @ 8 => Import(import),
    10 @ 8 => Restore { name, record },
    11 @ 8 => Erase { name, generation },
    12 @ 8 => Withdraw { name, token },
    13 @ 8 => NoteAnswer { name, fence, answer },
    14 @ 8 => Report {
        name, grant, marker; 1 @ 9 => keeps_journal, 2 @ 9 => steps, 3 @ 10 => starts_over
    },
    15 @ 9 => Correct { name, fence, response, by, reason },
    16 @ 9 => Postpone { name, fence, obstacle, retry_at },
    20 @ 9 => Steer { name, fence, action },
    21 @ 10 => Miss { name, grant, miss; 1 @ 10 => steps },
    22 @ 20 => Listen { name, grant, span },
}}

envelope! { enum Outcome {
    0 @ 8 => Granted { grant, generation, attempt_no, lease_until; 1 @ 8 => journal },
    1 @ 8 => InProgress { lease_until },
    2 @ 8 => Reused { stored },
    3 @ 8 => OtherOperation {},
    4 @ 8 => Spent { grant },
    5 @ 8 => Superseded {},
    6 @ 8 => OtherNaming { naming },
    7 @ 8 => Restoring {},
    8 @ 8 => Indeterminate {},
    9 @ 8 => Forgetting { until },
    10 @ 8 => Replay(replay),
    11 @ 8 => Renewed { lease_until },
    12 @ 8 => Completed {},
    13 @ 8 => Released {},
    14 @ 8 => Unknown { takeover },
    15 @ 8 => Resolved { fence },
    16 @ 8 => Forgotten { until },
    17 @ 8 => Revised { revision },
    18 @ 8 => Stale { record },
    19 @ 8 => Conflict {},
    20 @ 8 => Kept {},
    21 @ 8 => Nothing {},
    22 @ 8 => Expired {},
    23 @ 10 => JournalRequired {},
}}
