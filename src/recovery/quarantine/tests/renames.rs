//! Checks which operations are open after the policy has changed during a quarantine.

use std::path::Path;

use super::*;
use crate::config::Policy;
use crate::schemes::{PolicyChange, Precedents};

/// A policy with an operation for each "NAME PATH FORMER_NAME...".
fn policy(lines: &str, operations: &[&str]) -> ClusterPolicy {
    let mut text = lines.to_owned();
    for operation in operations {
        let words = Vec::from_iter(operation.split(' '));
        let [name, path, former_names @ ..] = &words[..] else { panic!("{operation}") };
        text += &format!(
            "\n[[operation]]\nname = '{name}'\nmatch = 'POST {path}'\n\
             former_names = {former_names:?}\n"
        );
    }
    ClusterPolicy::from(Policy::parse(Path::new("policy.toml"), &text).unwrap().0)
}

/// The policies since a backup, and the endings under each.
struct History {
    lines: &'static str,
    policies: Vec<ClusterPolicy>,
    scopes: Vec<EndedScope>,
}

/// When the policy at this position became active.
fn start_of(position: usize) -> Timestamp {
    Timestamp::ZERO.plus(Millis::from_secs(position as u64))
}

impl History {
    fn new(lines: &'static str) -> Self {
        let policies = vec![policy(lines, &["emails /emails", "payouts /payouts"])];
        Self { lines, policies, scopes: Vec::new() }
    }

    fn apply(mut self, operations: &[&str]) -> Self {
        self.policies.push(policy(self.lines, operations));
        self
    }

    fn end(mut self, tenant: Option<&str>, operation: &str) -> Self {
        let at = start_of(self.policies.len() - 1);
        let end = QuarantineEnd { at, by: "ada".into(), reason: String::new() };
        self.scopes.push(EndedScope::new(1, tenant.map(Into::into), Some(operation.into()), end));
        self
    }

    fn compare(&mut self) -> &ClusterPolicy {
        let active = self.policies.last().unwrap();
        let mut precedents = Precedents::new(active);
        for (position, pair) in self.policies.windows(2).enumerate().rev() {
            let change = PolicyChange { old: &pair[0], new: active };
            precedents.add(&change, &pair[1], start_of(position)..start_of(position + 1));
        }

        let active = self.policies.last_mut().unwrap();
        active.precedents = precedents;
        active
    }

    fn is_open(&mut self, tenant: &str, name: &str) -> bool {
        let scopes = self.scopes.clone();
        let policy = self.compare();
        let since = Timestamp::ZERO;
        let quarantine = Quarantine { epoch: 1, backup_at: since, since, ended: None };
        let route = policy.named(name).unwrap();
        let endings = Endings { quarantine: &quarantine, scopes: &scopes, policy };
        endings.of(tenant, route.settings, &route.name).is_some()
    }
}

fn with_emails_open() -> History {
    History::new("").end(None, "emails")
}

#[test]
fn plain_renames_stay_open() {
    for lines in ["", "protect = 'listed'"] {
        let mut history = History::new(lines).end(None, "emails");
        for renamed in
            ["mails /emails emails", "mails /emails", "letters /emails", "emails /emails"]
        {
            history = history.apply(&[renamed, "payouts /payouts"]);
            assert!(history.is_open("a", renamed.split(' ').next().unwrap()), "{renamed}");
            assert!(!history.is_open("a", "payouts"));
        }
    }
}

#[test]
fn operation_that_takes_over_closed_keys_is_closed() {
    let histories: [&[&[&str]]; 7] = [
        &[&["x /emails payouts emails"]],
        &[&["x /emails payouts emails"], &["x /emails"]],
        &[&["y /emails payouts emails"], &["x /emails y"]],
        &[&["x /emails emails", "payouts /payouts"], &["x /emails payouts"]],
        &[&["emails /emails", "y /payouts payouts"], &["x /emails emails y"]],
        &[&["emails /emails", "y /payouts"], &["x /emails emails y"]],
        // Workers may have sent this name to the lost cluster as an unlisted operation.
        &[&["x /emails emails refunds", "payouts /payouts"]],
    ];
    for edits in histories {
        let mut history = edits.iter().fold(with_emails_open(), |history, it| history.apply(it));
        assert!(!history.is_open("a", "x"), "{edits:?}");
        assert!(history.end(None, "x").is_open("a", "x"), "{edits:?}");
    }
}

#[test]
fn renamed_catch_all_that_takes_a_closed_route_is_closed() {
    let history = History::new("").apply(&["all /{*rest}", "payouts /payouts"]).end(None, "all");
    let mut history = history.apply(&["x /{*rest}", "payouts /payouts"]);
    assert!(history.is_open("a", "x"));
    assert!(!history.apply(&["x /{*rest}"]).is_open("a", "x"));
}

#[test]
fn endings_under_different_policies_add_up_for_each_tenant() {
    let mut history = with_emails_open()
        .apply(&["mails /emails emails", "transfers /payouts payouts"])
        .end(Some("a"), "transfers")
        .apply(&["x /emails mails transfers"]);
    assert!(history.is_open("a", "x"));
    assert!(!history.is_open("b", "x"));
}

#[test]
fn parts_of_a_split_inherit_from_the_whole() {
    let merged = || with_emails_open().apply(&["x /emails payouts emails"]);
    let split = ["mails /emails x", "transfers /payouts payouts"];

    let mut closed = merged().apply(&split);
    assert!(!closed.is_open("a", "mails") && !closed.is_open("a", "transfers"));

    let mut open = merged().end(None, "x").end(None, "").apply(&split);
    assert!(open.is_open("a", "mails") && open.is_open("a", "transfers"));
}

#[test]
fn reverted_edit_leaves_an_operation_open() {
    for edit in [&["payouts /payouts"][..], &["emails /moved", "payouts /payouts"]] {
        let history = with_emails_open().apply(edit);
        let mut reverted = history.apply(&["emails /emails", "payouts /payouts"]);
        assert!(reverted.is_open("a", "emails"), "{edit:?}");
    }
}

#[test]
fn ending_in_one_service_follows_the_same_rule() {
    let services = "[[service]]\nname = 'eu'\npath = '/eu'\n[[service]]\nname = 'us'\npath = '/us'";
    let ended = || History::new(services).end(None, "eu:emails");

    let mut renamed = ended().apply(&["mails /emails emails", "payouts /payouts"]);
    assert!(renamed.is_open("a", "eu:mails"));
    assert!(!renamed.is_open("a", "us:mails"));
    assert!(!ended().apply(&["emails /emails payouts"]).is_open("a", "eu:emails"));
}

#[test]
fn quarantine_lasts_for_the_longest_retention_in_a_chain_of_renames() {
    let long = "[[operation]]\nname = 'a'\nmatch = 'POST /a'\nretention = '30d'";
    let history = History { policies: vec![policy(long, &[])], ..History::new("") };
    let mut history = history.apply(&["b /b a"]).apply(&["c /c b"]);

    let active = history.compare();
    let precedent = active.precedents.of(active.listed().next().unwrap()).unwrap();
    let end = Timestamp::ZERO.plus(HOUR.times(30 * 24));
    assert_eq!(precedent.retention.until(Timestamp::ZERO), Some(end));
}
