//! Model-checks which answers to a lookup may decide a key, on the real `Attribution`.
//!
//! The API has up to two earlier requests, of any caller, key, order and account. Their records
//! have expired, or have other names. Alice's request is blocked, and may have been paid, declined
//! or lost on its way. A lookup returns any one of the rows that match it.
//!
//! The model assumes what the manual demands: a caller does not reuse its own key in one account,
//! and a unique order is paid at most once.

use std::collections::BTreeSet;

use protocol::reconcile::{Attribution, Hit, SearchedKey};

const ALICE: u8 = 0;
const PAID: u16 = 201;
const DECLINED: u16 = 402;

const SECOND_EFFECT: &str = "a request that has run is released";
const LOST_EFFECT: &str = "a request is completed, although it is not paid";
const WRONG_DECLINE: &str = "a request gets the decline of another";
const LEAK: &str = "a caller gets the response of another";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Callers {
    One,
    WithOwnNames,
    WithSharedNames,
}

#[derive(Clone, Copy, Debug)]
struct Config {
    callers: Callers,
    key: SearchedKey,
    selects_order: bool,
    is_order_unique: bool,
    /// The account that Alice's request names. The lookup always searches account 0.
    account: u8,
}

/// A request that has reached the API.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Row {
    is_blocked: bool,
    caller: u8,
    key: u8,
    order: u8,
    account: u8,
    status: u16,
}

/// What has become of the blocked key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Released,
    Replayed,
    CompletedWithoutBody,
    LeftForPerson,
}

/// The rule under test, which says whether a miss counts and what a hit does.
type Rule = fn(Attribution, u16) -> (bool, Hit);

fn real(attribution: Attribution, status: u16) -> (bool, Hit) {
    (attribution.trusts_miss(), attribution.hit(status))
}

impl Config {
    fn all() -> Vec<Self> {
        use SearchedKey::{Chosen, Derived, None, Scoped};
        let mut all = Vec::new();
        for callers in [Callers::One, Callers::WithOwnNames, Callers::WithSharedNames] {
            for key in [None, Chosen, Scoped, Derived] {
                for (selects_order, is_order_unique) in
                    [(false, false), (true, false), (true, true)]
                {
                    let config =
                        |account| Self { callers, key, selects_order, is_order_unique, account };
                    all.extend([0, 1].map(config));
                }
            }
        }
        all
    }

    fn attribution(self) -> Attribution {
        Attribution {
            key: self.key,
            has_unique_reference: self.is_order_unique,
            names_account: self.account == 0,
            is_name_shared: self.callers == Callers::WithSharedNames,
            has_other_callers: self.callers == Callers::WithOwnNames,
        }
    }

    fn blocked(self, status: u16) -> Row {
        Row { is_blocked: true, caller: ALICE, key: 0, order: 0, account: self.account, status }
    }

    /// Every earlier request, and none.
    fn earlier(self) -> Vec<Option<Row>> {
        let rows = (0..32_u8).map(|bits| Row {
            is_blocked: false,
            caller: bits & 1,
            key: (bits >> 1) & 1,
            order: (bits >> 2) & 1,
            account: (bits >> 3) & 1,
            status: if bits >> 4 == 0 { PAID } else { DECLINED },
        });
        let rows = rows
            .filter(|row| row.caller == ALICE || self.callers != Callers::One)
            .filter(|row| (row.caller, row.key, row.account) != (ALICE, 0, self.account));
        rows.map(Some).chain([None]).collect()
    }

    fn is_possible(self, rows: &[Row]) -> bool {
        !self.is_order_unique || rows.iter().filter(|row| self.pays_order(row)).count() <= 1
    }

    fn pays_order(self, row: &Row) -> bool {
        (row.order, row.account, row.status) == (0, self.account, PAID)
    }

    fn finds(self, row: &Row) -> bool {
        let has_same_name = row.caller == ALICE || self.callers == Callers::WithSharedNames;
        let has_key = match self.key {
            SearchedKey::None => true,
            SearchedKey::Chosen => row.key == 0,
            SearchedKey::Scoped => row.key == 0 && has_same_name,
            SearchedKey::Derived => row.is_blocked,
        };
        has_key && row.account == 0 && (row.order == 0 || !self.selects_order)
    }

