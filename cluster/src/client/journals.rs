//! Shares between processes whether the handler of an operation keeps a journal.

use std::time::Instant;

use super::RecordClient;
use crate::error::SubmitError;
use crate::meta::{MetaCommand, Refusal};

impl RecordClient<'_> {
    /// The local copy of the latest [note](Self::note_journal) about `operation`.
    pub fn has_journal(self, operation: &str) -> Option<bool> {
        self.0.inner.router.meta_state().summary.journals.get(operation).copied()
    }

    /// Stores what a response has shown, and returns once the local copy has it.
    ///
    /// # Errors
    /// See [`SubmitError`]; the call is safe to repeat.
    pub async fn note_journal(
        self,
        operation: &str,
        has_journal: bool,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, SubmitError> {
        let command = MetaCommand::Journal(operation.to_owned(), has_journal);
        let outcome = self.0.extend(0, command, deadline).await?;
        if let Ok(version) = outcome {
            self.0.await_version(version, deadline).await?;
        }
        Ok(outcome)
    }
}
