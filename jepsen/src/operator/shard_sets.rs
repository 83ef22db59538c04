//! The shard sets that the operator wants: the homes, their tenants and all shard counts.
//!
//! Homes change with the policy. A reshard runs in the background, so that a fault can interrupt
//! it, and is retried until it succeeds.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use http::Method;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::random_process;
use crate::client::admin_within;
use crate::history::EventKind;
use crate::layout::REGIONS;
use crate::nemesis::Context;
use crate::policy::{SHORT_LIVED_TENANT, TENANTS, with_homes};

/// Each home with its preferred region and the tenants that may move there. The last one's records
/// expire during a run, so that its former shards are dropped.
const HOMES: [(&str, &str, &[&str]); 3] = [
    ("west", REGIONS[0], &[TENANTS[1], TENANTS[2]]),
    ("east", REGIONS[1], &[TENANTS[1], TENANTS[2]]),
    ("brief", REGIONS[2], &[SHORT_LIVED_TENANT]),
];

/// The largest set that the operator creates.
const SET_MAX: u16 = 3;

/// The number of shards after which no further set is created, which bounds the load on the host.
const CREATED_MAX: u16 = 20;

const RESHARD_TIMEOUT: Duration = Duration::from_secs(15);

/// A home, or `None` for the shards of the tenants that have none.
type Home = Option<&'static str>;

pub(super) struct ShardSets {
    /// The size of each active set.
    sizes: BTreeMap<Home, u16>,
    /// The size of each home in the policy. A reshard overrides it until it changes.
    declared: BTreeMap<&'static str, u16>,
    /// The home of each tenant that has one.
    tenants: BTreeMap<&'static str, &'static str>,
    created: u16,
    reshard: Option<Reshard>,
}

/// A reshard that has not succeeded yet.
struct Reshard {
    home: Home,
    request: Option<JoinHandle<Result<(), String>>>,
}

impl ShardSets {
    pub(super) fn new(shards: u16) -> Self {
        let sizes = BTreeMap::from([(None, shards)]);
        Self {
            sizes,
            declared: BTreeMap::new(),
            tenants: BTreeMap::new(),
            created: 0,
            reshard: None,
        }
    }

    pub(super) fn is_resharding(&self) -> bool {
        self.reshard.is_some()
    }

    /// Adds the homes to a policy.
    pub(super) fn render(&self, policy: &str) -> String {
        let home = |(name, prefer, _): &(&'static str, &str, _)| {
            let shards = self.declared.get(name)?;
            Some(format!("name = '{name}', shards = {shards}, prefer = '{prefer}'"))
        };
        with_homes(policy, HOMES.iter().filter_map(home), self.tenants.clone())
    }

    /// Adds, removes or resizes a home for the next policy, or moves a tenant. Returns a
    /// description.
    pub(super) fn change_home(&mut self, random: &mut StdRng) -> String {
        let (home, _, tenants) = HOMES[random.random_range(0..HOMES.len())];
        let tenant = tenants[random.random_range(0..tenants.len())];
        let exists = self.sizes.contains_key(&Some(home));
        match random.random_range(0..3) {
            0 if exists => {
                self.sizes.remove(&Some(home));
                self.declared.remove(home);
                self.tenants.retain(|_, it| *it != home);
                format!("remove home {home}")
            }
            1 if exists && self.declare(home, random) => format!("resize home {home}"),
            _ if self.tenants.get(tenant) == Some(&home) => {
                self.tenants.remove(tenant);
                format!("move {tenant} out of home {home}")
            }
            _ if exists || self.declare(home, random) => {
                self.tenants.insert(tenant, home);
                format!("move {tenant} to {}home {home}", if exists { "" } else { "new " })
            }
            _ => "change no home".to_owned(),
        }
    }

    /// Like [`Self::resize`], through the policy.
    fn declare(&mut self, home: &'static str, random: &mut StdRng) -> bool {
        let is_resized = self.resize(Some(home), random);
        if is_resized {
            self.declared.insert(home, self.sizes[&Some(home)]);
        }
        is_resized
    }

