//! The driver's part in resending: it reads markers and `Retry-After`, and names each attempt.

use std::time::Duration;

use chrono::DateTime;
use http::HeaderMap;
use http::header::{DATE, RETRY_AFTER};
use protocol::execution::resend::{Input, Output, Resender, Schedule};
use protocol::execution::{ClientResponse, Disposition, Event, Upstream};
use protocol::journal::{Database, Journal, Miss, Progress, origin_of};
use protocol::next::is_left_to_cluster;
use protocol::{Command, HolderId, Millis, Timestamp, Token};
use tokio::time::{Instant, sleep};

use super::submission::SUBMIT_WAIT;
use super::{Driver, Job, now};
use crate::gateway::exchange::{self, ExchangeEvent, UpstreamResponse};
use crate::gateway::{error_pages, upstream};
use crate::problem::Problem;
use crate::recovery::journal;

/// How long a new request waits for a replica, and how often it tries to connect meanwhile.
const RESTART_WAIT: Duration = Duration::from_secs(5);
const RESTART_POLL: Duration = Duration::from_millis(500);

/// How long a TCP proxy may take to close a connection that its server has refused.
const PROXY_CLOSE_WAIT: Duration = Duration::from_millis(250);

/// Connects a first attempt. The resends of another request may just have crashed every replica,
/// which must not fail this one.
pub(super) async fn connect_across_restart(api: upstream::Upstream, fresh: bool) -> ExchangeEvent {
    let until = Instant::now() + RESTART_WAIT;
    loop {
        match exchange::connect(api.clone(), fresh).await {
            ExchangeEvent::Unsent { .. } if Instant::now() < until => {}
            event => return event,
        }
        sleep(RESTART_POLL).await;
    }
}

/// Connects a request that has failed repeatedly. While the API is down, a TCP proxy such as a
/// container's published port accepts connections and then closes them. If the request had been
/// sent by then, it would seem to crash its handler, and would soon be left for an operator.
pub(super) async fn connect_across_outage(api: upstream::Upstream, fresh: bool) -> ExchangeEvent {
    let event = exchange::connect(api, fresh).await;
    if matches!(&event, ExchangeEvent::Ready(it) if !it.is_known_up()) {
        sleep(PROXY_CLOSE_WAIT).await;
    }
    event
}

/// Whether the response is this attempt's own outcome.
pub(super) fn is_finished(response: &ClientResponse) -> bool {
    matches!(response, ClientResponse::Own | ClientResponse::PassThrough)
}

impl Job {
    /// Begins the first attempt. In the background, the scheduler times any further one.
    pub(super) fn resender(&mut self) -> (Resender, Vec<Output>) {
        if let Some(journal) = &mut self.claim.journal {
            journal.limits_crashes = true;
        }
        let resend_for = match self.claim.stored_request() {
            Some(_) => self.answer_within,
            None if self.claim.is_background() => Millis::ZERO,
            None => self.claim.terms.max_execution,
        };
        let (answer_within, responds_early) = (self.answer_within, self.timing.early);
        let schedule = Schedule { answer_within, resend_for, responds_early, seed: rand::random() };
        let (mut resender, outputs) =
            Resender::begin(self.claim.clone(), schedule, now(&self.backend));
        self.allow_late_response(&mut resender);
        (resender, outputs)
    }
}

impl Driver {
    /// The error that replaces `response` if the attempts leave the request to the cluster. Its
    /// record may not show their end yet, so this tests what only they know.
    pub(super) fn promise(&self, response: &ClientResponse) -> Option<Problem> {
        let span = self.job.claim.stored_request()?.resume_for;
        let has_sent = self.job.store_policy.journal.is_some();
        let has_journal =
            self.operation.as_ref()?.with_state(&self.job.backend, |state| state.has_journal);
        is_left_to_cluster(&self.resender, response, has_sent, has_journal)
            .then(|| journal::will_finish(span))
    }

