//! The resources of the edge, and how a refusal for each is reported.

use super::Holder;
use crate::problem::{BODY_MEMORY, EXECUTIONS, MEMORY_LIMIT, Problem};
use crate::telemetry::log_limit::LogLimit;
use crate::telemetry::metrics::process::count_overload;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    Handshakes,
    Executions,
    BodyMemory,
    MemoryLimit,
}

impl Resource {
    /// Its label in metrics, and its name in the status.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Handshakes => "handshakes",
            Self::Executions => "executions",
            Self::BodyMemory => "body_memory",
            Self::MemoryLimit => "memory_limit",
        }
    }

    /// Counts and logs a refusal.
    pub(crate) fn report(self, holder: Option<&Holder>, reason: &str) {
        static LOGGED: [LogLimit; 4] = [const { LogLimit::new() }; 4];

        let resource = self.name();
        count_overload(resource);
        if LOGGED[self as usize].allows() {
            let tenant = holder.map(|holder| &*holder.tenant);
            let operation = holder.map(|holder| &*holder.operation);
            tracing::warn!(resource, tenant, operation, reason, "refusing requests");
        }
    }

    /// Reports a refusal, and returns the client's error.
    pub(super) fn refuse(self, holder: Option<&Holder>, reason: &str) -> Problem {
        self.report(holder, reason);
        Problem::unavailable(format!("{reason}; retry later")).caused_by(match self {
            Self::Handshakes | Self::Executions => EXECUTIONS,
            Self::BodyMemory => BODY_MEMORY,
            Self::MemoryLimit => MEMORY_LIMIT,
        })
    }
}
