//! The policy of a run, and the edits that an operator makes to it.

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use rand::RngExt;
use rand::rngs::StdRng;

use super::feature::{Action, Caller, Feature, Route, Setting, every};
use super::intent::{ROOT_PATH, TENANTS, pattern};
use super::plan::Plan;
use super::{expiry, tokens};
use crate::layout::REGIONS;
use crate::policy::{ADMIN, digest};

pub(super) const PROXY_SECRET: &str = "the-secret-of-the-trusted-proxy";

/// The name of each tenant's API key.
pub(super) const CREDENTIAL: &str = "app";

/// The actions that only edit the policy.
const EDITS: [Action; 5] =
    [Action::Rename, Action::Reroute, Action::Forward, Action::Rescope, Action::Home];

pub(super) fn api_key(tenant: &str, generation: u32) -> String {
    format!("api-key-{generation}-of-{tenant}")
}

/// The parts of the policy that change during a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Policy {
    pub(super) shadow: bool,
    /// Whether the upgrade from the previous release is still to finish.
    pub(super) old_release: bool,
    /// The generations of the API keys that are accepted.
    pub(super) api_keys: RangeInclusive<u32>,
    /// The ID of the encryption key.
    pub(super) key_id: Option<String>,
    isolated: bool,
    rerouted: bool,
    renames: u8,
    derived: bool,
    scoped: bool,
    account_scope: bool,
    home: bool,
}

impl Policy {
    pub(super) fn initial(plan: &Plan) -> Self {
        Self {
            shadow: plan.does(Action::Enforce),
            old_release: plan.does(Action::Upgrade),
            api_keys: 0..=0,
            key_id: None,
            isolated: false,
            rerouted: false,
            renames: 0,
            derived: plan.sets(Setting::Derived),
            scoped: true,
            account_scope: tokens::are_refreshed(plan),
            home: false,
        }
    }

    /// The policy after one of [`EDITS`].
    pub(super) fn edited(&self, action: Action, random: &mut StdRng) -> Self {
        let mut next = self.clone();
        match action {
            Action::Rename => next.renames = (next.renames + random.random_range(1..3)) % 3,
            Action::Reroute => next.rerouted ^= true,
            Action::Forward if random.random_bool(0.3) => {
                (next.derived, next.scoped) = (true, !next.scoped)
            }
            Action::Forward => next.derived ^= true,
            Action::Rescope if random.random_bool(0.5) => next.isolated ^= true,
            Action::Rescope => next.account_scope ^= true,
            Action::Home => next.home ^= true,
            _ => {}
        }
        next
    }

    pub(super) fn with_any_edit(&self, random: &mut StdRng) -> Self {
        self.edited(EDITS[random.random_range(0..EDITS.len())], random)
    }

    /// The name of a route's operation, if the policy lists it.
    pub(super) fn name(&self, route: Route) -> Option<String> {
        let listed = route != Route::Path || self.rerouted;
        listed.then(|| format!("{}-{}", Feature::Route(route), self.renames))
    }

    /// Whether a root path is part of the route's `match`, or of its name if it is unlisted.
    pub(super) fn sees_root_path(&self, route: Route) -> bool {
        self.name(route).is_none() || (route == Route::Mounted && self.rerouted)
    }

    pub(super) fn render(&self, plan: &Plan, api: SocketAddr) -> String {
        let mut text = String::new();
        if self.home {
            text +=
                &format!("homes = [{{ name = 'eu', shards = 1, prefer = '{}' }}]\n", REGIONS[0]);
        }
        text += &self.callers(plan);
        if let Some(id) = &self.key_id {
            text += &format!("[encryption]\nrequired_key = '{id}'\ndigest_key = '{id}'\n");
        }
        text += "[defaults]\nlease = '2s'\nmax_execution = '2s'\nanswer_within = '2s'\n";
        let defaults = [
            (self.shadow, "mode = 'shadow'\n"),
            (self.isolated, "isolate = 'credential'\n"),
            (self.account_scope, "scope = 'account'\n"),
            (plan.sets(Setting::Money), "money = true\n"),
            (plan.sets(Setting::Expire), "on_unknown = 'expire'\n"),
            (plan.sets(Setting::Wait), "wait = '300ms'\n"),
        ];
        text.extend(defaults.iter().filter(|(on, _)| *on).map(|(_, line)| *line));
        let routes = every().filter(|route| plan.has(Feature::Route(*route)));
        text.extend(routes.filter_map(|route| self.operation(plan, route, api)));
        text.extend(plan.sets(Setting::Expire).then(expiry::operation));
        text
    }