    /// Makes background attempts respect the API's `Retry-After`. Losing this costs one attempt.
    pub(super) fn keep_retry_after(&self) {
        let Job { claim, backend, .. } = &*self.job;
        if (claim.is_background() || claim.stored_request().is_some())
            && let pause = self.resender.retry_after(now(backend))
            && let Some(attempt) = self.attempt.filter(|_| pause > Millis::ZERO)
            && let Ok(name) = backend.stored_name(&claim.name)
        {
            let (store, retry_at) = (backend.clone(), Some(backend.time().plus(pause)));
            let command =
                Command::Postpone { name, fence: attempt.fence, obstacle: None, retry_at };
            let deadline = (Instant::now() + SUBMIT_WAIT).into_std();
            tokio::spawn(async move { store.submit(command, deadline).await });
        }
    }

    /// Gives the next attempt its own holder and token.
    pub(super) fn prepare_resend(&mut self) -> Input {
        let job = &mut self.job;
        let (Ok(seen), Some(operation)) = (job.backend.seen(&job.claim.name), &job.resumes) else {
            return Input::Prepared(None);
        };
        job.claim.holder = HolderId::of(b"resend", &rand::random::<[u8; 16]>());
        job.claim.token = Token::new(rand::random());
        job.outgoing.token = job.claim.token;
        if !self.resender.progress().is_some_and(Progress::corrects_attempt) {
            journal::resends(operation).increment(1);
        }
        if self.resender.has_backup_failed() {
            job.upstream.note_declined();
        }
        self.is_retry = true;
        Input::Prepared(Some((seen, job.claim.holder, job.claim.token)))
    }

    /// Adds the grant's journal, if it has one, to the request.
    pub(super) fn attach_journal(&mut self) {
        let Some(journal) = self.resender.journal() else { return };
        let job = &mut self.job;
        if let Some(operation) = &job.resumes {
            journal::note_grant(&job.backend, operation, &job.claim.name, journal);
        }
        job.store_policy.journal = Some(journal.expectation());
        let mut header = journal::wire::header(journal, job.store_policy.stores_rejections());
        // An operator has ended the key's first journal, and middleware may have one of its own.
        if job.claim.journal.as_ref().is_some_and(|claimed| claimed.key != journal.key) {
            header += "; anew";
        }
        job.outgoing.journal = Some(header.try_into().expect("the value is ASCII"));
    }

    /// The error for a request that has found no replica with its required journal.
    pub(super) fn missing_journal(&self) -> Option<Problem> {
        let why = match self.resender.progress()? {
            Progress::Missed(Miss::Refused) => "the API's journal library refused it".to_owned(),
            Progress::Missed(Miss::UnmarkedRejection(status)) => {
                format!("the API responded with {status} and no sign of one")
            }
            _ => return None,
        };
        Some(Problem::journal_required(&format!("{why}; retry later with the same key")))
    }

    /// Converts a response to an event, with what it shows about the journal.
    pub(super) fn read_response(&mut self, reply: &UpstreamResponse) -> Input {
        let Job { store_policy: policy, backend: store, claim, .. } = &*self.job;
        let status = policy.status(reply);
        let mut disposition = policy.disposition(reply);
        if let Disposition::Store(stored) = &mut disposition {
            self.job.terms.traffic.count_stored(stored.status, status, self.job.terms.caller);
            // The response to a background attempt reaches its caller only as a replay.
            if policy.is_unverified && !claim.is_background() {
                error_pages::fit(stored, store, &claim.name);
            }
        }
        let progress = policy.progress(&reply.head, reply.body.whole());
        let (Some(operation), Some(expected), Some(mut progress)) =
            (&self.operation, &policy.journal, progress)
        else {
            return Input::Attempt(Event::Upstream(Upstream::Answered { status, disposition }));
        };

        // A release would drop a request that the cluster has promised to finish, and tell nobody.
        if let Progress::Missed(miss) = &mut progress
            && miss.is_outcome()
            && disposition == Disposition::Retryable
            && claim.is_background()
        {
            *miss = match miss {
                Miss::Denied => Miss::Rejection { status, is_retryable: true },
                _ => Miss::NotBegun(status),
            };
            disposition = Disposition::Unknown;
        }
        if self.job.upstream.has_searched_backup() {
            operation.observe_search(store, &claim.name, expected, &mut progress);
        } else {
            operation.observe(store, &claim.name, expected, &mut progress);
        }
        self.steps = match disposition {
            Disposition::Store(_) => None,
            _ => policy.steps(&reply.head, reply.body.whole()),
        };
        let asked =
            progress.invites_resend().then(|| retry_after(&reply.head.headers, store.wall()));
        let retry_after =
            asked.flatten().filter(|_| !progress.corrects_attempt()).unwrap_or_default();
        self.choose_replica(&mut progress);
        Input::Response {
            response: Upstream::Answered { status, disposition },
            progress,
            retry_after,
        }
    }

