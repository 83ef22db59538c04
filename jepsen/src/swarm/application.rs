//! The handlers of the API under protection, its database and its payment provider.
//!
//! A handler deduplicates only by the key or the journal that oncegate gives it, never by intent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::databases::Databases;
use super::feature::{Caller, Mishap, Route};
use super::intent::Intent;
use super::journal::{Halt, pin};
use super::ledger::Ledger;
use super::responses;
use super::wire::Response;
use crate::history::{EventKind, Recorder};

/// Longer than the policy's `max_execution`.
const FREEZE: Duration = Duration::from_millis(2500);

pub(super) const JOURNAL_HEADER: &str = "idempotency-journal";

/// What a handler receives.
#[derive(Debug, Default)]
pub(super) struct Delivery {
    /// The index of the replica that runs the handler.
    pub(super) replica: usize,
    /// Whether that replica's code lacks the journal.
    pub(super) is_old: bool,
    pub(super) attempt: usize,
    pub(super) key: Option<String>,
    pub(super) journal: Option<String>,
}

/// The code that the API's replicas run on the journal's route.
#[derive(Clone, Copy, Default)]
pub(super) struct Deployment {
    /// For each replica, whether its code lacks the journal.
    pub(super) is_old: [bool; 2],
    pub(super) has_shortcut: bool,
}

/// Why a handler did not succeed.
enum Stop {
    Crashed,
    Failed,
    Journal(Halt),
}

impl From<Halt> for Stop {
    fn from(halt: Halt) -> Self {
        Self::Journal(halt)
    }
}

#[derive(Default)]
struct Database {
    /// The provider's charges: the intent, by account and key.
    charges: BTreeMap<String, usize>,
    /// The rows that a lookup sees: the intent, by tenant and key.
    payments: BTreeMap<(String, String), usize>,
    /// The tenants and keys that a lookup has missed.
    missed: BTreeSet<(String, String)>,
    journals: Databases,
}

pub(super) struct Application {
    ledger: Mutex<Ledger>,
    database: Mutex<Database>,
    deployment: Mutex<Deployment>,
    recorder: Arc<Recorder>,
}

impl Application {
    pub(super) fn new(recorder: Arc<Recorder>) -> Self {
        Self {
            ledger: Mutex::default(),
            database: Mutex::default(),
            deployment: Mutex::default(),
            recorder,
        }
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().expect("mutex poisoned")
    }

    fn database(&self) -> MutexGuard<'_, Database> {
        self.database.lock().expect("mutex poisoned")
    }

    pub(super) fn deployment(&self) -> MutexGuard<'_, Deployment> {
        self.deployment.lock().expect("mutex poisoned")
    }

    pub(super) fn with_databases<T>(&self, action: impl FnOnce(&mut Databases) -> T) -> T {
        action(&mut self.database().journals)
    }

    /// Adds a line to the run's history.
    pub(super) fn note(&self, text: String) {
        self.recorder.record(0, 0, EventKind::Note(text));
    }

    /// The intent whose payment has this key.
    pub(super) fn look_up(&self, tenant: &str, key: &str) -> Option<usize> {
        let (mut database, row) = (self.database(), (tenant.to_owned(), key.to_owned()));
        let found = database.payments.get(&row).copied();
        self.note(format!("lookup of {key} for {tenant}: {found:?}"));
        if found.is_none() {
            database.missed.insert(row);
        }
        found
    }

    /// The response of a proxy that authorizes by path, unless it admits the attempt. For some
    /// intents its check first fails, which says nothing about whether the request ran.
    pub(super) fn check_path(&self, attempt: usize) -> Option<Response> {
        let mut ledger = self.ledger();
        let entry = Some(ledger.entry_of(attempt)).filter(|entry| entry.intent.is_refused)?;
        let is_first = !std::mem::replace(&mut entry.handled, true);
        let status = if is_first && entry.intent.mishap.is_some() { 502 } else { 403 };
        Some(Response::new(status, "text/plain", "the proxy has not admitted the request"))
    }

    /// Runs the handler. Returns `None` if it crashes.
    pub(super) async fn handle(&self, delivery: Delivery) -> Option<Response> {
        // An attempt that only learns the database's identity must not use up the mishap.
        let pin = delivery.journal.as_deref().and_then(pin);
        let can_begin =
            pin.is_none_or(|pin| pin == self.database().journals.of(delivery.replica).identity);
        let (intent, mishap) = {
            let mut ledger = self.ledger();
            let entry = ledger.entry_of(delivery.attempt);
            entry.running += 1;
            let first = can_begin && !std::mem::replace(&mut entry.handled, true);
            (entry.intent.clone(), entry.intent.mishap.filter(|_| first))
        };
        self.note(format!("intent {} reaches the API: {delivery:?}", intent.id));
        let handler = Handler { application: self, intent, mishap, delivery };
        let response = handler.respond().await;
        self.ledger().entry_of(handler.delivery.attempt).running -= 1;
        response
    }
}

struct Handler<'a> {
    application: &'a Application,
    intent: Intent,
    mishap: Option<Mishap>,
    delivery: Delivery,
}

