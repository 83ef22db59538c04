//! Names a route without the identifiers in its path, which may be personal or secret.

use std::fmt;
use std::hash::{Hash, Hasher};

use http::Method;
use serde::{Deserialize, Serialize};

use crate::config::{OperationSettings, Policy, RouteMatch, normalize_path, parse_unlisted};

/// The rest of a longer path becomes `{*rest}`.
const PATH_BYTES_MAX: usize = 120;

/// A client can invent a method of any length.
const METHOD_CHARS_MAX: usize = 16;

/// Random letters soon exceed these, and words hardly ever do.
const WORD_LETTERS_MAX: usize = 18;
const CONSONANTS_MAX: usize = 4;

/// Common names that look like identifiers.
const ODD_WORDS: [&str; 10] =
    ["2fa", "3ds", "a2a", "b2b", "https", "oauth2", "p2p", "s3", "saml2", "xmlrpc"];

/// The route on which a request was seen. The default stands for those that were not told apart.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Site {
    pub(crate) service: Option<String>,
    /// The path of the operation's `match`, one that a new operation could have, or a job's name.
    pub(crate) path: String,
    /// Empty for a job.
    pub(crate) method: String,
}

/// What a [`Site`] is made from. Those with the same hash give the same site.
#[derive(Clone, Copy)]
pub(crate) struct SiteRef<'a> {
    service: Option<&'a str>,
    method: &'a str,
    path: SitePath<'a>,
}

#[derive(Clone, Copy)]
enum SitePath<'a> {
    Listed(&'a str),
    /// As it was sent, with its identifiers.
    Unlisted(&'a str),
    Job(&'a str),
}

impl<'a> SiteRef<'a> {
    pub(crate) fn new(
        settings: &'a OperationSettings,
        service: Option<&'a str>,
        method: &'a str,
        path: &'a str,
    ) -> Self {
        match &settings.route {
            Some(route) => {
                let path = SitePath::Listed(route.path());
                Self { service, method: route.method().as_str(), path }
            }
            None => Self { service, method, path: SitePath::Unlisted(path) },
        }
    }

    /// For a claim or a record, of which only the operation is known.
    pub(crate) fn of_operation(route: &'a RouteMatch<'_>) -> Self {
        let name = route.name_in_policy();
        if route.settings.route.is_none() && parse_unlisted(name).is_none() {
            return Self { service: route.service, method: "", path: SitePath::Job(name) };
        }
        let (method, path) = name.split_once(' ').unwrap_or_default();
        Self::new(route.settings, route.service, method, path)
    }

    pub(crate) fn is_listed(self) -> bool {
        matches!(self.path, SitePath::Listed(_))
    }

    pub(crate) fn to_site(self) -> Site {
        let path = match self.path {
            SitePath::Listed(path) => path.to_owned(),
            SitePath::Unlisted(path) => masked(path),
            SitePath::Job(name) => name[..name.floor_char_boundary(PATH_BYTES_MAX)].to_owned(),
        };
        let method = self.method.chars().take(METHOD_CHARS_MAX).collect();
        Site { service: self.service.map(str::to_owned), path, method }
    }
}

impl Hash for SiteRef<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.service, self.method, self.is_listed()).hash(state);
        match self.path {
            SitePath::Listed(path) | SitePath::Job(path) => path.hash(state),
            // Only its normal form shows the segments of such a path.
            SitePath::Unlisted(path) if path.bytes().any(|byte| b"%;\\".contains(&byte)) => {
                masked(path).hash(state);
            }
            SitePath::Unlisted(path) => {
                for segment in path.split('/') {
                    match is_shown(segment) || matches!(segment, "." | "..") {
                        true => segment.hash(state),
                        false => ("{", custom_method(segment)).hash(state),
                    }
                }
            }
        }
    }
}

impl Site {
    pub(crate) fn new(
        settings: &OperationSettings,
        service: Option<&str>,
        method: &Method,
        path: &str,
    ) -> Self {
        SiteRef::new(settings, service, method.as_str(), path).to_site()
    }

    pub(crate) fn of_operation(route: &RouteMatch<'_>) -> Self {
        SiteRef::of_operation(route).to_site()
    }

    pub(crate) fn is_others(&self) -> bool {
        self.method.is_empty() && self.path.is_empty()
    }

    /// Whether a policy can list it.
    pub(crate) fn is_protectable(&self) -> bool {
        !matches!(&*self.method, "PUT" | "DELETE")
    }

    /// The name under which workers claim, if it is no route.
    pub(crate) fn job(&self) -> Option<&str> {
        (self.method.is_empty() && !self.is_others()).then_some(self.path.as_str())
    }

    /// The value of `match`, or the name of a job.
    pub(crate) fn route(&self) -> String {
        match self.job() {
            Some(name) => name.to_owned(),
            None if self.is_others() => "(other routes)".to_owned(),
            None => format!("{} {}", self.method, self.path),
        }
    }