    /// Directs the next attempt to a replica that may have the request's journal and database.
    fn choose_replica(&mut self, progress: &mut Progress) {
        let upstream = &mut self.job.upstream;
        let Progress::Missed(Miss::WrongDatabase { database, is_conclusive }) = progress else {
            self.is_declined = progress.lacks_required_journal();
            if self.is_declined {
                upstream.note_declined();
            } else if progress.corrects_attempt() {
                upstream.stay();
            }
            self.successor.take_if(|_| progress.marker().is_some());
            return;
        };

        let journal = self.resender.journal();
        self.is_declined = !journal.is_some_and(|journal| journal.may_move_to(database));
        if !self.is_declined {
            self.successor = None;
            return upstream.stay();
        }
        // A replica that is down may have the pinned database, unless a copy has replaced that.
        let pin = journal.and_then(|journal| journal.pin.as_ref());
        let mut met = Box::new(Successor {
            is_copy: pin.is_some_and(|pin| origin_of(&pin.database) == origin_of(&database.id)),
            serves_new_requests: !upstream.has_searched_backup(),
            database: database.clone(),
        });
        // A key that a restore has lost is not bound yet, and could begin anew in a backup.
        if journal.is_some_and(Journal::is_bound) {
            upstream.seek_database();
            met = self.successor.take().filter(|it| it.rank() > met.rank()).unwrap_or(met);
        }
        *is_conclusive = upstream.note_declined() || met.is_copy;
        database.clone_from(&met.database);
        self.successor = Some(met);
    }
}

/// Of the databases that have declined a request, the one that an operator may accept for it. The
/// record keeps only the latest, which could be any that the search has passed.
pub(super) struct Successor {
    database: Database,
    /// Whether it has the origin of the pinned database, as after a failover.
    is_copy: bool,
    serves_new_requests: bool,
}

impl Successor {
    const fn rank(&self) -> (bool, bool) {
        (self.is_copy, self.serves_new_requests)
    }
}

/// The pause that a response asks for. A date counts from the response's own, if it has one.
fn retry_after(headers: &HeaderMap, now: Timestamp) -> Option<Millis> {
    let text = |name| headers.get(name)?.to_str().ok();
    let date = |name| {
        let millis = DateTime::parse_from_rfc2822(text(name)?).ok()?.timestamp_millis();
        millis.try_into().ok().map(Timestamp::from_millis)
    };
    // Connect sends trailers as headers, with a prefix.
    let pushback = headers.iter().find(|it| it.0.as_str().ends_with("grpc-retry-pushback-ms"));
    let pushback = pushback.and_then(|it| it.1.to_str().ok()?.parse().ok()).map(Millis::new);
    let seconds = text(RETRY_AFTER).and_then(|it| it.parse().ok()).map(Millis::from_secs);
    pushback.or(seconds).or_else(|| Some(date(RETRY_AFTER)?.since(date(DATE).unwrap_or(now))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_read_in_each_form() {
        for (lines, expected) in [
            ("retry-after=120", Some(120_000)),
            ("retry-after=Thu, 01 Jan 1970 00:01:00 GMT", Some(59_000)),
            ("retry-after=Thu, 01 Jan 1970 00:00:00 GMT", Some(0)),
            ("retry-after=1 Jan 2030 00:01 GMT;date=1 Jan 2030 00:00 GMT", Some(60_000)),
            ("grpc-retry-pushback-ms=250", Some(250)),
            ("retry-after=18446744073709551615", Some(u64::MAX)),
            ("retry-after=-1", None),
            ("retry-after=soon", None),
        ] {
            let pairs = lines.split(';').filter_map(|it| it.split_once('='));
            let headers = pairs.map(|it| (it.0.parse().unwrap(), it.1.parse().unwrap())).collect();
            let found = retry_after(&headers, Timestamp::from_millis(1000));
            assert_eq!(found.map(Millis::get), expected, "{lines}");
        }
    }
}
