//! The policies that the property test draws.

use std::net::SocketAddr;

use rand::RngExt;
use rand::rngs::StdRng;

use super::clients::Client;
use super::layouts::Layout;
use crate::access::encryption::KEY_ID;
use crate::support::policy::{admin, digest};

/// The alternatives of each setting that takes part in naming.
const AUTH: [Auth; 8] = [
    Auth::Keys,
    Auth::MovedKeys,
    Auth::Proxy,
    Auth::ProxyWithUsers,
    Auth::Passthrough("stable"),
    Auth::Passthrough("rotating"),
    Auth::Passthrough("mixed"),
    Auth::Forward,
];
const TENANT_CLAIM: [&str; 3] = ["", "tid", "org"];
const NAME: [&str; 3] = ["", "pay", "charge"];
/// With a root path, the route matches only the requests of [`Client::MountedUser`].
const ROOT: [&str; 3] = ["", "", "/api"];
const PROFILE: [&str; 3] = ["", "", "profile = 'graphql'"];
const ISOLATE: [&str; 2] = ["", "isolate = 'credential'"];
const SCOPE: [&str; 2] = ["", "scope = 'account'"];
const SCOPE_BY: [&str; 4] = ["", "'header:X-Account'", "'path:id'", "'host', 'json:/shop'"];
const KEY: [&str; 5] = [
    "",
    "headers = ['X-Request-Key']",
    "headers = ['X-Unused']\nkey_from = ['query:key']",
    "natural_key = ['/order']",
    "natural_key = ['path:id', '/order']",
];
const GUESTS: [&str; 3] = ["", "guests", "visitors"];
const SERVICE: [&str; 3] = ["", "ledgers", "books"];
const APPLICATION: [&str; 2] = ["app", "backend"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Auth {
    Keys,
    MovedKeys,
    Proxy,
    ProxyWithUsers,
    Passthrough(&'static str),
    Forward,
}

/// One alternative of each setting.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    auth: Auth,
    tenant_claim: &'static str,
    /// The route's operation; empty if it is unlisted, and has none of the next six settings.
    name: &'static str,
    root: &'static str,
    profile: &'static str,
    scope: &'static str,
    scope_by: &'static str,
    key: &'static str,
    guests: &'static str,
    isolate: &'static str,
    service: &'static str,
    /// The tenant of the workers and the middleware.
    pub(super) application: &'static str,
    digests: bool,
    /// Only imports and workers have real records in shadow mode.
    pub(super) is_shadow: bool,
    /// The name and secret of a credential of the tenant `a` that no other policy has.
    pub(super) newcomer: String,
    pub(super) layout: Layout,
}

fn pick<T: Copy>(random: &mut StdRng, all: &[T]) -> T {
    all[random.random_range(0..all.len())]
}

impl Settings {
    pub(super) fn draw(random: &mut StdRng) -> Self {
        Self {
            auth: pick(random, &AUTH),
            tenant_claim: pick(random, &TENANT_CLAIM),
            name: pick(random, &NAME),
            root: pick(random, &ROOT),
            profile: pick(random, &PROFILE),
            scope: pick(random, &SCOPE),
            scope_by: pick(random, &SCOPE_BY),
            key: pick(random, &KEY),
            guests: pick(random, &GUESTS),
            isolate: pick(random, &ISOLATE),
            service: pick(random, &SERVICE),
            application: pick(random, &APPLICATION),
            digests: random.random(),
            is_shadow: random.random(),
            newcomer: "newcomer".to_owned(),
            layout: Layout::default(),
        }
    }

    /// Draws about a third of the settings again, or only the route.
    pub(super) fn changed(&self, random: &mut StdRng) -> Self {
        let other = Self::draw(random);
        if random.random_ratio(1, 3) {
            return Self { name: other.name, root: other.root, ..self.clone() };
        }
        let mut either = |own, drawn| if random.random_ratio(1, 3) { drawn } else { own };
        Self {
            auth: either(self, &other).auth,
            tenant_claim: either(self, &other).tenant_claim,
            name: either(self, &other).name,
            root: either(self, &other).root,
            profile: either(self, &other).profile,
            scope: either(self, &other).scope,
            scope_by: either(self, &other).scope_by,
            key: either(self, &other).key,
            guests: either(self, &other).guests,
            isolate: either(self, &other).isolate,
            service: either(self, &other).service,
            application: either(self, &other).application,
            digests: either(self, &other).digests,
            ..self.clone()
        }
    }

    /// Whether the client's credential is valid.
    pub(super) fn accepts(&self, client: Client) -> bool {
        match client {
            Client::Guest => self.is_listed() && !self.guests.is_empty(),
            Client::Token => {
                !self.tenant_claim.is_empty() || !matches!(self.auth, Auth::Keys | Auth::MovedKeys)
            }
            _ => true,
        }
    }

    fn is_listed(&self) -> bool {
        !self.name.is_empty() && self.root.is_empty()
    }

    pub(super) fn has_natural_keys(&self) -> bool {
        self.is_listed() && self.key.starts_with("natural_key")
    }

    /// Whether a request needs a JSON body.
    pub(super) fn reads_json(&self) -> bool {
        let has_json = !self.profile.is_empty() || self.scope_by.contains("json:");
        self.has_natural_keys() || (self.is_listed() && has_json)
    }

    /// Whether the host takes part in naming a key of the usual header.
    pub(super) fn scopes_by_host(&self) -> bool {
        self.is_listed() && self.key.is_empty() && self.scope_by.contains("host")
    }

    pub(super) fn isolates_api_keys(&self) -> bool {
        !self.isolate.is_empty() && !matches!(self.auth, Auth::Proxy)
    }

    pub(super) fn swaps_keys(&self) -> bool {
        self.auth == Auth::MovedKeys
    }

    /// The route's operation, as a worker names it.
    pub(super) fn operation(&self, path: &str) -> String {
        let name = if self.is_listed() { self.name.to_owned() } else { format!("POST {path}") };
        if self.service.is_empty() { name } else { format!("{}:{name}", self.service) }
    }

    /// Whether a worker's key and sub-account are all that names its record.
    pub(super) fn has_plain_keys(&self) -> bool {
        !self.is_listed() || (self.key.is_empty() && self.scope_by.is_empty())
    }

    pub(super) fn render(&self, mode: &str, auth_endpoint: SocketAddr) -> String {
        let Self { tenant_claim, name, scope, scope_by, key, guests, isolate, service, .. } = self;
        let (root, profile) = (self.root, self.profile);
        let isolate = if matches!(self.auth, Auth::Proxy) { "isolate = 'tenant'" } else { isolate };
        let mode = if self.is_shadow { "shadow" } else { mode };
        let mut text = admin("ops", "operator") + &self.auth(auth_endpoint);
        text += &tenant(self.application, "claims", &[("server", "application")]);
        text += &format!("[defaults]\nmode = '{mode}'\nlease = '30s'\n{isolate}\n");
        if !tenant_claim.is_empty() {
            text += &format!(
                "[auth.jwt]\nissuer = 'https://id.example'\naudience = 'payments'\n\
                 jwks_file = 'jwks.json'\ntenant_claim = '{tenant_claim}'\n"
            );
        }
        if !service.is_empty() {
            text += &format!("[[service]]\nname = '{service}'\npath = '/ledgers'\n");
        }
        if self.digests {
            text += &format!("[encryption]\ndigest_key = '{KEY_ID}'\n");
        }
        if !name.is_empty() {
            let guests =
                if guests.is_empty() { String::new() } else { format!("tenant = '{guests}'") };
            text += &format!(
                "[[operation]]\nmatch = 'POST {root}/ledgers/{{id}}/pay'\nname = '{name}'\n\
                 {scope}\nscope_by = [{scope_by}]\n{key}\n{guests}\n{profile}\n"
            );
        }
        self.layout.render(text)
    }

    fn auth(&self, endpoint: SocketAddr) -> String {
        let newcomer = (&*self.newcomer, &*self.newcomer);
        let keys = tenant("a", "gateway", &[("alice", "Alice"), ("bob", "Bob"), newcomer])
            + &tenant("c", "gateway", &[("carol", "Carol")]);
        let proxy = format!(
            "[auth.trusted_header]\nname = 'X-Tenant'\nsecret_header = 'X-Secret'\n\
             secret_sha256 = '{}'\n",
            digest("proxy")
        );
        let methods = match self.auth {
            Auth::Keys => keys,
            // Carol gets the names that Alice had.
            Auth::MovedKeys => {
                tenant("a", "gateway", &[("alice", "Carol"), newcomer])
                    + &tenant("b", "gateway", &[("web", "Bob")])
                    + &tenant("c", "gateway", &[("carol", "Alice")])
            }
            Auth::Proxy => keys + &proxy,
            Auth::ProxyWithUsers => proxy + "caller_header = 'X-User'\n",
            Auth::Passthrough(mode) => {
                format!("[auth.passthrough]\ntenant = 'users'\ncredentials = '{mode}'\n")
            }
            Auth::Forward => format!(
                "[auth.forward]\nurl = 'http://{endpoint}/'\ntenant = 'users'\n\
                 caller_header = 'X-User'\n"
            ),
        };
        match self.auth {
            // The last of these admits no API key of another tenant.
            Auth::Keys | Auth::MovedKeys | Auth::Proxy | Auth::Passthrough("rotating") => methods,
            _ => methods + &tenant("a", "gateway", &[newcomer]),
        }
    }
}

/// A tenant whose credentials have these names and secrets.
fn tenant(name: &str, usage: &str, credentials: &[(&str, &str)]) -> String {
    let credentials = credentials.iter().map(|(name, secret)| {
        format!("{{ name = '{name}', api_key_sha256 = '{}', use = ['{usage}'] }}", digest(secret))
    });
    format!(
        "[[tenant]]\nname = '{name}'\ncredentials = [{}]\n",
        Vec::from_iter(credentials).join(", ")
    )
}
