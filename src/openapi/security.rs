//! Finds where an API's callers send their credentials.

use std::collections::BTreeSet;

use serde_json::Value;

use super::document::Parameter;
use super::keys::is_key_name;
use crate::net::header_roles::{Role, is_routine_cookie};

const AUTHORIZATION: &str = "header:Authorization";

/// What the security schemes and parameters of a document say about its callers.
#[derive(Debug, Default)]
pub(super) struct Security {
    /// The places that security schemes name, in the syntax of `from`.
    sources: BTreeSet<String>,
    /// Whether a security scheme names one of them.
    pub(super) is_declared: bool,
    /// Parameters that may be credentials. One that is none, such as the time of a sign-in, would
    /// make a retry look like another caller, so they are only suggested.
    guesses: BTreeSet<String>,
    /// Whether callers have tokens that `[auth.jwt]` may be able to verify.
    pub(super) has_tokens: bool,
    /// The schemes whose credential is neither a header nor a cookie.
    unreadable: Vec<String>,
    /// Headers that seem to select an account, in the syntax of `scope_by`.
    pub(super) accounts: BTreeSet<String>,
}

impl Security {
    pub(super) fn add_scheme(&mut self, name: &str, scheme: &Value) {
        let text = |field: &str| scheme[field].as_str().unwrap_or_default().trim();
        let word = |field: &str| text(field).to_ascii_lowercase();
        let (kind, place) = (word("type"), word("in"));
        let source = match (&*kind, &*place) {
            ("http" | "basic" | "oauth2" | "openidconnect", _) => AUTHORIZATION.to_owned(),
            ("apikey", place @ ("header" | "cookie")) => format!("{place}:{}", text("name")),
            _ => return self.unreadable.push(name.to_owned()),
        };
        self.has_tokens |=
            matches!(&*kind, "oauth2" | "openidconnect") || word("bearerFormat") == "jwt";
        self.is_declared = true;
        self.sources.insert(source);
    }

    /// Frameworks list a credential that the handler reads by itself as an ordinary parameter.
    pub(super) fn add_parameter(&mut self, parameter: &Parameter<'_>) {
        let Parameter { place, name, .. } = parameter;
        if is_key_name(name) {
            return;
        }
        match (*place, Role::of_header(&name.to_ascii_lowercase())) {
            ("header", Some(Role::Credential)) => self.guess(format!("header:{name}")),
            ("header", Some(Role::Account)) => _ = self.accounts.insert(format!("header:{name}")),
            // Any other cookie may be a session.
            ("cookie", _) if !is_routine_cookie(name) => self.guess(format!("cookie:{name}")),
            _ => {}
        }
    }

    fn guess(&mut self, source: String) {
        let is_same = |known: &str| known.eq_ignore_ascii_case(&source);
        let is_known = self.sources().into_iter().any(is_same)
            || self.guesses.iter().any(|guess| is_same(guess));
        if !is_known {
            self.guesses.insert(source);
        }
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let schemes = self.unreadable.iter().map(|name| {
            format!(
                "the scheme {name:?} has no \"type\" and \"in\" that name a header or cookie; if \
                 clients use it, let a proxy name them with [auth.trusted_header]"
            )
        });
        let guesses = self.guesses.iter().map(|source| {
            format!(
                "no security scheme declares \"{source}\"; if it identifies a user, add it to \
                 \"from\""
            )
        });
        schemes.chain(guesses)
    }

    /// The value of `from`. Without a scheme, it is that setting's default.
    pub(super) fn sources(&self) -> BTreeSet<&str> {
        let default = (!self.is_declared).then_some(AUTHORIZATION);
        self.sources.iter().map(String::as_str).chain(default).collect()
    }
}
