//! Read-only requests that a group's leader answers from its applied state.

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::Bytes;
use protocol::stored::SCHEDULED;
use protocol::{RecordName, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::time::timeout_at;

use super::report::BackupStatus;
use super::scan_limiter::ScanLimiter;
use super::stored::{Regions, StoredQuery};
use crate::clock;
use crate::codec::{self, Enveloped};
use crate::error::SubmitError;
use crate::raft::recent::RecentQuery;
use crate::raft::{
    ChangeCursor, ChangePage, EntryDigest, LeaderRead, RecordPage, Replica, SearchPage,
};
use crate::router::Router;
use crate::router::timing::{deadline_after, time_left};
use crate::runtime::task;
use crate::transport::Reply;
use crate::transport::rpc::Opcode;
use crate::types::ShardId;

/// The most records in a page of a search by term.
const FOUND_MAX: usize = 100;

/// The most records in a page of stored requests.
const STORED_MAX: usize = 500;

/// The order of the variants is part of the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Query<R = RecentQuery, S = StoredQuery, T = StatusQuery, P = ProvenQuery> {
    /// Only the previous release sends this, until it learns the feature version.
    Changes(Option<ChangeCursor>),
    /// Refused by a replica that has not applied the index `applied`.
    Records {
        after: Option<Bytes>,
        applied: u64,
        bytes_max: usize,
    },
    WithTerms {
        terms: Vec<u64>,
        after: Option<RecordName>,
    },
    WithoutTerms {
        after: Option<RecordName>,
    },
    BackupStatus,
    Recent(R),
    Stored(S),
    WithStatuses(T),
    ProvenChanges(P),
}

/// Asks for the changes after a cursor, provided that the shard has applied that very entry.
///
/// Otherwise the page reports a gap, and its state is that of a leader which a quorum has confirmed
/// since the query arrived. Whatever that state lacks is therefore lost, and not merely late.
#[derive(Clone, Debug)]
pub(crate) struct ProvenQuery {
    pub(crate) after: Option<(ChangeCursor, EntryDigest)>,
}

protocol::envelope! { struct ProvenQuery { after } }

/// Asks for a step of a scan for stored statuses.
#[derive(Clone, Debug)]
pub(crate) struct StatusQuery {
    pub(crate) statuses: RangeInclusive<u16>,
    pub(crate) after: Option<RecordName>,
}

protocol::envelope! { struct StatusQuery { statuses, after } }

/// Likewise.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Changes(ChangePage),
    Records(RecordPage),
    Search(SearchPage),
    BackupStatus(Option<BackupStatus>),
    Backup(BackupAnswer),
}

/// Likewise.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum BackupAnswer {
    /// With the digest of the entry at the page's cursor, if the replica still knows it.
    ProvenChanges(ChangePage, Option<EntryDigest>),
    /// Replaces [`Answer::BackupStatus`], which cannot say that the backup has stopped.
    Stopped(BackupStatus),
}

pub(crate) type QueryResult = Result<Answer, SubmitError>;

/// Sends and serves queries.
pub(crate) struct Queries {
    router: Arc<Router>,
    /// A node runs one search of each kind at a time.
    index_searches: ScanLimiter,
    scans: ScanLimiter,
    regions: Mutex<Regions>,
    /// What this node last knew of the continuous backup.
    pub(crate) backup: Mutex<Option<BackupStatus>>,
}

impl Queries {
    pub(super) fn new(router: Arc<Router>) -> Self {
        let (index_searches, scans) = (ScanLimiter::new(), ScanLimiter::new());
        Self { router, index_searches, scans, regions: Mutex::default(), backup: Mutex::default() }
    }

