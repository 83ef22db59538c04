//! No line that `verify` advises runs a retry again, or gives a caller another's response.
//!
//! For each kind of authentication (`worlds`), the test causes every entry that has lines
//! (`cases`), pastes them into the policy (`paste`), and applies it. It then counts the executions
//! of retries whose cookies, signatures and other headers vary (`retries`). That includes the
//! routes that an entry does not mention, because its lines can change those too.

mod cases;
mod paste;
mod retries;
mod shop;
mod worlds;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use serde_json::Value;
use tokio::sync::OnceCell;

use self::cases::PROBED;
use self::paste::paste;
use self::retries::Retries;
use self::shop::Shop;
use self::worlds::World;
use super::findings::verify;
use super::with_admin;
use crate::configuration::namings::apply;
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::run_within;

/// The worlds mostly wait for their clusters, so several run at once.
const WORLDS_AT_ONCE: usize = 5;

/// Marks the place in the process file that an advised setting takes.
const PLACEHOLDER: &str = "# advised";

/// What the worlds have in common.
#[derive(Default)]
struct Run {
    faults: Mutex<BTreeSet<String>>,
    /// The entries of `verify` whose lines have been applied.
    applied: Mutex<BTreeSet<&'static str>>,
    key_header_cure: OnceCell<String>,
}

/// One world, with its cluster.
struct Trial<'a> {
    run: &'a Run,
    shop: &'a Shop,
    world: &'a World,
    cluster: Cluster,
}

#[test]
fn advised_lines_keep_every_guarantee() {
    assert_eq!(cases::covered(), cases::catalogue(), "each entry needs a case");

    run_within(Duration::from_secs(600), async {
        let shop = Shop::start().await;
        let run = Run::default();
        let trials = stream::iter(worlds::all(&shop));
        trials.for_each_concurrent(WORLDS_AT_ONCE, |world| try_world(&run, &shop, world)).await;

        let faults = Vec::from_iter(run.faults.into_inner().unwrap());
        assert!(faults.is_empty(), "{} faults:\n{}", faults.len(), faults.join("\n"));
        let probed = BTreeSet::from_iter(PROBED.map(|(name, _)| name));
        assert_eq!(run.applied.into_inner().unwrap(), probed);
    });
}

async fn try_world(run: &Run, shop: &Shop, world: World) {
    let key_header_cure = run.key_header_cure.get_or_init(|| cases::key_header_cure(shop));
    let arguments = cases::verify_arguments(&world);
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
    let report = verify(shop.address, &world.policy, "/orders", &arguments);
    let (cluster, report, key_header_cure) =
        tokio::join!(start(shop, &world), report, key_header_cure);

    let mut trial = Trial { run, shop, world: &world, cluster };
    trial.follow_verify(&report).await;
    let policy = paste(&world.policy, key_header_cure);
    trial.apply_and_retry("unread_key_header", &policy, &["/own"], world.shares_keys).await;
    run.applied.lock().unwrap().insert("unread_key_header");
    trial.declare_proxy().await;
}

async fn start(shop: &Shop, world: &World) -> Cluster {
    let gateway = format!("{PLACEHOLDER}\n");
    let setup = Setup { gateway, shards: Some(1), ..Setup::single(with_admin(""), shop.address) };
    let cluster = setup.start().await;

    Admin("ops", cluster.api(0)).features_active().await;
    apply(&cluster, &world.policy).await;
    cluster
}

impl Trial<'_> {
    fn retries(&self) -> Retries<'_> {
        Retries { gateway: self.cluster.gateway(0), shop: self.shop, world: self.world }
    }

    fn report(&self, cause: &str, faults: impl IntoIterator<Item = String>) {
        let named = |fault| format!("{}, {cause}: {fault}", self.world.name);
        self.run.faults.lock().unwrap().extend(faults.into_iter().map(named));
    }

    /// Pastes each cure of the report into the world's own policy.
    async fn follow_verify(&self, report: &Value) {
        let mut cures = BTreeMap::<&str, Vec<&str>>::new();
        for line in report["scenarios"].as_array().unwrap() {
            let Some(cure) = line["cure"].as_str() else { continue };
            let advice = line["advice"].as_str().unwrap();
            let entry = PROBED.iter().find(|(_, symptom)| advice.starts_with(symptom));
            let (name, _) = entry.unwrap_or_else(|| panic!("this must be a question: {line}"));
            cures.entry(cure).or_default().push(name);
        }
        assert!(!cures.is_empty(), "{}: {report:#}", self.world.name);

        for (cure, entries) in cures {
            let policy = paste(&self.world.policy, cure);
            let shares_keys = self.world.shares_keys && !entries.contains(&"shared_keys");
            self.apply_and_retry(&format!("{cure:?}"), &policy, &[], shares_keys).await;
            self.run.applied.lock().unwrap().extend(entries);
        }
    }

    /// Retries on the `paths` and the world's other routes, also across the change of policy.
    /// `shares_orders` tells whether callers are still meant to share the keys of `/orders`.
    async fn apply_and_retry(
        &self,
        cause: &str,
        policy: &str,
        paths: &[&str],
        shares_orders: bool,
    ) {
        let retries = self.retries();
        let across = retries.across(apply(&self.cluster, policy)).await;
        self.report(cause, across);

        let paths = BTreeSet::from_iter(paths.iter().chain(self.world.bystanders));
        let on_paths = paths.into_iter().map(|path| {
            let is_shared = if *path == "/orders" { shares_orders } else { self.world.shares_keys };
            retries.on(path, is_shared)
        });
        self.report(cause, join_all(on_paths).await.concat());
    }

    /// These lines are a setting of the process.
    async fn declare_proxy(&mut self) {
        let setting = cases::proxy_setting();
        let file = self.cluster.folder.path().join("1.toml");
        let text = fs::read_to_string(&file).unwrap();
        fs::write(file, text.replace(PLACEHOLDER, &setting)).unwrap();

        self.cluster.kill(0);
        self.cluster.start_under(None, 0, &[]);
        self.cluster.ready().await;

        self.report(&setting, self.retries().on("/proxied", self.world.shares_keys).await);
        self.run.applied.lock().unwrap().insert("undeclared_proxy");
    }
}
