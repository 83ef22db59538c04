//! The commands that feature versions 6 and 7 add.
//!
//! Each is stored as JSON inside a [`Command::Revise`] with a reserved operation name.

use serde::{Deserialize, Serialize};

use super::Command;
use crate::cause::Cause;
use crate::command::Grant;
use crate::lease::{Fence, Token};
use crate::response::{StoredBody, StoredResponse};
use crate::scope::RecordName;

/// Together, these mark an extension. No real response has this status.
const OPERATION: &str = "\0extension";
const STATUS: u16 = 0;

/// A command that [`Command`] has no variant for. The names are part of the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Extension {
    /// See [`Command::unknown_because`].
    Unknown {
        /// The grant whose outcome is unknown.
        grant: Grant,
        /// Why it is unknown.
        cause: Cause,
    },
    /// See [`Command::erase`].
    Erase {
        /// The generation to erase.
        generation: Fence,
    },
    /// See [`Command::withdraw`].
    Withdraw {
        /// The token of the sender's claim.
        token: Token,
    },
}

impl Command {
    /// Like [`Command::Unknown`], and also records the cause.
    pub fn unknown_because(name: RecordName, grant: Grant, cause: Cause) -> Self {
        Self::extended(name, Extension::Unknown { grant, cause })
    }

    /// Erases the response headers and bodies, request details and outline of a completed
    /// generation. The key stays used. Idempotent.
    ///
    /// The outcome is `Revised`, or `Conflict` if the record is not that completed generation.
    pub fn erase(name: RecordName, generation: Fence) -> Self {
        Self::extended(name, Extension::Erase { generation })
    }

    /// Releases the grant that a claim with `token` created, if it is still provisional. Needs
    /// feature version 7. Idempotent. The outcome is `Released`, or else `Nothing`.
    ///
    /// Several requests may share a holder, and each gets the same grant. The sender of a
    /// provisional claim renews a grant that
    /// has another claim's token before it passes the grant on. A renewal ends the provisional
    /// state, as does a claim of the holder that is not provisional. So nobody has received a grant
    /// that is still provisional, unless its creator passed it on, and only the creator withdraws.
    pub fn withdraw(name: RecordName, token: Token) -> Self {
        Self::extended(name, Extension::Withdraw { token })
    }

    /// Returns the extension that this command carries, if any.
    pub(super) fn extension(&self) -> Option<Extension> {
        match self {
            Self::Revise {
                operation: Some(operation),
                response: StoredResponse { status: STATUS, body: StoredBody::Whole(json), .. },
                ..
            } if operation == OPERATION => serde_json::from_slice(json).ok(),
            _ => None,
        }
    }

    fn extended(name: RecordName, extension: Extension) -> Self {
        let json = serde_json::to_vec(&extension).expect("an extension holds only numbers");
        let response = StoredResponse {
            status: STATUS,
            headers: Vec::new(),
            body: StoredBody::Whole(json.into()),
        };
        Self::Revise { name, generation: None, operation: Some(OPERATION.to_owned()), response }
    }
}