    /// Applies `rule` to a lookup that has returned `found` among `rows`.
    fn decide(self, rule: Rule, rows: &[Row], found: Option<&Row>) -> Result<Fate, &'static str> {
        let (trusts_miss, hit) = rule(self.attribution(), found.map_or(0, |row| row.status));
        let Some(found) = found else {
            return match (trusts_miss, rows.iter().any(|row| row.is_blocked)) {
                (false, _) => Ok(Fate::LeftForPerson),
                (true, false) => Ok(Fate::Released),
                (true, true) => Err(SECOND_EFFECT),
            };
        };
        let settles_order = self.is_order_unique && self.pays_order(found);
        match hit {
            Hit::Ambiguous => Ok(Fate::LeftForPerson),
            _ if !found.is_blocked && found.status == DECLINED => Err(WRONG_DECLINE),
            _ if !found.is_blocked && !settles_order => Err(LOST_EFFECT),
            Hit::Response if found.caller != ALICE => Err(LEAK),
            Hit::Response => Ok(Fate::Replayed),
            Hit::StatusOnly => Ok(Fate::CompletedWithoutBody),
        }
    }

    /// The result of every lookup in every history. Without `declines`, the lookup finds only paid
    /// rows, and the blocked request is not declined.
    fn explore(self, rule: Rule, declines: bool) -> BTreeSet<Result<Fate, &'static str>> {
        let mut results = BTreeSet::new();
        let earlier = self.earlier();
        let pairs = earlier.iter().flat_map(|one| earlier.iter().map(move |other| [*one, *other]));
        for [one, other] in pairs {
            for own in [None, Some(self.blocked(PAID)), Some(self.blocked(DECLINED))] {
                let rows = [one, other, own].into_iter().flatten();
                let rows = Vec::from_iter(rows.filter(|row| declines || row.status == PAID));
                if !self.is_possible(&rows) {
                    continue;
                }
                let found = Vec::from_iter(rows.iter().filter(|row| self.finds(row)).map(Some));
                let answers = if found.is_empty() { vec![None] } else { found };
                results.extend(answers.into_iter().map(|it| self.decide(rule, &rows, it)));
            }
        }
        results
    }
}

fn violations(rule: Rule) -> BTreeSet<&'static str> {
    let results = Config::all().into_iter().flat_map(|config| config.explore(rule, true));
    results.filter_map(Result::err).collect()
}

#[test]
fn no_answer_repeats_loses_or_leaks_a_payment() {
    assert_eq!(violations(real), BTreeSet::new());
}

#[test]
fn lookups_that_the_manual_teaches_leave_no_key_for_a_person() {
    let by_order = Config {
        callers: Callers::WithSharedNames,
        key: SearchedKey::None,
        selects_order: true,
        is_order_unique: true,
        account: 0,
    };
    let by_key = |callers, key| Config { callers, key, is_order_unique: false, ..by_order };
    for (config, declines, completed) in [
        (by_order, false, Fate::CompletedWithoutBody),
        (Config { callers: Callers::One, ..by_order }, false, Fate::Replayed),
        (by_key(Callers::WithSharedNames, SearchedKey::Derived), true, Fate::Replayed),
        (by_key(Callers::WithOwnNames, SearchedKey::Scoped), true, Fate::Replayed),
        (by_key(Callers::One, SearchedKey::Chosen), true, Fate::Replayed),
    ] {
        let expected = [Ok(Fate::Released), Ok(completed)].into();
        assert_eq!(config.explore(real, declines), expected, "{config:?}");
    }
}

#[test]
fn each_rule_is_necessary() {
    let bugs: [(Rule, &str); 6] = [
        (|it, status| (true, it.hit(status)), SECOND_EFFECT),
        (|it, status| real(Attribution { names_account: true, ..it }, status), LOST_EFFECT),
        (|it, status| real(Attribution { has_unique_reference: true, ..it }, status), LOST_EFFECT),
        (|it, _| real(it, PAID), WRONG_DECLINE),
        (|it, status| real(Attribution { is_name_shared: false, ..it }, status), LEAK),
        (|it, status| real(Attribution { has_other_callers: false, ..it }, status), LEAK),
    ];
    for (number, (bug, expected)) in bugs.into_iter().enumerate() {
        assert!(violations(bug).contains(expected), "bug {number}");
    }
}