    /// Gives a set another size. Returns `false` if no further set may be created.
    fn resize(&mut self, home: Home, random: &mut StdRng) -> bool {
        if self.created >= CREATED_MAX {
            return false;
        }
        let taken = [self.sizes.get(&home), home.and_then(|home| self.declared.get(home))];
        let sizes = Vec::from_iter((1..=SET_MAX).filter(|it| !taken.contains(&Some(it))));
        let size = sizes[random.random_range(0..sizes.len())];
        self.sizes.insert(home, size);
        self.created += size;
        true
    }

    /// Starts to reshard a random set, up or down.
    pub(super) fn begin_reshard(&mut self, context: &mut Context) {
        let homes = Vec::from_iter(self.sizes.keys().copied());
        let home = homes[context.random.random_range(0..homes.len())];
        if !self.is_resharding() && self.resize(home, &mut context.random) {
            self.send(home, context);
        }
    }

    /// Repeats the last reshard of the tenants without a home, in case an earlier request that
    /// timed out has taken effect since.
    pub(super) fn repeat_reshard(&mut self, context: &mut Context) {
        if !self.is_resharding() {
            self.send(None, context);
        }
    }

    /// Collects the response to the pending reshard, and retries it if it failed.
    pub(super) async fn pursue(&mut self, context: &mut Context) {
        let has_ended = |it: &mut Reshard| it.request.as_ref().is_none_or(JoinHandle::is_finished);
        let Some(Reshard { home, request }) = self.reshard.take_if(has_ended) else { return };
        let result = match request {
            Some(request) => request.await.unwrap_or_else(|error| Err(error.to_string())),
            None => Err("no process is running".to_owned()),
        };
        context.recorder.record(0, 0, EventKind::Note(format!("reshard ended: {result:?}")));
        if result.is_err() {
            self.send(home, context);
        }
    }

    fn send(&mut self, home: Home, context: &mut Context) {
        let mut body = json!({ "shards": self.sizes.get(&home) });
        if let Some(home) = home {
            body["home"] = json!(home);
        }
        let request = random_process(context).map(|at| {
            context.recorder.record(0, 0, EventKind::Note(format!("reshard {body} through {at}")));
            tokio::spawn(reshard(context.cluster.endpoint(at).api, body))
        });
        self.reshard = Some(Reshard { home, request });
    }

    /// How the shard sets of a healed, idle cluster differ from the wanted ones.
    pub(super) fn errors(&self, status: &Value) -> Vec<String> {
        let sets = status["shard_sets"].as_array().into_iter().flatten();
        let current = sets.filter(|set| set["state"] != "draining" && set["state"] != "retired");
        let mut found = Vec::from_iter(current.map(|set| {
            let size = set["shards"].as_array().map_or(0, Vec::len);
            (set["home"].as_str(), size, set["state"].as_str())
        }));
        found.sort_unstable();
        let wanted = self.sizes.iter().map(|(home, size)| (*home, (*size).into(), Some("active")));
        let wanted = Vec::from_iter(wanted);
        let error = || format!("the shard sets are {found:?} instead of {wanted:?}");
        Vec::from_iter((found != wanted).then(error))
    }
}

async fn reshard(api: SocketAddr, body: Value) -> Result<(), String> {
    let target = "/v1/admin/cluster/reshard";
    let reply = admin_within(RESHARD_TIMEOUT, api, Method::POST, target, body.to_string()).await;
    let reply = reply.map_err(|broken| broken.why)?;
    match reply.status.is_success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&reply.body).into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_a_wrong_size_and_an_abandoned_set() {
        let set = |state: &str, shards: &[u16]| json!({ "state": state, "shards": shards });
        let errors = |sets: &[Value]| ShardSets::new(2).errors(&json!({ "shard_sets": sets }));
        assert!(errors(&[set("draining", &[0]), set("active", &[1, 2])]).is_empty());
        assert_eq!(errors(&[set("active", &[0])]).len(), 1);
        assert_eq!(errors(&[set("active", &[0, 1]), set("starting", &[2])]).len(), 1);
    }
}
