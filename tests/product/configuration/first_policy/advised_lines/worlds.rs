//! A policy for each kind of authentication. None of them runs a retry twice as it stands.

use std::fs;

use serde_json::json;

use super::shop::Shop;
use super::with_admin;
use crate::support::policy::digest;
use crate::support::repetitions;
use crate::support::signer::Key;

/// Routes whose settings a careless line would undo.
const CROWD: &str = "
[[operation]]
match = 'POST /basket'
tenant = 'guests'
[[operation]]
match = 'POST /paypal'
profile = 'paypal'
retention = '3d'
[[operation]]
match = 'POST /invoices'
natural_key = ['/params/order']
[[operation]]
match = 'POST /{shop}/pay'
headers = ['X-Own-Key']
";

const ACCOUNT: &str = "[defaults]\nscope = 'account'\n";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    Stable,
    Mixed,
    Rotating,
    Forward,
    Jwt,
    ApiKeys,
    Proxy,
}

pub(super) struct World {
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) policy: String,
    /// Whether it has the routes of [`CROWD`]. Otherwise, all its routes share their keys.
    pub(super) is_crowded: bool,
    /// Whether `from` lists the session's cookie.
    pub(super) has_sessions: bool,
    /// Whether two callers get each other's responses, as the policy intends.
    pub(super) shares_keys: bool,
    /// The routes on which retries follow every change.
    pub(super) bystanders: &'static [&'static str],
}

pub(super) fn all(shop: &Shop) -> Vec<World> {
    let keys = json!({ "keys": [Key::ec().jwk("k")] });
    fs::write(shop.folder.path().join("jwks.json"), keys.to_string()).unwrap();

    let worlds = [
        ("stable", Kind::Stable, false),
        ("mixed", Kind::Mixed, false),
        ("rotating", Kind::Rotating, false),
        ("rotating", Kind::Rotating, true),
        ("forward", Kind::Forward, false),
        ("jwt", Kind::Jwt, true),
        ("API keys", Kind::ApiKeys, false),
        ("trusted proxy", Kind::Proxy, false),
        // Only with EXHAUSTIVE=1.
        ("stable", Kind::Stable, true),
        ("forward", Kind::Forward, true),
    ];
    let worlds = worlds.into_iter().take(repetitions(8, 10));
    worlds.map(|(name, kind, is_crowded)| World::new(shop, name, kind, is_crowded)).collect()
}

impl Kind {
    pub(super) fn delegates(self) -> bool {
        !matches!(self, Self::Jwt | Self::ApiKeys | Self::Proxy)
    }
}

impl World {
    fn new(shop: &Shop, name: &str, kind: Kind, is_crowded: bool) -> Self {
        // With a cookie in `from`, the crowd's guests would run twice before any advice.
        let has_sessions = kind.delegates() && !is_crowded;
        let session = if has_sessions { ", 'cookie:session'" } else { "" };
        let delegated = format!("tenant = 'app'\nfrom = ['header:Authorization'{session}]\n");
        let api_key = |user| {
            let digest = digest(&format!("{user}-0"));
            format!("{{ name = '{user}', api_key_sha256 = '{digest}', use = ['gateway'] }}")
        };
        let auth = match kind {
            Kind::Stable | Kind::Mixed | Kind::Rotating => {
                format!("[auth.passthrough]\ncredentials = '{name}'\n{delegated}")
            }
            Kind::Forward => format!(
                "[auth.forward]\nurl = '/me'\ncaller = 'json:/id'\ntimeout = '30s'\n{delegated}"
            ),
            Kind::Jwt => format!(
                "[auth.jwt]\nissuer = 'i'\naudience = 'a'\ntenant = 't'\njwks_file = '{}'\n",
                shop.folder.path().join("jwks.json").display()
            ),
            Kind::ApiKeys => format!(
                "[[tenant]]\nname = 't'\ncredentials = [{}, {}]\n",
                api_key("ann"),
                api_key("bob")
            ),
            Kind::Proxy => format!(
                "[auth.trusted_header]\nname = 'X-Tenant'\ncaller_header = 'X-User'\n\
                 secret_header = 'X-Secret'\nsecret_sha256 = '{}'\n",
                digest("proxy")
            ),
        };

        let (suffix, rest, bystanders): (_, _, &[_]) = match is_crowded {
            true => {
                (", crowded", CROWD, &["/orders", "/basket", "/paypal", "/invoices", "/v1/pay"])
            }
            false => ("", ACCOUNT, &["/orders"]),
        };
        Self {
            name: format!("{name}{suffix}"),
            kind,
            policy: with_admin(&[&auth, rest].concat()),
            is_crowded,
            has_sessions,
            shares_keys: matches!(kind, Kind::Jwt | Kind::ApiKeys),
            bystanders,
        }
    }

    /// A user's headers, after this many renewals of a token that the mode allows to change.
    pub(super) fn credential(&self, user: &str, renewals: u64) -> Vec<(&'static str, String)> {
        let token = match self.kind {
            Kind::Stable | Kind::Mixed | Kind::ApiKeys => format!("{user}-0"),
            Kind::Rotating | Kind::Forward => format!("{user}-{renewals}"),
            Kind::Jwt => {
                let expiry = 4_102_444_800 + renewals;
                let claims = json!({ "iss": "i", "aud": "a", "sub": user, "exp": expiry });
                Key::ec().sign(Some("k"), &claims)
            }
            Kind::Proxy => {
                let headers = [("x-tenant", "t"), ("x-user", user), ("x-secret", "proxy")];
                return headers.map(|(name, value)| (name, value.to_owned())).into();
            }
        };
        vec![("authorization", format!("Bearer {token}"))]
    }
}
