//! Shows who acts next on an unfinished request.

use std::time::Instant;

use protocol::next::{Actor, Next, after_command};
use protocol::{Command, Record, ShardPosition};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::api::Api;
use crate::api::record_view::time;
use crate::problem::Problem;
use crate::recovery::next::advice;

/// What happens to an unfinished request unless somebody intervenes.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct NextView {
    /// `attempt`, `gateway`, `reconciler`, `client`, `operator` or `nobody`.
    pub(crate) actor: String,
    /// Why the request waits for that actor, such as `resend`, `blocked` or `paused`.
    pub(crate) reason: String,
    /// When the lease ends, or the next resend, lookup, retry or expiry is due.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) at: Option<String>,
    /// What happens, or the remedy if nothing does.
    pub(crate) advice: String,
}

impl NextView {
    pub(super) fn of(next: Next, record: &Record) -> Option<Self> {
        let Record::Live(generation) = record else { return None };
        Some(Self {
            actor: next.actor().name().to_owned(),
            reason: next.reason.name().to_owned(),
            at: next.at.map(time),
            advice: advice(next.reason, generation),
        })
    }

    /// Who acts next once an operator's `command` has changed `record`, which was read at `read`.
    pub(super) fn after(
        api: &Api,
        command: &Command,
        record: &Record,
        read: ShardPosition,
    ) -> Option<Self> {
        let operation_of =
            |changed: &Record| Some(api.forecast.operation(command.name(), changed)?.1);
        let (changed, next) = after_command(command, record, read, operation_of)?;
        Self::of(next, &changed)
    }

    /// Like [`Self::after`], for a record that has not been read yet.
    pub(super) async fn predict(
        api: &Api,
        command: &Command,
        deadline: Instant,
    ) -> Result<Option<Self>, Problem> {
        let found = api.backend.read(command.name(), deadline).await?;
        Ok(found.record.and_then(|record| Self::after(api, command, &record, found.basis)))
    }

    pub(crate) fn needs_operator(&self) -> bool {
        self.actor == Actor::Operator.name()
    }
}
