//! Decides which requests this process can afford, and refuses whoever causes a shortage.
//!
//! A protected request meets these resources in order. The first eight are checked before its key
//! is read, and none refuses a request that has begun to run.
//!
//! | Resource | Short when | Result | Where |
//! |---|---|---|---|
//! | Connections | A listener has its maximum | Waits | `net::listener` |
//! | The processor, for TLS | A handshake finds no turn | Closed | `net::listener` |
//! | Memory for HTTP/2 heads | Too many are unfinished | Closed | `net::listener` |
//! | The tenant's rate | It exceeds `rate_limit` | 429 | `claim::rate_limit` |
//! | The process's memory | It is measured near its limit | 503 | `headroom` |
//! | Body memory | A holder has its share of `memory.bodies`, or uploads theirs | 503 | `budget` |
//! | Execution slots | A holder has its share | 503 | `slots` |
//! | The processor | A holder has its share of the queue | 503 | `slots` |
//! | Links and disks | They keep a standing queue | 503 | `cluster::flow` |
//! | A shard's mailbox | It is full | 503 | `cluster::shard` |
//! | Storage | A quota or a disk is full | 429, 503 | `cluster::shard` |
//! | The API | A route keeps failing | 502 | `gateway::upstream` |
//! | Memory for the response | The process is near its limit | Waits | `intake` |
//!
//! `holder` says to whom a request is charged, `shares` divides a resource among those holders,
//! and `usage` shows the result to operators. The `overdue` executions give way before a request is
//! refused for a slot.

mod budget;
mod headroom;
mod holder;
mod intake;
mod overdue;
mod resident;
mod resource;
mod shares;
mod slots;
pub(crate) mod usage;

pub(crate) use budget::BodyMemory;
pub(crate) use budget::{MEDIUM_BODY_BYTES, MemoryFull, Reservation, SMALL_BODY_BYTES};
pub(crate) use headroom::{CODE_BYTES, Headroom};
pub(crate) use holder::{Holder, Rivals};
pub(crate) use intake::{BodyReader, NoTurn, Turn};
pub(crate) use resident::Meter;
pub(crate) use resource::Resource;
pub(crate) use slots::{EXECUTIONS_MIN, ExecutionSlots, InFlight, Refusal};
