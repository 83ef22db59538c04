//! Delivers exactly one result to each caller waiting on a log entry.

use protocol::CommandOutput;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::SubmitResult;
use crate::codec::Enveloped;
use crate::error::SubmitError;
use crate::raft::Ticket;
use crate::transport::Reply;

/// The recipient of a command's result.
pub(crate) enum Responder {
    /// A caller on this node.
    Local(oneshot::Sender<SubmitResult>),
    /// The process that forwarded the command.
    Peer {
        reply: Reply,
        /// Set if it is a follower that can answer by itself.
        ticket: Option<Ticket>,
    },
}

impl Responder {
    /// Sends the result. If the caller has gone, the decision is still in the log.
    pub(crate) fn send(self, response: SubmitResult) {
        match self {
            Self::Local(caller) => drop(caller.send(response)),
            Self::Peer { reply, .. } => reply.send(response.encode().into()),
        }
    }

    /// Whether the caller has stopped waiting.
    pub(crate) fn is_closed(&self) -> bool {
        match self {
            Self::Local(caller) => caller.is_closed(),
            Self::Peer { reply, .. } => reply.is_closed(),
        }
    }
}

/// The callers waiting on one log entry, in command order.
///
/// Dropping it fails them with the indefinite error `Lost`, since the entry may be in the log.
#[derive(Default)]
pub(super) struct Waiters {
    owed: Vec<(Responder, OwnedSemaphorePermit)>,
    /// The number of trailing commands that have no caller.
    unowed: usize,
}

impl Waiters {
    /// For an entry of `commands` leader-generated commands, which have no callers.
    pub(super) fn unowed(commands: usize) -> Self {
        Self { owed: Vec::new(), unowed: commands }
    }

    pub(super) fn push(&mut self, respond: Responder, weight: OwnedSemaphorePermit) {
        self.owed.push((respond, weight));
    }

    /// The tickets among the commands, each with the position of its command.
    pub(super) fn tickets(&self) -> Vec<(Ticket, u32)> {
        let ticket = |((respond, _), position): (&(Responder, _), u32)| match respond {
            Responder::Peer { ticket, .. } => Some(((*ticket)?, position)),
            Responder::Local(_) => None,
        };
        self.owed.iter().zip(0..).filter_map(ticket).collect()
    }

    /// How many commands the entry has.
    pub(super) fn commands(&self) -> usize {
        self.owed.len() + self.unowed
    }

    /// Sends each waiter its result, or the error to all of them.
    pub(super) fn respond(mut self, decided: Result<Vec<CommandOutput>, SubmitError>) {
        let decided = match decided {
            Ok(decided) => decided,
            Err(error) => return self.refuse(&error),
        };
        assert_eq!(decided.len(), self.commands(), "one decision for each command of the entry");
        for ((respond, _), decided) in self.owed.drain(..).zip(decided) {
            respond.send(Ok(decided));
        }
    }

    fn refuse(&mut self, error: &SubmitError) {
        for (respond, _) in self.owed.drain(..) {
            respond.send(Err(error.clone()));
        }
    }
}

impl Drop for Waiters {
    fn drop(&mut self) {
        self.refuse(&SubmitError::Lost);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use protocol::{Outcome, ShardPosition};
    use tokio::sync::Semaphore;
    use tokio::sync::oneshot::Receiver;

    use super::*;

    fn waiting(count: usize) -> (Waiters, Vec<Receiver<SubmitResult>>, Arc<Semaphore>) {
        let admission = Arc::new(Semaphore::new(count));
        let mut waiters = Waiters::default();
        let callers = (0..count)
            .map(|_| {
                let (sender, receiver) = oneshot::channel();
                let weight = admission.clone().try_acquire_owned().unwrap();
                waiters.push(Responder::Local(sender), weight);
                receiver
            })
            .collect();
        (waiters, callers, admission)
    }

    fn decided(index: u64) -> CommandOutput {
        CommandOutput {
            outcome: Outcome::Nothing,
            basis: ShardPosition { index, ..ShardPosition::default() },
        }
    }

    #[test]
    fn each_caller_gets_the_result_of_its_own_command() {
        let (waiters, callers, admission) = waiting(3);
        waiters.respond(Ok((0..3).map(decided).collect()));
        for (index, mut caller) in callers.into_iter().enumerate() {
            assert_eq!(caller.try_recv().unwrap(), Ok(decided(index as u64)));
        }
        assert_eq!(admission.available_permits(), 3, "what was answered weighs nothing");
    }

    #[test]
    fn entry_with_an_unknown_outcome_is_lost_for_all_callers() {
        let (waiters, mut callers, _) = waiting(2);
        waiters.respond(Err(SubmitError::Lost));
        for caller in &mut callers {
            assert_eq!(caller.try_recv().unwrap(), Err(SubmitError::Lost));
        }
        let (waiters, mut callers, admission) = waiting(1);
        drop(waiters);
        assert_eq!(callers[0].try_recv().unwrap(), Err(SubmitError::Lost));
        assert_eq!(admission.available_permits(), 1);
    }

    #[test]
    fn entry_that_was_never_appended_is_a_definite_failure() {
        let (waiters, mut callers, _) = waiting(1);
        waiters.respond(Err(SubmitError::NoLeader));
        assert_eq!(callers[0].try_recv().unwrap(), Err(SubmitError::NoLeader));
    }

    #[test]
    fn results_of_commands_without_callers_are_discarded() {
        let (mut waiters, mut callers, _) = waiting(1);
        waiters.unowed = 2;
        assert_eq!((waiters.commands(), Waiters::unowed(2).commands()), (3, 2));
        waiters.respond(Ok((0..3).map(decided).collect()));
        assert_eq!(callers[0].try_recv().unwrap(), Ok(decided(0)));
    }
}