impl Handler<'_> {
    async fn respond(&self) -> Option<Response> {
        let Delivery { attempt, journal, is_old, .. } = &self.delivery;
        if *is_old && journal.is_some() {
            self.effect("charge");
            return Some(responses::failure(&self.intent, *attempt));
        }
        let pin = journal.as_deref().and_then(pin);
        if let Some(response) = self.response_before_begin() {
            return Some(match pin {
                Some(_) => response.with(JOURNAL_HEADER, "not-begun"),
                None => response,
            });
        }

        let result = match journal {
            Some(header) => self.run_with_journal(header).await,
            None => self.run().await,
        };
        let failure = responses::failure(&self.intent, *attempt);
        let (response, marker) = match result {
            Ok(id) => {
                (responses::success(&Intent { id, ..self.intent.clone() }, *attempt), "complete")
            }
            Err(Stop::Crashed) => return None,
            Err(Stop::Journal(Halt::Blocked | Halt::Pruned)) => (failure, "blocked"),
            Err(Stop::Failed | Stop::Journal(Halt::Superseded)) => (failure, "incomplete"),
            Err(Stop::Journal(Halt::Missing)) => (failure, "missing"),
            Err(Stop::Journal(Halt::WrongDatabase { own, has_journal })) => {
                let flag = if has_journal { "; has-journal" } else { "" };
                let marker = format!("wrong-database; database=\"{own}\"{flag}");
                return Some(failure.with(JOURNAL_HEADER, &marker));
            }
        };
        Some(match pin {
            Some(pin) => response.with(JOURNAL_HEADER, &format!("{marker}; database=\"{pin}\"")),
            None if journal.is_some() => response.with(JOURNAL_HEADER, marker),
            None => response,
        })
    }

    fn response_before_begin(&self) -> Option<Response> {
        if self.mishap == Some(Mishap::Reject) {
            return Some(responses::rejection(&self.intent));
        }
        // A worker's result does not pass through oncegate, which therefore cannot correct it.
        let has_shortcut = self.application.deployment().has_shortcut
            && self.delivery.journal.is_some()
            && self.intent.caller != Caller::Worker;
        let has_charged = !self.application.ledger().entries[self.intent.id].effects.is_empty();
        (has_shortcut && has_charged)
            .then(|| responses::success(&self.intent, self.delivery.attempt))
    }

    /// Does the work, and returns the intent that its receipt names.
    async fn run(&self) -> Result<usize, Stop> {
        self.pass(0, 3).await?;
        let owner = match (self.intent.route, &self.delivery.key) {
            (Route::Lookup | Route::Takeover, Some(key)) => self.charge(key),
            _ => self.effect("charge"),
        };
        self.pass(1, 3).await?;
        if let (Route::Lookup, Some(key)) = (self.intent.route, &self.delivery.key) {
            self.save_payment(key);
        }
        self.pass(2, 3).await?;
        Ok(owner)
    }

    /// Unix time by the clock of the database, which has kept running through any outage.
    fn database_time(&self) -> Duration {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        now + self.application.ledger().outage.length
    }

    async fn run_with_journal(&self, header: &str) -> Result<usize, Stop> {
        let database = || self.application.database();
        let replica = self.delivery.replica;
        self.pass(0, 6).await?;
        let now = self.database_time();
        let hold = database().journals.of(replica).begin(header, now);
        self.application.ledger().entries[self.intent.id].seemed_too_old |=
            matches!(hold, Err(Halt::Pruned));
        let hold = hold?;
        self.application.ledger().entries[self.intent.id].has_journal = true;
        let recorded = database().journals.of(replica).start(&hold, "charge", true)?;
        self.pass(1, 6).await?;
        let owner = recorded.unwrap_or_else(|| self.charge(&hold.provider_key("charge")));
        self.pass(2, 6).await?;
        let owner = database().journals.of(replica).record(&hold, "charge", owner);
        if database().journals.of(replica).start_once(&hold, "mail")?.is_none() {
            self.effect("mail");
            self.pass(3, 6).await?;
            database().journals.of(replica).record(&hold, "mail", owner);
        }
        self.pass(4, 6).await?;
        {
            let mut transaction = database();
            if transaction.journals.of(replica).start(&hold, "row", false)?.is_none() {
                if !transaction.journals.replaces_lost(&hold.provider_key("row")) {
                    self.effect("row");
                }
                transaction.journals.of(replica).record(&hold, "row", owner);
            }
        }
        database().journals.of(replica).finish(&hold)?;
        self.pass(5, 6).await?;
        Ok(owner)
    }

    /// Passes one of the handler's `points`, at which the mishap may strike.
    async fn pass(&self, point: usize, points: usize) -> Result<(), Stop> {
        match self.mishap.filter(|_| self.intent.point % points == point) {
            Some(Mishap::Crash) => return Err(Stop::Crashed),
            Some(Mishap::Fail) => return Err(Stop::Failed),
            Some(Mishap::Freeze) => tokio::time::sleep(FREEZE).await,
            Some(Mishap::Reject) | None => {}
        }
        Ok(())
    }

    fn effect(&self, name: &'static str) -> usize {
        let (id, attempt) = (self.intent.id, self.delivery.attempt);
        self.application.note(format!("intent {id} attempt {attempt} has the effect {name}"));
        self.application.ledger().add_effect(attempt, name);
        id
    }

    /// Calls the provider, which deduplicates by key within each customer's account.
    fn charge(&self, key: &str) -> usize {
        let key = format!("{} {} {key}", self.intent.tenant, self.intent.user);
        *self.application.database().charges.entry(key).or_insert_with(|| self.effect("charge"))
    }

    /// The guide asks for a unique index, because a handler can commit after a lookup has missed.
    /// Here the index applies only to such keys, so that it hides no other second execution.
    fn save_payment(&self, key: &str) {
        let mut database = self.application.database();
        let row = (self.intent.tenant.to_owned(), key.to_owned());
        if !(database.missed.contains(&row) && database.payments.contains_key(&row)) {
            database.payments.insert(row, self.effect("row"));
        }
    }
}
