//! Makes metadata changes whose policy or previous key schemes may not fit in one log entry.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt, stream};

use super::metadata::{ChangeResult, MetadataService};
use crate::clock;
use crate::error::SubmitError;
use crate::meta::chunks::{CHUNKS_IN_FLIGHT, ChunkId, split, split_bytes};
use crate::meta::{
    Change, INLINE_POLICY_BYTES_MAX, LayoutChange, LayoutProposal, MetaCommand, NamingsChange,
    POLICY_BYTES_MAX, PREVIOUS_SCHEMES_BYTES_MAX, PreviousSchemes, Refusal,
};
use crate::runtime::task;

/// How long a new cluster may take to activate its feature version, and a new process to learn it.
const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(3);

/// The chunks that travel with a change of the previous key schemes. Appending one alters at most
/// two.
const INLINE_CHUNKS_MAX: usize = 2;

const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

impl MetadataService {
    /// Stages the chunks that the cluster lacks, then commits the change in one entry.
    pub(super) async fn upload(&self, base: u64, change: Change, until: Instant) -> ChangeResult {
        let (change, ids) = match self.stage_policy(base, change, until).await? {
            Ok(staged) => staged,
            Err(refusal) => return Ok(Err(refusal)),
        };
        self.propose(base, MetaCommand::ChunkedChange(change, ids), until).await
    }

    /// Replaces the previous key schemes, and makes `change` and `layout` in the same entry.
    pub(crate) async fn change_namings(
        &self,
        base: u64,
        change: Option<Change>,
        layout: Option<LayoutChange>,
        PreviousSchemes { document, progress }: PreviousSchemes,
        until: Instant,
    ) -> ChangeResult {
        if document.len() > PREVIOUS_SCHEMES_BYTES_MAX {
            return Ok(Err(Refusal::TooLong));
        }
        let change = match change {
            Some(change) if change.policy_bytes() > INLINE_POLICY_BYTES_MAX => {
                match self.stage_policy(base, change, until).await? {
                    Ok(staged) => Some(staged),
                    Err(refusal) => return Ok(Err(refusal)),
                }
            }
            change => change.map(|change| (change, Vec::new())),
        };
        let split = task::blocking(move || split_bytes(document)).await;
        let (namings, mut missing) = self.missing(base, split.map_err(|_| SubmitError::Stopping)?);
        let chunks = missing.split_off(missing.len().saturating_sub(INLINE_CHUNKS_MAX));
        if let Err(refusal) = self.stage_all(base, missing, until).await? {
            return Ok(Err(refusal));
        }
        let namings = NamingsChange { change, namings, progress, chunks };
        let command = match layout {
            Some(change) => MetaCommand::Layout(LayoutProposal { change, namings: Some(namings) }),
            None => MetaCommand::Namings(namings),
        };
        self.propose(base, command, until).await
    }

    /// Moves the policy of `change` into staged chunks, and returns their IDs.
    async fn stage_policy(
        &self,
        base: u64,
        mut change: Change,
        until: Instant,
    ) -> Result<Result<(Change, Vec<ChunkId>), Refusal>, SubmitError> {
        if change.policy_bytes() > POLICY_BYTES_MAX {
            return Ok(Err(Refusal::TooLong));
        }
        let work = move || (change.policy_mut().map(split).unwrap_or_default(), change);
        let (chunks, change) = task::blocking(work).await.map_err(|_| SubmitError::Stopping)?;
        let (ids, missing) = self.missing(base, chunks);
        Ok(self.stage_all(base, missing, until).await?.map(|()| (change, ids)))
    }

    /// The IDs of all `chunks`, and the chunks that the cluster may lack.
    fn missing(&self, base: u64, chunks: Vec<(ChunkId, Bytes)>) -> (Vec<ChunkId>, Vec<Bytes>) {
        let ids = chunks.iter().map(|(id, _)| *id).collect();
        // If a stored chunk is dropped meanwhile, the change is refused as stale.
        let known = self.router.meta_state();
        let stored = if known.version >= base { known.summary.chunk_ids() } else { [].into() };
        let missing = chunks.into_iter().filter(|(id, _)| !stored.contains(id));
        (ids, missing.map(|(_, chunk)| chunk).collect())
    }

    async fn stage_all(
        &self,
        base: u64,
        chunks: Vec<Bytes>,
        until: Instant,
    ) -> Result<Result<(), Refusal>, SubmitError> {
        let uploads = stream::iter(chunks).map(|chunk| self.stage(base, chunk, until));
        let mut uploads = uploads.buffer_unordered(CHUNKS_IN_FLIGHT);
        while let Some(staged) = uploads.next().await {
            if let Err(refusal) = staged? {
                return Ok(Err(refusal));
            }
        }
        Ok(Ok(()))
    }

    /// Whether feature `version` is active, or becomes so shortly.
    pub(crate) async fn await_feature(&self, version: u16, until: Instant) -> bool {
        let until = until.min(clock::now() + ACTIVATION_TIMEOUT);
        while self.router.features.active() < version {
            if clock::now() >= until {
                return false;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        true
    }

    /// Staging is idempotent, so indefinite errors are retried too.
    async fn stage(&self, base: u64, chunk: Bytes, until: Instant) -> ChangeResult {
        loop {
            let deadline = until.min(clock::now() + CHUNK_TIMEOUT);
            match self.propose(base, MetaCommand::Stage(chunk.clone()), deadline).await {
                Err(SubmitError::Lost | SubmitError::TimedOut | SubmitError::NoLeader)
                    if clock::now() < until =>
                {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
    }
}
