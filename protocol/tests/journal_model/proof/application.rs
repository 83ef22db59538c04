//! A handler that saves an order, charges under a provider key, and ships without one.

use std::collections::{BTreeMap, BTreeSet};

use protocol::Timestamp;
use protocol::journal::{Access, Journal, StandIn};
use protocol::steps::{Report, Step};

use super::{Rule, Run};

/// The commits of a journal, in order. Each call has its effect after the commit that opens it.
const SAVED: u8 = 1;
const CHARGING: u8 = 2;
const CHARGED: u8 = 3;
const SHIPPING: u8 = 4;
pub(super) const SHIPPED: u8 = 5;

/// What serves an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Code {
    Journaled,
    /// The same, with the library of release 0.6.0.
    OldLibrary,
    /// The same as the first, behind a proxy that removes the marker.
    MarkerDropped,
    /// Answers before `begin` if the order exists.
    EarlyReturn,
    DatabaseDown,
    /// A proxy fails before it has checked or forwarded the request.
    ProxyError,
    /// Has no library.
    Old,
    /// The same, but serves every path and never crashes.
    CatchAll,
}

/// How a journaled attempt ends. A number is its last commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Success,
    Crash(u8),
    Error(u8),
    /// Rejects the request after the charge.
    Rejection,
    /// The same, after a refund and `start_over()`.
    Refund,
    /// Rejects the request before its first step.
    SoldOut,
    /// The same, with a page whose status is 200.
    SoldOutPage,
    /// Redirects after the charge, to a page which says that nothing was shipped.
    Unshipped,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Row {
    began: Timestamp,
    since: Timestamp,
    pub(super) is_finished: bool,
    pub(super) commits: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Application {
    /// The journals of the databases that accept writes, by identity and journal key.
    pub(super) journals: BTreeMap<(&'static str, [u8; 16]), Row>,
    provider_keys: BTreeSet<([u8; 16], Timestamp)>,
    /// The charges and shipments of the current request.
    pub(super) effects: [u8; 2],
    /// Whether code without the journal has run the request.
    pub(super) has_run_plainly: bool,
}

pub(super) struct Response {
    pub(super) status: u16,
    pub(super) marker: Option<String>,
    pub(super) report: Option<Report>,
}

impl Response {
    fn plain(status: u16, marker: Option<&str>) -> Self {
        Self { status, marker: marker.map(str::to_owned), report: None }
    }
}

impl Application {
    pub(super) fn has_repeated(&self) -> bool {
        let saved = self.journals.iter().filter(|(_, row)| row.commits >= SAVED);
        let databases = BTreeSet::from_iter(saved.map(|((database, _), _)| database));
        databases.len() > 1 || self.effects.iter().any(|count| *count > 1)
    }

    /// Serves an attempt with this header; `None` after a crash.
    pub(super) fn serve(
        &mut self,
        run: &Run,
        header: &Journal,
        code: Code,
        database: &'static str,
        ending: Ending,
    ) -> Option<Response> {
        let is_prefixed = match header.access() {
            _ if !header.is_required() || run.has_workers || !run.has(Rule::Prefix) => false,
            Access::Lookup => run.has(Rule::RestoredKeyLooksFirst),
            access => !access.is_ordinary(),
        };
        match code {
            Code::ProxyError => Some(Response::plain(502, None)),
            _ if run.is_refused && !is_prefixed => Some(Response::plain(403, None)),
            Code::Old if is_prefixed => Some(Response::plain(404, None)),
            Code::Old | Code::CatchAll => {
                self.effects = self.effects.map(|count| count + 1);
                self.has_run_plainly = true;
                let crashes = code == Code::Old && matches!(ending, Ending::Crash(_));
                Some(Response::plain(201, None)).filter(|_| !crashes)
            }
            Code::OldLibrary if !is_prefixed => {
                Some(Response::plain(404, Some("refused; reason=\"prefix\"")))
            }
            Code::DatabaseDown => Some(Response::plain(500, Some("incomplete; unstarted"))),
            Code::EarlyReturn if !self.journals.is_empty() => {
                Some(Response::plain(201, Some("not-begun")))
            }
            Code::MarkerDropped => {
                let response = self.attempt(run, header, code, database, ending)?;
                Some(Response::plain(response.status, None))
            }
            Code::Journaled | Code::OldLibrary | Code::EarlyReturn => {
                self.attempt(run, header, code, database, ending)
            }
        }
    }

    fn attempt(
        &mut self,
        run: &Run,
        header: &Journal,
        code: Code,
        database: &'static str,
        ending: Ending,
    ) -> Option<Response> {
        let found = self.journals.get(&(database, header.key)).copied();
        let has_journal = found.is_some_and(|row| row.since == header.since || header.is_restored);
        let pin = header.pin.as_ref().map_or(database, |pin| &pin.database);
        if pin != database && run.has(Rule::LibraryChecksPin) {
            let claims_journal = has_journal || !run.has(Rule::TimelineHoldsJournal);
            let flag =
                if claims_journal && code != Code::OldLibrary { "; has-journal" } else { "" };
            let marker = format!("wrong-database; database=\"{database}\"{flag}");
            return Some(Response::plain(503, Some(&marker)));
        }

        let only_continues = header.access().needs_journal() && run.has(Rule::PrefixOnlyContinues);
        if only_continues && !has_journal && code != Code::OldLibrary {
            return Some(Response::plain(503, Some(&format!("missing; database=\"{pin}\""))));
        }
        let stand_in =
            header.stand_in().filter(|_| code == Code::OldLibrary && run.has(Rule::StandIn));
        let meets_stand_in = stand_in.is_none_or(|stand_in| match stand_in {
            StandIn::Began => found.is_some_and(|row| row.began == header.since),
            StandIn::Released => found.is_some(),
            StandIn::Finished => found.is_some_and(|row| row.commits >= SAVED),
        });

        let respond = |status, word: &str, report| {
            Some(Response {
                status,
                marker: Some(format!("{word}; database=\"{pin}\"")),
                report: Some(report),
            })
        };
        let Some(mut row) = begin(run, header, found).filter(|_| meets_stand_in) else {
            return respond(
                500,
                "blocked",
                Report { reason: Some("behind".into()), ..Report::default() },
            );
        };

        let last = match ending {
            Ending::Success => SHIPPED,
            Ending::SoldOut | Ending::SoldOutPage => 0,
            Ending::Crash(last) | Ending::Error(last) => last,
            Ending::Rejection | Ending::Refund | Ending::Unshipped => CHARGED,
        };
        let is_blocked = !self.run_steps(run, header, &mut row, last);
        let (status, word) = match ending {
            _ if is_blocked => (500, "blocked; step=\"ship\""),
            Ending::Crash(_) | Ending::Error(_) => (500, "incomplete"),
            Ending::Success => (201, "complete"),
            Ending::SoldOut => (404, "complete"),
            Ending::SoldOutPage => (200, "complete"),
            Ending::Unshipped => (303, "complete; effects"),
            Ending::Refund if run.has(Rule::StartsOver) => (409, "complete; start-over"),
            Ending::Rejection | Ending::Refund => (409, "complete; effects"),
        };
        if ending == Ending::Refund && !is_blocked {
            self.effects = [0, 0];
        }
        row.is_finished |= status < 500;
        self.journals.insert((database, header.key), row);
        respond(status, word, row.report()).filter(|_| !matches!(ending, Ending::Crash(_)))
    }

    /// Runs the handler up to the commit `last`. Returns `false` if it is blocked.
    fn run_steps(&mut self, run: &Run, header: &Journal, row: &mut Row, last: u8) -> bool {
        if row.commits == SHIPPING || row.commits > last || (row.is_finished && row.commits < last)
        {
            return false;
        }
        for commit in row.commits + 1..=last {
            row.commits = commit;
            match commit {
                CHARGING | CHARGED => {
                    self.effects[0] += u8::from(self.provider_keys.insert((header.key, row.began)))
                }
                SHIPPING if may_have_shipped(run, header) && run.has(Rule::LostAdoptsCalls) => {
                    return false;
                }
                SHIPPING => self.effects[1] += 1,
                _ => {}
            }
        }
        true
    }
}

/// Whether a database that the request has left may have had the row of the shipment.
fn may_have_shipped(run: &Run, header: &Journal) -> bool {
    let mut steps = header.steps.clone();
    steps.lists_all_lost |= !run.has(Rule::ReportsCoverAttempts);
    let started = steps.started_before_loss();
    header.is_lost && started.is_none_or(|mut started| started.any(|name| name == "ship"))
}

/// The journal that an attempt holds; `None` if it is behind.
fn begin(run: &Run, header: &Journal, found: Option<Row>) -> Option<Row> {
    let kept_began = header.began.filter(|_| header.is_lost && run.has(Rule::LostKeepsBegan));
    let since = header.since;
    let row = match found {
        Some(row) if header.is_revived && row.since < since => {
            Row { since, is_finished: false, ..row }
        }
        Some(row) if !row.is_finished || row.since == since || header.is_restored => {
            Row { since, ..row }
        }
        _ => Row { began: kept_began.unwrap_or(since), since, ..Row::default() },
    };
    let report = row.report();
    let lacks = |name| report.steps.iter().flatten().all(|step| step.name != name);
    let is_behind = report.finished < header.steps.finished()
        || (run.has(Rule::OpenStepsAreSent) && header.steps.open().any(lacks))
        || (!header.is_lost && header.began.is_some_and(|began| began != row.began));
    (!is_behind || (header.is_revived && !run.has(Rule::RevivalNeedsJournal))).then_some(row)
}

impl Row {
    fn report(self) -> Report {
        let mut report = Report { began: Some(self.began), ..Report::default() };
        for (name, start, end) in
            [("save", SAVED, SAVED), ("charge", CHARGING, CHARGED), ("ship", SHIPPING, SHIPPED)]
        {
            let state = if self.commits >= end { "finished" } else { "open" };
            let kind = Some(if start == end { "transaction" } else { "call" }.into());
            let step = Step { name: name.into(), state: state.into(), kind, ..Step::default() };
            report.steps.get_or_insert_default().extend((self.commits >= start).then_some(step));
            report.finished += u32::from(self.commits >= end);
        }
        report
    }
}
