//! Checks that the key of a crashed request stays blocked for its retention, and then ends.
//!
//! The request belongs to no intent, because its last retry rightly runs again.

use std::time::{Duration, Instant};

use super::feature::{Action, Setting};
use super::ledger::Answer;
use super::oracle::{Rule, Violation};
use super::responses;
use super::wire::Request;
use super::world::{Patience, World};

/// Makes the API drop the connection in the place of its response.
pub(super) const CRASH_HEADER: &str = "x-crash";

const PATH: &str = "/notes";

/// It outlasts the drain period, which also blocks a key.
const RETENTION: Duration = Duration::from_secs(6);

/// An operation that inherits `on_unknown = "expire"`, and whose keys end within a run.
pub(super) fn operation() -> String {
    format!(
        "[[operation]]\nmatch = 'POST {PATH}'\nretention = '{}s'\nshort_retention = true\n\
         retry_budget = {{ attempts = 1, max_backoff = '2s' }}\n",
        RETENTION.as_secs()
    )
}

impl World {
    pub(super) async fn check_expiry(&mut self) -> Result<(), String> {
        // A quarantine holds every new key, and a wrong clock changes what a retention means.
        let is_measurable = self.recovery.notice.is_none() && !self.plan.does(Action::Clock);
        if !self.plan.sets(Setting::Expire) || !is_measurable {
            return Ok(());
        }
        let request = Request { target: PATH.to_owned(), ..self.probe() };
        let mut crashing = request.clone();
        crashing.headers.push((CRASH_HEADER, "1".to_owned()));

        // The time is taken before the crash, so that a slow machine proves nothing.
        let began = Instant::now();
        let patience = Patience::new();
        let mut has_crashed = false;
        for process in self.context.cluster.wanted().into_iter().cycle() {
            let attempt = if has_crashed { request.clone() } else { crashing.clone() };
            let response = attempt.send(self.context.cluster.endpoint(process).gateway).await;
            if response.as_ref().is_some_and(|response| response.status == 200) {
                break;
            }
            let answer = response.map_or(Answer::Lost, |response| responses::read(&response, 0));
            has_crashed |= answer.is_problem(&["outcome-unknown"]);
            patience.wait(&format!("a key that should expire gets {answer:?}")).await?;
        }

        let detail = format!("a crashed request ran again after {:?}", began.elapsed());
        self.application.note(detail.clone());
        if began.elapsed() < RETENTION {
            self.violations.push(Violation { rule: Rule::SecondEffect, intent: None, detail });
        }
        Ok(())
    }
}