    /// The route's operation under a policy, which may have changed since the route was seen.
    pub(crate) fn operation<'a>(&'a self, policy: &'a Policy) -> Option<RouteMatch<'a>> {
        if self.job().is_some() {
            return policy.named(&self.to_string());
        }

        // As a request's path, `/v1/{*rest}` would belong to `/v1/{id}`.
        let service = self.service.as_deref();
        let method = self.method.parse().ok()?;
        let listed = policy.listed_at(service, &method, &self.path);

        // A parameter such as `{id}` is a segment that only a parameter matches.
        Some(listed.unwrap_or_else(|| policy.matching_in(service, &method, &self.path)))
    }

    /// The settings of [`Self::operation`], or `None` if the policy exempts the route.
    pub(crate) fn settings<'a>(&'a self, policy: &'a Policy) -> Option<&'a OperationSettings> {
        let settings = self.operation(policy)?.settings;
        (!settings.is_exempt).then_some(&**settings)
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(service) = &self.service {
            write!(f, "{service}:")?;
        }
        f.write_str(&self.route())
    }
}

/// Replaces each segment that does not read like a name with a parameter.
fn masked(path: &str) -> String {
    let mut masked = String::new();
    let mut parameters = 0;
    for segment in normalize_path(path).split('/').skip(1) {
        let shown = if is_shown(segment) {
            segment.to_owned()
        } else {
            parameters += 1;
            parameter(segment, parameters)
        };
        if masked.len() + shown.len() >= PATH_BYTES_MAX {
            return masked + "/{*rest}";
        }
        masked.extend(["/", &shown]);
    }
    masked
}

/// Keeps a custom method, as in `7:cancel`, because it selects the handler.
fn parameter(segment: &str, number: usize) -> String {
    let name = if number == 1 { "{id}".to_owned() } else { format!("{{id{number}}}") };
    match custom_method(segment) {
        Some(verb) => format!("{name}:{verb}"),
        None => name,
    }
}

fn custom_method(segment: &str) -> Option<&str> {
    let (id, verb) = segment.rsplit_once(':')?;
    (!id.is_empty() && is_word(verb)).then_some(verb)
}

fn is_shown(segment: &str) -> bool {
    matches!(segment, "" | "-" | "_" | "~") || is_name(segment)
}

fn is_name(segment: &str) -> bool {
    segment.trim_start_matches(['_', '.']).split(['-', '_', '.', ':']).all(is_word)
}

/// Accepts `orders`, `createOrder` and `v1beta2`, but neither `ord7`, `QXBTA` nor `aZbQxk`.
fn is_word(text: &str) -> bool {
    if ODD_WORDS.contains(&text) {
        return true;
    }
    if !text.bytes().all(|byte| byte.is_ascii_alphabetic()) {
        return is_version(text);
    }

    let is_hexadecimal = text.len() >= 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let mut humps = text.as_bytes().chunk_by(|_, next| next.is_ascii_lowercase());
    let is_readable = |hump: &[u8]| {
        let is_vowel = |letter: &u8| b"aeiouy".contains(&letter.to_ascii_lowercase());
        let is_whole = hump.len() == text.len();
        hump.len() <= WORD_LETTERS_MAX
            && hump.split(is_vowel).all(|consonants| consonants.len() <= CONSONANTS_MAX)
            && (is_whole || (hump.len() > 1 && hump.iter().any(is_vowel)))
    };
    !text.is_empty() && !is_hexadecimal && humps.all(is_readable)
}

fn is_version(text: &str) -> bool {
    let is_digit = |c: char| c.is_ascii_digit();
    text.strip_prefix(['v', 'V']).is_some_and(|rest| {
        rest.matches(is_digit).count() <= 3
            && matches!(rest.trim_matches(is_digit), "" | "alpha" | "beta")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Route;

    #[test]
    fn names_are_kept() {
        for path in [
            "/",
            "/orders/-/insert",
            "/v1/payment_intents/",
            "/v1beta2/chat/completions",
            "/shop.v1.Orders/CreateOrder",
            "/wp-json/wc/v3/orders.json",
            "/oauth2/_bulk/jsonrpc/graphql/xmlrpc.php",
        ] {
            assert_eq!(masked(path), path);
        }
    }

    #[test]
    fn identifiers_become_the_parameters_of_a_valid_route() {
        for id in [
            "7",
            "cus_NffrFeUfNV2Hib",
            "pi_aZbQxkLmWqRt",
            "QXBTA",
            "0b9f1c52-7f0e-4c7e-9a55-6f3d2f1f8a11",
            "deadbeefcafe",
            "kqzjxwvbnmtr",
            "ann@example.com",
            "%22%0A",
            ":name",
        ] {
            let path = masked(&format!("/users/{id}/orders/8:cancel"));
            assert_eq!(path, "/users/{id}/orders/{id2}:cancel", "{id}");
            Route::parse(&format!("POST {path}")).unwrap();
        }
    }

    #[test]
    fn long_path_is_cut() {
        let path = masked(&"/orders".repeat(500));
        assert!(path.len() < 130 && path.ends_with("/orders/{*rest}"), "{path}");
    }
}
