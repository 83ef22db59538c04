//! Chooses the tenants that a storage report names.
//!
//! Finding them takes a look at every tenant, which for 100,000 of them costs more than all else
//! that an idle node does. The more tenants there are, the more reports therefore reuse a choice,
//! with current figures. Quotas are enforced without it.

use std::cmp::Ordering;

use crate::capacity::TenantUse;

/// A report names this many tenants by their size, and as many by their share of a quota.
const TENANTS_MAX: usize = 5;

/// A choice is reused for one report for each this many tenants.
const TENANTS_PER_REUSE: usize = 2000;

/// A tenant that has become notable is named within a minute.
const REUSES_MAX: usize = 29;

#[derive(Default)]
pub(super) struct Ranking {
    chosen: Vec<String>,
    reuses_left: usize,
}

impl Ranking {
    /// The largest tenants, and then those nearest to their quotas. It measures either `all`
    /// tenants, or each `one` of its last choice.
    pub(super) fn next_report(
        &mut self,
        all: impl FnOnce() -> Vec<TenantUse>,
        one: impl Fn(&str) -> TenantUse,
    ) -> Vec<TenantUse> {
        let mut others = if self.reuses_left > 0 {
            self.reuses_left -= 1;
            self.chosen.iter().map(|name| one(name)).filter(|usage| usage.keys > 0).collect()
        } else {
            let all = all();
            self.reuses_left = REUSES_MAX.min(all.len() / TENANTS_PER_REUSE);
            all
        };

        let mut notable = take_greatest(&mut others, |one, other| one.bytes.cmp(&other.bytes));
        others.retain(|usage| usage.share() > 0.0);
        let by_share = |one: &TenantUse, other: &TenantUse| one.share().total_cmp(&other.share());
        notable.extend(take_greatest(&mut others, by_share));

        self.chosen = notable.iter().map(|usage| usage.tenant.clone()).collect();
        notable
    }
}

/// Removes the greatest tenants, and returns them in descending order. Names decide ties, so that
/// the choice is stable.
fn take_greatest(
    tenants: &mut Vec<TenantUse>,
    compare: impl Fn(&TenantUse, &TenantUse) -> Ordering,
) -> Vec<TenantUse> {
    let order = |one: &TenantUse, other: &TenantUse| {
        compare(other, one).then_with(|| one.tenant.cmp(&other.tenant))
    };
    if tenants.len() > TENANTS_MAX {
        tenants.select_nth_unstable_by(TENANTS_MAX, order);
    }

    let mut greatest = Vec::from_iter(tenants.drain(..TENANTS_MAX.min(tenants.len())));
    greatest.sort_unstable_by(order);
    greatest
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tenant's name is its size. Only the tenant `3` has a quota.
    fn usage(name: &str, keys: u64) -> TenantUse {
        let mut usage = TenantUse {
            tenant: name.to_owned(),
            keys,
            bytes: name.parse().unwrap(),
            quota: Default::default(),
            is_default: false,
        };
        usage.quota.records = (name == "3").then_some(100);
        usage
    }

    #[test]
    fn many_tenants_are_ranked_less_often_and_their_figures_stay_current() {
        for (count, expected_rankings) in [(10, 60), (100_000, 2)] {
            let mut ranking = Ranking::default();
            let mut rankings = 0;
            for keys in 1..=60 {
                let all = || {
                    rankings += 1;
                    (0..count).map(|size: u64| usage(&size.to_string(), keys)).collect()
                };
                let report = ranking.next_report(all, |name| usage(name, keys));

                let expected = (count - 5..count).rev().chain([3]).map(|size| (size, keys));
                assert!(report.iter().map(|usage| (usage.bytes, usage.keys)).eq(expected));
            }
            assert_eq!(rankings, expected_rankings);
        }
    }
}