    fn callers(&self, plan: &Plan) -> String {
        let admin = digest(ADMIN);
        let mut text =
            format!("[[admin]]\nname = 'ops'\nrole = 'operator'\ntoken_sha256 = '{admin}'\n");
        for tenant in TENANTS {
            let digests =
                Vec::from_iter(self.api_keys.clone().map(|it| digest(api_key(tenant, it))));
            let home = if self.home && tenant == TENANTS[0] { "home = 'eu'\n" } else { "" };
            text += &format!(
                "[[tenant]]\nname = '{tenant}'\n{home}credentials = [{{ name = '{CREDENTIAL}', \
                 api_key_sha256 = {digests:?}, use = ['gateway', 'claims'] }}]\n"
            );
        }
        if plan.has(Feature::Caller(Caller::Passthrough)) {
            text += &tokens::auth_table(plan);
        }
        if plan.has(Feature::Caller(Caller::Proxy)) {
            text += &format!(
                "[auth.trusted_header]\nname = 'X-Tenant'\ncaller_header = 'X-User'\n\
                 secret_header = 'X-Secret'\nsecret_sha256 = '{}'\n",
                digest(PROXY_SECRET)
            );
        }
        text
    }

    fn operation(&self, plan: &Plan, route: Route, api: SocketAddr) -> Option<String> {
        let root = if self.sees_root_path(route) { ROOT_PATH } else { "" };
        let (name, path, settings) = (self.name(route)?, pattern(route), settings(route));
        let mut text =
            format!("[[operation]]\nmatch = 'POST {root}{path}'\nname = '{name}'\n{settings}\n");
        let more =
            [(Setting::Stored, "resume_for = '1h'\n"), (Setting::Early, "respond = 'early'\n")];
        text.extend(
            more.iter().filter(|it| route == Route::Journal && plan.sets(it.0)).map(|it| it.1),
        );
        if route == Route::Journal {
            let is_always = plan.sets(Setting::Always) && !self.old_release;
            text += if is_always { "journal = 'always'\n" } else { "journal = 'required'\n" };
        }
        // Only a derived key tells the users of one tenant apart in a lookup.
        let has_users = every().any(|it: Caller| it.names_users() && plan.has(Feature::Caller(it)));
        let derived = self.derived || (route == Route::Lookup && (has_users || self.isolated));
        if derived && self.scoped && plan.sets(Setting::Scoped) {
            text += "forward = { key = 'scoped' }\n";
        } else if derived {
            text += "forward = { key = 'derived' }\n";
        }
        if route == Route::Lookup {
            let key = if derived || plan.seed.is_multiple_of(2) { "upstream_key" } else { "key" };
            text += &format!(
                "[operation.reconcile]\nurl = 'http://{api}/lookup/{{tenant}}?key={{{key}}}'\n\
                 found = {{ '/data' = {{ empty = false }} }}\n\
                 not_found = {{ '/data' = {{ empty = true }} }}\n\
                 response = {{ status = 201, body = '/data/0' }}\n\
                 release_after = '1s'\nconfirmations = 2\nrate = 50\n"
            );
        }
        Some(text)
    }
}

fn settings(route: Route) -> &'static str {
    match route {
        Route::Path | Route::Grpc | Route::Lookup => "",
        Route::Host => "scope_by = ['host']",
        Route::Natural | Route::Mounted => "natural_key = ['/order_id']",
        // Without `money`, a request whose key cannot be read is documented to pass unprotected.
        Route::Field => "money = true\nkey_from = ['json:/request_id']",
        Route::Graphql => "money = true\nprofile = 'graphql'\nkey_from = ['/variables/key']",
        Route::Protobuf => "key_from = ['proto:1']",
        Route::JsonRpc => "profile = 'json-rpc'\nkey_from = ['/params/arguments/key']",
        Route::Event => "store = { release = { '/status' = 'RETRY' } }",
        Route::Takeover => {
            "on_unknown = 'takeover'\ndownstream = [{ idempotent = true, retention = '30d' }]"
        }
        Route::Journal => "on_unknown = 'resume'",
    }
}
