//! An explicit-state model of one key, a shard, gateways, an operator, a reconciler and a replica.
//!
//! The shard runs the production [`decide`](protocol::decide()) and each gateway runs the
//! production [`Execution`](protocol::execution::Execution). The model only enumerates
//! events ([`options`]): delayed, duplicated or lost messages, crashes and pauses, upstream
//! results, operator commands, and elections with clock skew. After each step, a [`witness`]
//! records the history needed for properties P1 to P7 and reports any violated
//! [rule](witness::Rule).
//!
//! **Time** uses the protocol's real timestamps and constants. When no immediate event is pending,
//! it jumps to the next deadline ([`clock`]). The run's [`config`] bounds delays and faults, and
//! exploration is exhaustive within those bounds.
//!
//! **Restores** can happen at any time, from any earlier shard state, while gateways keep running
//! ([`restore`]).
//!
//! **Not modelled**: revisions, dead pooled connections, and claims API clients, which may keep
//! using a spent claim.
//!
//! **Variants** are injected bugs that show the model can detect violations. They leave the code
//! under test unchanged and alter the shard's inputs or outputs ([`broken`]) or a gateway's events
//! ([`driver`], [`upstream`]). [`runs::planted`] returns the run that must detect each one.
//!
//! | Variant | Injection | Detected by |
//! |---|---|---|
//! | `NoMemory` | claims bypass the watermark and TTL | P4 ghost |
//! | `GrantedAttemptsOnly` | the same, for attempts that were never granted | P4 ghost |
//! | `TimeToLiveOnly` | claims bypass the watermark | P4 ghost |
//! | `WatermarkOnly` | claims bypass the TTL | P4 ghost |
//! | `LeaseEndFrees` | a claim passes the watermark that it sets | P4 ghost |
//! | `RetentionEndFrees` | the same, for a claim that expires an outcome | P4 ghost |
//! | `GivesUp` | the execution is dropped when its claim times out | P4 ghost |
//! | `GivesUpByFirstCopy` | the same once its first copy is too old | P4 ghost |
//! | `SupersededIsFinal` | the execution is dropped on `Superseded` | P4 ghost |
//! | `SendsLate` | the execution's clock stops while it connects | P5 live lease |
//! | `LeaseFromNewestCopy` | its clock is set back by the time between the copies | P5 live lease |
//! | `BelievesOldReply` | a reply gets the number of the newest copy | P4 ghost |
//! | `ClaimsAgainUnconfirmed` | a timed-out release is reported as applied | P1 released |
//! | `ReleasesOnFailedRenewal` | a release is sent when a renewal times out | P1 released |
//! | `OwnAnswerOnStale` | a stale complete is reported as completed | P2 one outcome |
//! | `InUseIsFinal` | the downstream's 409 is reported with another status | P2 real outcome |
//! | `FencePerRecord` | the next fence is counted from the record's | P3 fences grow |
//! | `CompleteOverwrites` | an operator takes no fence, a complete sees no outcome | P7 operator |
//! | `ResolveWithoutCompare` | the decision gets the record's fence when it arrives | P7 operator |
//! | `ReleasesEarly` | the operator forces the release | P5 drained |
//! | `ForgetsFirstRun` | a takeover's record is not tainted | P1 released |
//! | `UnheldCounts` | a record without holder gets one | P3 stale |
//! | `TombstoneTooShort` | the tombstone expires immediately | P4 ghost |
//! | `ForgetsAtOnce` | the forgotten record becomes a tombstone | P6 own replay |
//! | `InProgressFromBehind` | the replica does not compare its index | P4 ghost |
//! | `NoQuarantine` | a restored shard has no quarantine | P1 restores |
//! | `KeepsEpoch` | a restored shard has the epoch of the lost one | P3 fences grow |
//! | `QuarantineEndsUnseen` | the end of the quarantine leaves no watermark | P4 ghost |
//! | `LooksUpEarly` | the reconciler's clock always shows the due time | P5 reconciler |
//! | `LookupErrorIsNotFound` | a failed lookup is reported as not found | P5 reconciler |
//! | `EarlyWithTakeover` | every completion counts as an early response | P2 early response |
//! | `ListensUnrecorded` | a listen arrives as a plain unknown outcome | P5 drained |
//! | `ListensPastRestore` | the same, but only at a restored shard | P5 drained |
//! | `IgnoresLostListener` | the reconciler keeps its usual release policy | P5 drained |
//!
//! Some rules are masked by others or need too many gateways, so only the table test and the
//! scenarios cover them:
//!
//! - *A complete never overwrites an outcome* and *a resolution allocates a fence*. Either one
//!   stops a late complete, so `CompleteOverwrites` disables both.
//! - *A generation in flight in a backup is tainted.* A violation needs three gateways, a lost
//!   release and a restore.
//! - *A renewal never revives an expired lease.* A gateway renews only after sending, and a revived
//!   lease would end at the same cap, with a new watermark.

pub(crate) mod broken;
pub(crate) mod clock;
pub(crate) mod config;
pub(crate) mod delay;
pub(crate) mod driver;
pub(crate) mod explore;
pub(crate) mod gateway;
pub(crate) mod goal;
pub(crate) mod operator;
pub(crate) mod options;
pub(crate) mod reconciler;
pub(crate) mod replica;
pub(crate) mod restore;
pub(crate) mod runs;
pub(crate) mod shard;
pub(crate) mod step;
pub(crate) mod upstream;
pub(crate) mod variant;
pub(crate) mod witness;
pub(crate) mod world;
