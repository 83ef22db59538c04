//! Each test fills a resource of 1,000, and checks who is still served.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::admission::Rivals;

const ONE_TENANT: Rivals = Rivals { has_several_tenants: false, has_payments: true };
const SEVERAL: Rivals = Rivals { has_several_tenants: true, has_payments: true };

struct Pool {
    shares: Arc<FairShares>,
    rivals: Rivals,
    held: Vec<Share>,
}

impl Pool {
    fn new(rivals: Rivals) -> Self {
        Self { shares: FairShares::new(1000), rivals, held: Vec::new() }
    }

    /// `who` is a tenant, a caller and a route. A `*` differs in each request.
    fn take(&mut self, who: &str) -> Result<(), Excess> {
        let who = who.replace('*', &self.held.len().to_string());
        let [tenant, caller, route] = who.split(' ').collect::<Vec<_>>()[..] else { panic!() };
        let is_money = route.starts_with("pay");
        let holder = Holder::new(&tenant.into(), caller, route, is_money, self.rivals);

        let mut share = self.shares.share(Some(&holder));
        share.grow(1, 0)?;
        self.held.push(share);
        Ok(())
    }

    /// Returns the total use when `who` is refused, and the reason.
    fn flood(&mut self, who: &str) -> (usize, Excess) {
        loop {
            if let Err(excess) = self.take(who) {
                return (self.shares.used(), excess);
            }
        }
    }
}

#[test]
fn each_level_leaves_capacity_for_the_next() {
    let mut pool = Pool::new(ONE_TENANT);
    assert_eq!(pool.flood("app alice export"), (800, Excess::Caller));
    assert_eq!(pool.flood("app * export"), (857, Excess::Route));
    assert_eq!(pool.flood("app * route*"), (889, Excess::Ordinary));
    assert_eq!(pool.flood("app * pay"), (941, Excess::Tenant));
}

#[test]
fn one_callers_payments_leave_capacity_for_those_of_others() {
    for rivals in [ONE_TENANT, SEVERAL] {
        let mut pool = Pool::new(rivals);
        assert_eq!(pool.flood("app alice pay"), (800, Excess::Caller));
        assert_eq!(pool.flood("app * pay"), (857, Excess::Route));
    }
}

#[test]
fn only_light_payments_exceed_the_share_of_a_tenant_with_rivals() {
    let mut pool = Pool::new(SEVERAL);
    assert_eq!(pool.flood("a * export"), (800, Excess::Tenant));
    assert_eq!(pool.take("a bob search"), Err(Excess::Tenant));
    assert_eq!(pool.flood("a bob pay"), (832, Excess::Tenant));
    assert_eq!(pool.take("a carol pay"), Ok(()));
    assert_eq!(pool.take("b bob export"), Ok(()));
}

#[test]
fn slow_route_of_a_single_api_key_leaves_capacity_for_its_payments() {
    let mut pool = Pool::new(ONE_TENANT);
    assert_eq!(pool.flood("shop key export"), (800, Excess::Caller));
    assert_eq!(pool.flood("shop key pay"), (832, Excess::Caller));
    assert_eq!(pool.take("shop other pay"), Ok(()));
}

#[test]
fn crowd_of_tenants_leaves_capacity_only_if_the_policy_has_payments() {
    let mut pool = Pool::new(SEVERAL);
    assert_eq!(pool.flood("* key export"), (969, Excess::Process));
    assert_eq!(pool.flood("* key pay"), (1000, Excess::Process));

    let mut pool = Pool::new(Rivals { has_payments: false, ..SEVERAL });
    assert_eq!(["a k r", "b k r", "c k r"].map(|who| pool.flood(who).0), [800, 960, 992]);
    assert_eq!(pool.flood("* key export"), (1000, Excess::Process));
}

#[test]
fn no_history_leaves_a_limit_or_an_account_behind() {
    for seed in 0..20 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut pool = Pool::new(SEVERAL);
        for _ in 0..10 {
            let who = ["a k r", "a * pay", "b * r*", "* k r"][random.random_range(0..4)];
            pool.flood(who);
            pool.held.retain(|_| random.random_bool(0.7));
        }

        pool.held.clear();
        assert!(pool.shares.lock().accounts.is_empty(), "seed {seed}");
        assert_eq!(pool.flood("a k r").0, 800, "seed {seed}");
    }
}

#[test]
fn usage_names_the_largest_routes_and_tenants_but_no_caller() {
    let mut pool = Pool::new(SEVERAL);
    pool.flood("a secret export");
    pool.flood("* secret pay");

    let usage = pool.shares.usage(Resource::Executions);
    assert_eq!((usage.used, usage.limit, usage.holdings.len()), (1000, 1000, 6));
    let route = Holding { tenant: "a".into(), operation: Some("export".into()), amount: 800 };
    assert!(usage.holdings.contains(&route));
    assert!(usage.holdings.contains(&Holding { operation: None, ..route }));
    assert!(!format!("{usage:?}").contains("secret"));
}
