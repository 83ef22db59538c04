//! The kinds of commands that tests count or hold back, and the faults that they inject.

use cluster::SubmitError;
use protocol::Command;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Claim,
    Renew,
    Complete,
    Release,
    Unknown,
    Revise,
    Withdraw,
    Report,
    Postpone,
    /// A command that no gateway submits.
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The command is not applied, and this error is returned.
    Refused(SubmitError),
    /// The command is applied, but the reply is lost.
    ResponseLost,
}

impl Kind {
    pub(super) fn of(command: &Command) -> Self {
        match command {
            Command::Claim(_) => Self::Claim,
            Command::Renew { .. } => Self::Renew,
            Command::Complete { .. } => Self::Complete,
            Command::Release { .. } => Self::Release,
            Command::Unknown { .. } | Command::Listen { .. } => Self::Unknown,
            Command::Revise { .. } => Self::Revise,
            Command::Withdraw { .. } => Self::Withdraw,
            Command::Report { .. } | Command::Miss { .. } => Self::Report,
            Command::Postpone { .. } => Self::Postpone,
            _ => Self::Other,
        }
    }
}
