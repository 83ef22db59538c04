//! Shows who acts next on an unfinished request.

use std::time::Instant;

use protocol::internal::decide::{self, Context};
use protocol::internal::next::{Actor, Next, Reason};
use protocol::internal::stored::Obstacle;
use protocol::internal::{Command, Record};
use protocol::{Fence, ShardPosition};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::api::Api;
use crate::api::record_view::time;
use crate::problem::Problem;
use crate::service::next::advice;

/// What happens to an unfinished request unless somebody intervenes.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct NextView {
    /// `attempt`, `gateway`, `reconciler`, `client` or `operator`.
    pub(crate) actor: String,
    /// Why the request waits for that actor, such as `resend`, `blocked` or `paused`.
    pub(crate) reason: String,
    /// When the lease ends, or the next resend, lookup or retry is due.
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
            advice: advice(next.reason, generation).to_owned(),
        })
    }

    /// Who acts next once an operator's `command` has changed `record`, which was read at `read`.
    pub(super) fn after(
        api: &Api,
        command: &Command,
        record: &Record,
        read: ShardPosition,
    ) -> Option<Self> {
        let ShardPosition { epoch, index, time: now } = read;
        let next_fence = Fence::new(epoch, 1);
        let context =
            Context { now, index, epoch, next_fence, quarantine: None, claimable_from: 0 };
        let decide::Next::Put(changed) = decide::decide(&context, Some(record), command).next
        else {
            return None;
        };
        let mut next = api.forecast.next(command.name(), &changed, now)?;

        // Resuming makes a gateway check these obstacles again, but does not remove them.
        let noted = record.generation().and_then(|before| before.stored.as_ref()?.obstacle);
        if let Some(
            obstacle @ (Obstacle::CredentialRejected | Obstacle::Rerouted | Obstacle::Unreadable),
        ) = noted
            && next.actor() == Actor::Gateway
        {
            next.reason = Reason::NotResent(obstacle);
            next.at = None;
        }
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
