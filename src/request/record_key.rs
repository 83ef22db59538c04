//! Client-supplied and natural record keys.

use protocol::key::NaturalKey;
use protocol::{IdempotencyKey, RecordName, Scope};

use crate::config::OperationSettings;
use crate::problem::{Code, Problem};

/// The longest natural key that is parsed. A valid one is far shorter, even if fully escaped.
const NATURAL_TEXT_BYTES_MAX: usize = 64 << 10;

/// The key of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RecordKey {
    /// Supplied by the client.
    Sent(IdempotencyKey),
    /// Built from members of the request body.
    Natural(NaturalKey),
}

impl RecordKey {
    /// Parses a client key of at most `limit` bytes, or a natural key given as a JSON list of its
    /// members' values.
    ///
    /// # Errors
    ///
    /// If the key is invalid.
    pub(crate) fn given(
        operation: &OperationSettings,
        text: &str,
        limit: usize,
    ) -> Result<Self, Problem> {
        Ok(match operation.keys.members.as_slice() {
            [] => Self::Sent(IdempotencyKey::from_text(text, limit)?),
            _ if text.len() > NATURAL_TEXT_BYTES_MAX => {
                let detail = format!("the key is longer than {NATURAL_TEXT_BYTES_MAX} bytes");
                return Err(Problem::new(Code::KeyTooLong, detail));
            }
            members => Self::Natural(NaturalKey::from_text(text, members)?),
        })
    }

    /// The name of the record with this key in a scope.
    pub(crate) fn name(&self, scope: &Scope) -> RecordName {
        match self {
            Self::Sent(key) => RecordName::new(scope, key),
            Self::Natural(key) => RecordName::natural(scope, key),
        }
    }
}
