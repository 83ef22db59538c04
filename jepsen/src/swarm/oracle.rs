//! Judges a ledger by the promises that the manual makes to users.
//!
//! No rule here reads a clock, so a slow machine cannot cause a violation.

use std::fmt;

use super::intent::Intent;
use super::ledger::{Answer, Effect, Entry, Ledger};

/// The problems that follow a read of the record, so that their `executed` covers every attempt.
const AFTER_READING: [&str; 3] = ["upstream-unreachable", "key-reused", "operation-mismatch"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    SecondEffect,
    LostEffect,
    SkippedCheck,
    SecondCluster,
    LeakedSecretAdmitted,
    ForeignResponse,
    FalseNotExecuted,
    FalseSuccess,
    Stuck,
    ReadyWithoutServing,
}

#[derive(Clone, Debug)]
pub(super) struct Violation {
    pub(super) rule: Rule,
    pub(super) intent: Option<Intent>,
    pub(super) detail: String,
}

impl Violation {
    /// Whether two violations probably have the same cause.
    pub(super) fn resembles(&self, other: &Self) -> bool {
        let kind = |it: &Self| (it.rule, it.intent.as_ref().map(|intent| intent.route));
        kind(self) == kind(other)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.rule {
            Rule::SecondEffect => "second effect",
            Rule::LostEffect => "lost effect",
            Rule::SkippedCheck => "skipped check",
            Rule::SecondCluster => "second cluster",
            Rule::LeakedSecretAdmitted => "leaked secret admitted",
            Rule::ForeignResponse => "foreign response",
            Rule::FalseNotExecuted => "false \"not executed\"",
            Rule::FalseSuccess => "false success",
            Rule::Stuck => "stuck",
            Rule::ReadyWithoutServing => "ready without serving",
        })?;
        self.intent.iter().try_for_each(|intent| write!(f, ": {intent}"))?;
        write!(f, ": {}", self.detail)
    }
}

/// Every violation so far. Later events cannot excuse one.
pub(super) fn judge(ledger: &Ledger) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut report = |rule, entry: &Entry, detail| {
        violations.push(Violation { rule, intent: Some(entry.intent.clone()), detail });
    };
    for entry in &ledger.entries {
        if let Some(effect) = entry.effects.first().filter(|_| entry.intent.is_refused) {
            let detail =
                format!("{} by attempt {} of a refused caller", effect.name, effect.attempt);
            report(Rule::SkippedCheck, entry, detail);
        }
        if entry.seemed_too_old && entry.intent.id >= ledger.outage.first_later_intent {
            report(Rule::Stuck, entry, "a new request is blocked as pruned".to_owned());
        }
        for (index, effect) in entry.effects.iter().enumerate() {
            if let Some(first) = entry.effects[..index].iter().find(|it| it.name == effect.name) {
                let attempts = format!("attempts {} and {}", first.attempt, effect.attempt);
                report(Rule::SecondEffect, entry, format!("{} by {attempts}", effect.name));
            }
        }
    }
    for (id, attempt) in ledger.attempts.iter().enumerate() {
        let entry = &ledger.entries[attempt.intent];
        if let Some(answer) = &attempt.answer
            && let Some(rule) = broken_rule(ledger, entry, id, answer)
        {
            report(rule, entry, format!("attempt {id} got {answer:?}"));
        }
    }
    violations
}

fn broken_rule(ledger: &Ledger, entry: &Entry, attempt: usize, answer: &Answer) -> Option<Rule> {
    // A background attempt counts as the one that stored its request.
    let is_covered =
        |it: &Effect| it.attempt == attempt || ledger.attempts[it.attempt].ended_at <= attempt;
    match answer {
        Answer::Problem { executed: Some(false), .. } | Answer::Rejection { .. }
            if entry.stored && entry.effects.iter().any(is_covered) =>
        {
            Some(Rule::FalseNotExecuted)
        }
        Answer::OtherCall => Some(Rule::ForeignResponse),
        Answer::Receipt(owner) if *owner != entry.intent.id => Some(Rule::ForeignResponse),
        Answer::Receipt(_) if lacks_a_step(entry) => Some(Rule::LostEffect),
        Answer::Receipt(_) | Answer::Problem { executed: Some(true), .. } => {
            entry.effects.is_empty().then_some(Rule::FalseSuccess)
        }
        Answer::Problem { executed: Some(false), .. } => {
            let covers_all = answer.is_problem(&AFTER_READING);
            let mut effects = entry.effects.iter();
            let ran = effects.any(|it| it.attempt == attempt || (covers_all && it.at <= attempt));
            ran.then_some(Rule::FalseNotExecuted)
        }
        // A stored rejection makes the client retry for as long as the key is kept.
        Answer::Rejection { replayed: true } => Some(Rule::Stuck),
        _ => None,
    }
}

