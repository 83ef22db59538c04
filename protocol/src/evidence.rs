//! The evidence on which a key is released.

use serde::{Deserialize, Serialize};

/// Why a key may be freed. There is no default, so each path that frees a key has to name its
/// evidence. The order of the variants is part of the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReleaseEvidence {
    /// The command was converted from the untagged format. No other crate can construct this
    /// variant.
    Unstated,
    /// No byte of the request was sent under the grant.
    NotSent,
    /// The operation's storage rules show from the API's response that nothing executed.
    Response,
    /// The worker or middleware that holds the grant states that it did nothing.
    Holder,
    /// The record is in shadow mode, so it protects nothing.
    Shadow,
    /// The reconciler's lookups found no trace of the request after it had drained.
    Lookup,
    /// An operator states that the request did not execute.
    Operator,
}