    /// Queries the leader of a group, and waits for one until `until`.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub(crate) async fn ask(&self, id: ShardId, query: &Query, until: Instant) -> QueryResult {
        self.router.retry(id, until, |until| self.ask_once(id, query, until)).await
    }

    /// Like [`Self::ask`], but fails at once if the group has no leader.
    pub(crate) async fn ask_once(&self, id: ShardId, query: &Query, until: Instant) -> QueryResult {
        let Some(remote) = self.router.route(id)? else {
            return self.answer(id, query.clone(), until).await;
        };
        let timeout = time_left(until)?;
        let request = (query, timeout.as_millis() as u64);
        let reply = remote.call::<_, { codec::QUERY }>(Opcode::Query, &request, timeout).await;
        let decode = |reply: Bytes| QueryResult::decode(&reply).ok();
        let answer = reply.and_then(|reply| decode(reply).unwrap_or(Err(SubmitError::Lost)));
        self.router.note_response(&remote, answer)
    }

    /// Serves [`Opcode::Query`].
    pub(crate) fn serve(self: Arc<Self>, id: ShardId, body: &[u8], reply: Reply) {
        let Ok((query, timeout_ms)) = codec::decode::<(Query, u64)>(codec::QUERY, body) else {
            return reply.refuse();
        };
        task::spawn(async move {
            let answer = self.answer(id, query, deadline_after(timeout_ms)).await;
            reply.send(answer.encode().into());
        });
    }

    async fn answer(&self, id: ShardId, query: Query, until: Instant) -> QueryResult {
        let replica = self.router.replica(id);
        let replica = replica.filter(|it| it.takes_proposals() && !it.quorum_lost());
        let answer = self.read(replica.ok_or(SubmitError::NoLeader)?, query);
        timeout_at(until.into(), answer).await.unwrap_or(Err(SubmitError::TimedOut))
    }

    async fn read(&self, replica: Replica, query: Query) -> QueryResult {
        // A page of changes vouches for every answer before this time, so it precedes the wait.
        let asked_at = self.router.guard().cluster_time().earliest();
        let is_clock_trusted = self.router.guard().stamp().is_ok();
        let leader = replica.applies_announced().await?;

        let answer = match query {
            Query::Changes(_) | Query::ProvenChanges(_) if !is_clock_trusted => {
                return Err(SubmitError::ClockNotTrusted);
            }
            Query::Changes(cursor) => {
                return self.changes(&leader, cursor, asked_at).await.map(Answer::Changes);
            }
            Query::ProvenChanges(ProvenQuery { after }) => {
                let cursor = proven_cursor(&replica, after).await?;
                let page = self.changes(&leader, cursor, asked_at).await?;
                let digest = replica.digest_at(page.cursor.index);
                Ok(Answer::Backup(BackupAnswer::ProvenChanges(page, digest)))
            }
            Query::Records { applied, .. } if replica.shard_position().index < applied => {
                return Err(SubmitError::NoLeader);
            }
            Query::Records { after, bytes_max, .. } => {
                leader.records_after(after, bytes_max).await.map(Answer::Records)
            }
            Query::WithTerms { terms, after } => {
                let _permit = self.index_searches.acquire().await?;
                leader.with_terms(terms, after, FOUND_MAX).await.map(Answer::Search)
            }
            Query::WithoutTerms { after } => {
                self.paced(leader.without_terms(after)).await?.map(Answer::Search)
            }
            Query::WithStatuses(StatusQuery { statuses, after }) => {
                self.paced(leader.with_statuses(statuses, after)).await?.map(Answer::Search)
            }
            Query::Recent(query) => {
                let _permit = self.index_searches.acquire().await?;
                leader.recent(query).await.map(Answer::Search)
            }
            Query::Stored(StoredQuery { region, after }) => {
                let _permit = self.index_searches.acquire().await?;
                leader.with_terms(vec![SCHEDULED], after, STORED_MAX).await.map(|mut page| {
                    let mut regions = self.regions.lock().expect("no holder panics");
                    regions.select(&region, &mut page, clock::now());
                    Answer::Search(page)
                })
            }
            Query::BackupStatus => Ok(self.backup_status()),
        };
        answer.map_err(|_| SubmitError::Stopping)
    }

    fn backup_status(&self) -> Answer {
        match self.backup.lock().expect("no holder panics").clone() {
            Some(status) if status.is_stopped => Answer::Backup(BackupAnswer::Stopped(status)),
            status => Answer::BackupStatus(status),
        }
    }

    /// Runs one step of a scan, and then rests as long, so that scans take at most half of a core.
    async fn paced<T>(&self, step: impl Future<Output = T>) -> Result<T, SubmitError> {
        let _permit = self.scans.acquire().await?;
        let started = clock::now();
        let page = step.await;
        tokio::time::sleep(clock::now().duration_since(started)).await;
        Ok(page)
    }

    async fn changes(
        &self,
        leader: &LeaderRead<'_>,
        cursor: Option<ChangeCursor>,
        asked_at: Timestamp,
    ) -> Result<ChangePage, SubmitError> {
        let guard = self.router.guard();
        let mut page = leader.changes(cursor).await.map_err(|_| SubmitError::Stopping)?;
        if let Some((state, _)) = &mut page.state {
            // Writes continued while the page was read.
            *state =
                state.without_future_time(guard.cluster_time().earliest()).vouched_for(asked_at);
        }
        Ok(page)
    }
}

/// The cursor of a [`ProvenQuery`], if `replica` has applied its entry.
async fn proven_cursor(
    replica: &Replica,
    after: Option<(ChangeCursor, EntryDigest)>,
) -> Result<Option<ChangeCursor>, SubmitError> {
    match after {
        Some((cursor, digest)) if replica.digest_at(cursor.index) == Some(digest) => {
            Ok(Some(cursor))
        }
        // A deposed leader lacks the entry too.
        _ if replica.is_confirmed_again().await => Ok(None),
        _ => Err(SubmitError::NoLeader),
    }
}