/// Whether the intent's handler began its journal, and has not had all of its effects.
fn lacks_a_step(entry: &Entry) -> bool {
    let has_happened = |name| entry.effects.iter().any(|effect| effect.name == name);
    let is_whole = ["charge", "mail", "row"].into_iter().all(has_happened);
    entry.has_journal && !entry.completed_by_hand && !is_whole
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::swarm::feature::{Caller, Route};
    use crate::swarm::plan::Plan;

    /// The rules broken by consecutive attempts of one intent, each with its effects and answer.
    fn broken(attempts: &[(&[&'static str], Answer)]) -> Vec<Rule> {
        let (plan, mut ledger) = (Plan::draw(1), Ledger::default());
        ledger.add(Intent::draw(&plan, 1, (Caller::ApiKey, Route::Path), &mut plan.random("")));
        for (effects, answer) in attempts {
            let attempt = ledger.begin(0);
            effects.iter().for_each(|name| ledger.add_effect(attempt, name));
            ledger.end(attempt, answer.clone());
        }
        judge(&ledger).iter().map(|violation| violation.rule).collect()
    }

    fn not_executed(code: &str) -> Answer {
        Answer::Problem { code: code.to_owned(), executed: Some(false) }
    }

    #[test]
    fn each_effect_may_happen_once() {
        assert_eq!(broken(&[(&["charge"], Answer::Lost), (&["row"], Answer::Receipt(0))]), []);
        let twice = broken(&[(&["charge"], Answer::Lost), (&["charge"], Answer::Lost)]);
        assert_eq!(twice, [Rule::SecondEffect]);
    }

    #[test]
    fn a_success_is_the_callers_own_and_has_an_effect() {
        assert_eq!(broken(&[(&["row"], Answer::Receipt(1))]), [Rule::ForeignResponse]);
        assert_eq!(broken(&[(&["row"], Answer::OtherCall)]), [Rule::ForeignResponse]);
        assert_eq!(broken(&[(&[], Answer::Receipt(0))]), [Rule::FalseSuccess]);
    }

    #[test]
    fn not_executed_covers_earlier_attempts_once_the_record_was_read() {
        let (before, after) = (not_executed("shard-unavailable"), not_executed("key-reused"));
        assert_eq!(broken(&[(&["row"], before.clone())]), [Rule::FalseNotExecuted]);
        assert_eq!(broken(&[(&["row"], Answer::Lost), (&[], before)]), []);
        assert_eq!(broken(&[(&[], after.clone()), (&["row"], Answer::Lost)]), []);
        assert_eq!(broken(&[(&["row"], Answer::Lost), (&[], after)]), [Rule::FalseNotExecuted]);
    }

    #[test]
    fn stored_request_must_not_run_after_a_retry_was_told_not_executed() {
        let (plan, mut ledger) = (Plan::draw(1), Ledger::default());
        let intent = Intent::draw(&plan, 1, (Caller::ApiKey, Route::Journal), &mut plan.random(""));
        ledger.add(intent).stored = true;
        for answer in [Answer::Lost, not_executed("rate-limited")] {
            let attempt = ledger.begin(0);
            ledger.end(attempt, answer);
        }
        assert!(judge(&ledger).is_empty());
        ledger.add_effect(0, "charge");
        assert_eq!(judge(&ledger)[0].rule, Rule::FalseNotExecuted);
    }

    #[test]
    fn success_of_a_journal_needs_every_step() {
        let plan = Plan::draw(1);
        let intent = Intent::draw(&plan, 1, (Caller::ApiKey, Route::Journal), &mut plan.random(""));
        let mut ledger = Ledger::default();
        ledger.add(intent).has_journal = true;
        let attempt = ledger.begin(0);
        ledger.end(attempt, Answer::Receipt(0));
        for name in ["charge", "mail", "row"] {
            assert_eq!(judge(&ledger)[0].rule, Rule::LostEffect);
            ledger.add_effect(attempt, name);
        }
        assert!(judge(&ledger).is_empty());
    }

    #[test]
    fn a_stored_rejection_can_never_finish() {
        assert_eq!(broken(&[(&[], Answer::Rejection { replayed: false })]), []);
        assert_eq!(broken(&[(&[], Answer::Rejection { replayed: true })]), [Rule::Stuck]);
    }
}
