//! Shares between processes whether the handler of an operation keeps a journal, and where.

use std::time::Instant;

use protocol::journal::Database;

use super::Client;
use crate::error::SubmitError;
use crate::meta::databases::{Acceptance, DatabaseChange};
use crate::meta::{MetaCommand, Refusal};

impl Client {
    /// The local copy of the latest [note](Self::note_journal) about `operation`.
    pub fn has_journal(&self, operation: &str) -> Option<bool> {
        self.inner.router.meta_state().summary.journals.get(operation).copied()
    }

    /// Stores what a response has shown, and returns once the local copy has it.
    ///
    /// # Errors
    /// See [`SubmitError`]; the call is safe to repeat.
    pub async fn note_journal(
        &self,
        operation: &str,
        has_journal: bool,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, SubmitError> {
        self.note(MetaCommand::Journal(operation.to_owned(), has_journal), deadline).await
    }

    /// What the local copy of the metadata says about a database, for one tenant's operation.
    pub fn database(&self, id: &str, operation: &str, tenant: &str) -> Database {
        self.inner.router.meta_state().summary.databases.describe(id, operation, tenant)
    }

    /// Whether the local copy has a [note](Self::note_database) about this database.
    pub fn has_seen_database(&self, id: &str) -> bool {
        self.inner.router.meta_state().summary.databases.seen.contains_key(id)
    }

    /// Notes for backups that a request has run in this database.
    ///
    /// # Errors
    /// As [`Self::note_journal`].
    pub async fn note_database(
        &self,
        id: String,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, SubmitError> {
        self.note(MetaCommand::Databases(DatabaseChange::Seen(id)), deadline).await
    }

    /// Stores an operator's acceptance of a database.
    ///
    /// # Errors
    /// As [`Self::note_journal`].
    pub async fn accept_database(
        &self,
        acceptance: Acceptance,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, SubmitError> {
        self.note(MetaCommand::Databases(DatabaseChange::Accepted(acceptance)), deadline).await
    }

    async fn note(
        &self,
        command: MetaCommand,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, SubmitError> {
        let outcome = self.extend(0, command, deadline).await?;
        if let Ok(version) = outcome {
            self.await_version(version, deadline).await?;
        }
        Ok(outcome)
    }
}
