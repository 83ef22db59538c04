//! The clients: new intents and retries, which run in the background while the operator works.

use std::time::Duration;

use rand::RngExt;

use super::application::Delivery;
use super::callers::Call;
use super::feature::{Caller, Feature, Route, Setting, every};
use super::intent::{Intent, Retries};
use super::ledger::{Answer, Entry};
use super::policy::api_key;
use super::spelling::Spelling;
use super::tokens;
use super::world::{Patience, World};

/// The time over which the requests of a step are spread.
pub(super) const SPREAD: Duration = Duration::from_millis(300);

const WAVES: u32 = 8;

impl World {
    /// Creates intents, and sends their first attempts. `batch` distinguishes those of one step.
    pub(super) async fn send_new(&mut self, batch: &str) {
        for intent in self.draw_intents(batch) {
            let (imported, shadow) = (intent.caller == Caller::Import, self.policy.shadow);
            let shadowed = shadow && !imported && intent.caller != Caller::Worker;
            let intent = {
                let mut ledger = self.application.ledger();
                let entry = ledger.add(intent);
                (entry.awaits_import, entry.shadowed) = (imported, shadowed);
                entry.stored = self.plan.sets(Setting::Stored)
                    && !shadowed
                    && entry.intent.route == Route::Journal
                    && matches!(
                        entry.intent.caller,
                        Caller::ApiKey | Caller::Passthrough | Caller::Proxy
                    );
                if entry.stored && entry.intent.form < 30 {
                    entry.intent.retries = Retries::Never;
                }
                entry.intent.clone()
            };
            self.application.note(format!("new {intent}"));
            if imported {
                self.execute_directly(&intent).await;
                continue;
            }
            if intent.retries == Retries::Prompt && !shadowed {
                self.send_soon(intent.clone());
            }
            self.send_soon(intent);
        }
    }

    /// Sends enough new intents that some handlers fail between two of their steps.
    pub(super) async fn send_waves(&mut self, batch: &str) {
        for wave in 0..WAVES {
            self.send_new(&format!("{batch} {wave}")).await;
            tokio::time::sleep(SPREAD / 2).await;
        }
    }

    fn draw_intents(&self, batch: &str) -> Vec<Intent> {
        let (plan, step) = (&self.plan, self.step.number);
        let mut intents = Vec::new();
        for caller in every().filter(|caller| plan.has(Feature::Caller(*caller))) {
            for route in every().filter(|it| caller.can_use(*it) && plan.has(Feature::Route(*it))) {
                let random = &mut plan.random(&format!("{step} {batch} {caller:?} {route:?}"));
                let mut intent = Intent::draw(plan, step, (caller, route), random);
                if self.policy.old_release {
                    intent.spelling = intent.spelling_on_old_release(plan);
                }
                if random.random_bool(0.3) && plan.sets(Setting::SharedKeys) {
                    intent.has_rival = caller == Caller::Passthrough
                        && plan.sets(Setting::Rotating)
                        && route != Route::Host;
                    intents.push(intent.twin());
                }
                intents.push(intent);
            }
        }
        intents
    }

    /// Executes a request as the API did before it had oncegate.
    async fn execute_directly(&self, intent: &Intent) {
        let attempt = self.application.ledger().begin(intent.id);
        let key = Some(intent.key.clone());
        self.application.handle(Delivery { attempt, key, ..Delivery::default() }).await;
        self.application.ledger().end(attempt, Answer::Lost);
    }

    /// Whether the manual promises anything for a retry now.
    pub(super) fn is_protected(&self, entry: &Entry) -> bool {
        let enforced = !self.policy.shadow || entry.intent.caller == Caller::Worker;
        enforced && !entry.shadowed && !entry.awaits_import
    }

    /// Retries the intents of some kinds of client.
    pub(super) fn retry(&mut self, kinds: &[Retries]) {
        let due = |entry: &Entry| self.is_protected(entry) && kinds.contains(&entry.intent.retries);
        let intents = self.application.ledger().intents(due);
        intents.into_iter().for_each(|intent| self.send_soon(intent));
    }

    fn send_soon(&mut self, intent: Intent) {
        let call = self.call(intent);
        let delay = SPREAD.mul_f64(self.jitter.random());
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            call.send().await
        });
    }

    /// Begins an attempt through a random process.
    pub(super) fn call(&mut self, mut intent: Intent) -> Call {
        // The previous release promises nothing for a retry with another spelling.
        if self.plan.sets(Setting::OddValues) && !self.policy.old_release {
            intent.spelling = Spelling::draw(intent.route, &mut self.jitter);
        }
        let processes = self.context.cluster.wanted();
        let process = processes[self.jitter.random_range(0..processes.len())];
        let attempt = self.application.ledger().begin(intent.id);
        Call {
            application: self.application.clone(),
            deployment: *self.application.deployment(),
            attempt,
            to: self.context.cluster.endpoint(process),
            api_key: api_key(intent.tenant, *self.policy.api_keys.end()),
            token_header: tokens::header(&self.plan),
            is_refreshed: tokens::are_refreshed(&self.plan) && self.jitter.random_bool(0.4),
            intent,
        }
    }

    /// Waits until no attempt and no handler is running.
    pub(super) async fn settle(&self) -> Result<(), String> {
        let patience = Patience::new();
        while self.application.ledger().entries.iter().any(|entry| entry.running > 0) {
            patience.wait("requests are still running").await?;
        }
        Ok(())
    }
}
