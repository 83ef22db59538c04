//! Selects and hashes the parts of a request that make its context.

use std::collections::BTreeMap;

use cluster::features::REQUEST_CONTEXT;
use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderName};
use ring::digest::{self, SHA256};
use ring::hmac::{self, HMAC_SHA256};

use super::{Context, Coverage, Hash, IGNORED, Label, Part, hosts};
use crate::auth::tenant::{cookies, may_hold_credential};
use crate::config::policy::reserved::{
    ABSENT_CREDENTIAL, ANONYMOUS_CREDENTIAL, CALLER_PREFIX, JWT_PREFIX, PASSTHROUGH_PREFIX,
    TRUSTED_CREDENTIAL,
};
use crate::config::{CallerKind, CredentialSource, Ignored, Rotation, RouteMatch};
use crate::net::header_roles::{Role, is_session_cookie, is_transit_cookie, is_transit_header};
use crate::problem::Problem;
use crate::request::naming::NamedRecord;
use crate::schemes::ClusterPolicy;
use crate::store::Store;

/// The most entries of one request. With the limit below, they keep a record small.
const ENTRIES_MAX: usize = 48;

/// The most bytes of a name that a record keeps or an error shows.
const NAME_BYTES_MAX: usize = 64;

/// The values of each part, before they are hashed. A part without any is ignored.
type Values<'a> = BTreeMap<(Part, &'a [u8]), Vec<&'a [u8]>>;

/// Finds the context of a request for `record`.
pub(crate) struct Collector<'a> {
    pub(crate) policy: &'a ClusterPolicy,
    pub(crate) route: &'a RouteMatch<'a>,
    pub(crate) record: &'a NamedRecord,
    pub(crate) store: &'a Store,
}

impl Collector<'_> {
    /// The context of a client's request, if it is compared.
    ///
    /// # Errors
    ///
    /// If the key for hashing credentials is unavailable, or if the request is anonymous and some
    /// member of the cluster could replay its response to anyone.
    pub(crate) async fn of_request(&self, headers: &HeaderMap) -> Result<Option<Context>, Problem> {
        let coverage = self.coverage();
        if coverage == Coverage::Everything && !self.store.supports(REQUEST_CONTEXT) {
            return Err(Problem::unavailable(
                "a key on a request without a credential needs every node and gateway to be \
                 upgraded; the request was not executed, retry later",
            ));
        }
        self.collect(headers, coverage).await
    }

    /// The context of an imported request, of which only these headers are known.
    ///
    /// # Errors
    ///
    /// If the key for hashing credentials is unavailable.
    pub(crate) async fn of_import(&self, headers: &HeaderMap) -> Result<Option<Context>, Problem> {
        let context = self.collect(headers, self.coverage().min(Coverage::Credentials)).await?;
        let known = context.filter(|it| it.entries.values().any(|hash| *hash != IGNORED));
        Ok(known.map(|context| Context { is_partial: true, ..context }))
    }

    async fn collect(
        &self,
        headers: &HeaderMap,
        coverage: Coverage,
    ) -> Result<Option<Context>, Problem> {
        // The sender of a webhook may sign each delivery anew, and send it by another way.
        let settings = self.route.settings;
        if settings.is_webhook() || !self.store.supports(REQUEST_CONTEXT) {
            return Ok(None);
        }

        let compares_host = !settings.ignored.contains(&Ignored::Host);
        let host = compares_host.then(|| hosts::compared(headers, self.store)).flatten();
        let mut context = Context::empty(coverage);
        let mut values = self.values(headers, &mut context);
        if let Some(host) = &host {
            let region = hosts::own_region(self.store);
            values.insert((Part::Host, region.as_bytes()), vec![host.as_bytes()]);
        }
        if let Some(subject) = self.shared_subject() {
            values.insert((Part::Subject, &[]), vec![subject.as_bytes()]);
        }

        let has_secret = values.keys().any(|(part, _)| part.coverage() > Coverage::Accounts);
        let key = if has_secret { Some(self.store.credential_key().await?) } else { None };
        self.add_hashes(&mut context, values, key);
        Ok(Some(context))
    }

    /// It depends on the record's caller, whom a previous key scheme may have identified.
    fn coverage(&self) -> Coverage {
        let credential = &*self.record.identity.credential;
        let is_user = [JWT_PREFIX, CALLER_PREFIX].iter().any(|it| credential.starts_with(it));
        let is_shared_on_purpose = self.route.settings.callers.shares_keys && self.is_verified();
        match credential {
            ABSENT_CREDENTIAL => Coverage::Everything,
            _ if is_user || is_shared_on_purpose => Coverage::Accounts,
            _ => Coverage::Credentials,
        }
    }

    fn is_verified(&self) -> bool {
        let credential = &*self.record.identity.credential;
        credential != ANONYMOUS_CREDENTIAL && !credential.starts_with(PASSTHROUGH_PREFIX)
    }

    /// The subject of a JWT whose user shares keys with others, although the policy does not say
    /// so.
    fn shared_subject(&self) -> Option<&str> {
        let subject = self.record.identity.credential.strip_prefix(JWT_PREFIX)?;
        let has_own_keys = || self.record.name.scope().is_some_and(|it| it.credential.is_some());
        (!self.route.settings.callers.shares_keys && !has_own_keys()).then_some(subject)
    }

    /// Also tells `context` which headers are oncegate's own.
    fn values<'h>(&'h self, headers: &'h HeaderMap, context: &mut Context) -> Values<'h> {
        let coverage = context.coverage;
        let mut values = Values::new();
        for name in headers.keys() {
            let Some(part) = header_part(name.as_str(), coverage) else { continue };
            if self.is_api_key(name, headers) {
                continue;
            }
            let is_key = self.route.settings.key_headers().any(|it| it == name);
            if is_key || is_of_proxy(self.policy, name) {
                context.ours.insert(label(part, name.as_ref()));
                continue;
            }
            if self.was_ours(name) {
                values.insert((part, name.as_ref()), Vec::new());
                continue;
            }

            // A proxy may join the lines of a header.
            let lines = headers.get_all(name).into_iter();
            let elements = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
            let elements = Vec::from_iter(elements.map(<[u8]>::trim_ascii));
            // As in `scope_by`, an empty value selects no account.
            if part != Part::Account || elements != [b""] {
                values.insert((part, name.as_ref()), elements);
            }
        }
        for (name, pair) in cookies(headers).take_while(|_| coverage > Coverage::Accounts) {
            if let Some(part) = self.cookie_part(name, coverage) {
                let pairs = values.entry((part, name)).or_default();
                pairs.extend((!self.is_bound_piece(name)).then_some(pair));
            }
        }

        for ignored in &self.route.settings.ignored {
            let label = match ignored {
                Ignored::Header(name) if name == COOKIE => {
                    values.retain(|(part, _), _| !part.is_cookie());
                    Some((Part::AllCookies, &[][..]))
                }
                Ignored::Header(name) => {
                    header_part(name.as_str(), coverage).zip(Some(name.as_ref()))
                }
                Ignored::Cookie(name) => {
                    self.cookie_part(name.as_bytes(), coverage).zip(Some(name.as_bytes()))
                }
                Ignored::Host => None,
            };
            let covered = label.filter(|(part, _)| part.coverage() <= coverage);
            values.extend(covered.map(|label| (label, Vec::new())));
        }
        values
    }

    /// Whether the header holds the caller's listed API key, which a rotation may replace.
    fn is_api_key(&self, name: &HeaderName, headers: &HeaderMap) -> bool {
        let header = match headers.contains_key(AUTHORIZATION) {
            true => &AUTHORIZATION,
            false => self.policy.auth.api_key_header(),
        };
        let credential = &*self.record.identity.credential;
        name == header && self.is_verified() && credential != TRUSTED_CREDENTIAL
    }

    /// Whether a previous key scheme has read the header, so that its records lack it.
    fn was_ours(&self, name: &HeaderName) -> bool {
        self.policy.with_former().skip(1).any(|policy| {
            is_of_proxy(policy, name) || policy.with_unlisted().any(|it| it.headers.contains(name))
        })
    }

    /// Whether the caller's name or fingerprint covers this piece of a listed cookie, if that is in
    /// use. Browsers keep the pieces of an earlier session.
    fn is_bound_piece(&self, name: &[u8]) -> bool {
        let sources = self.policy.auth.delegated_sources();
        let is_piece = may_hold_credential(sources, name)
            && !sources.iter().any(|source| source.reads_cookie(name));
        let credential = &*self.record.identity.credential;
        let is_by_header = self.policy.auth.rotation() == Some(Rotation::Mixed)
            && self.route.caller_kind(credential) == CallerKind::Stable;
        is_piece && !self.is_verified() && !is_by_header && credential != ABSENT_CREDENTIAL
    }

    fn cookie_part(&self, name: &[u8], coverage: Coverage) -> Option<Part> {
        // In this mode, the cookies in `from` are no part of a credential that has a header.
        let auth = &self.policy.auth;
        let is_listed = || {
            let mut named = auth.delegated_sources().chunks(1);
            auth.rotation() == Some(Rotation::Mixed)
                && named
                    .any(|it| it != [CredentialSource::AllCookies] && may_hold_credential(it, name))
        };

        let text = String::from_utf8_lossy(name);
        if is_session_cookie(&text) {
            return Some(Part::SessionCookie);
        }
        if is_listed() {
            return Some(Part::ListedCookie);
        }
        (coverage == Coverage::Everything && !is_transit_cookie(&text)).then_some(Part::OtherCookie)
    }

    /// A password can be guessed from its hash, so `key` protects what may be a credential. The
    /// record's name keeps the hashes of one caller from being linked.
    fn add_hashes(&self, context: &mut Context, values: Values<'_>, key: Option<[u8; 32]>) {
        if values.is_empty() {
            return;
        }
        let key = key.map(|key| hmac::Key::new(HMAC_SHA256, &key));
        let salt = self.record.name.with_home(None);

        let mut rest = Vec::new();
        let mut room = ENTRIES_MAX;
        for ((part, name), values) in values {
            let label = label(part, name);
            if values.is_empty() {
                context.entries.insert(label, IGNORED);
                continue;
            }

            let mut hash = digest_of([salt.as_bytes(), name].into_iter().chain(values));
            if let Some(key) = key.as_ref().filter(|_| part.coverage() > Coverage::Accounts) {
                hash = short(hmac::sign(key, &hash).as_ref());
            }
            if room == 0 {
                rest.push(hash);
                continue;
            }
            room -= 1;
            if part.is_cookie() || part == Part::OtherHeader {
                let shown = String::from_utf8_lossy(&name[..name.len().min(NAME_BYTES_MAX)]);
                context.names.insert(label.clone(), shown.into_owned());
            }
            context.entries.insert(label, hash);
        }
        if !rest.is_empty() {
            context.entries.insert((Part::Rest, Vec::new()), digest_of([rest.as_flattened()]));
        }
    }
}

/// Whether a trusted proxy sets the header. It names a record, or holds a secret that is rotated.
fn is_of_proxy(policy: &ClusterPolicy, name: &HeaderName) -> bool {
    policy.auth.headers().chain(policy.auth.trusted_caller()).any(|it| it == name)
}

fn header_part(name: &str, coverage: Coverage) -> Option<Part> {
    let part = match Role::of_header(name) {
        Some(Role::Account) => Part::Account,
        Some(Role::DryRun) => Part::DryRun,
        Some(Role::Credential) => Part::Credential,
        _ if coverage < Coverage::Everything || name == COOKIE || is_transit_header(name) => {
            return None;
        }
        // The fence and the like come from a gateway in front.
        _ if name.starts_with("idempotency-") => return None,
        _ => Part::OtherHeader,
    };
    (part.coverage() <= coverage).then_some(part)
}

fn label(part: Part, name: &[u8]) -> Label {
    let is_in_table = matches!(part, Part::Account | Part::DryRun | Part::Credential);
    let label = match name.len() {
        0 => Vec::new(),
        ..=NAME_BYTES_MAX if is_in_table => name.to_vec(),
        // No header's name has this byte.
        _ => [&[0], &digest_of([name])[..]].concat(),
    };
    (part, label)
}

fn digest_of<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Hash {
    let mut digest = digest::Context::new(&SHA256);
    for part in parts {
        digest.update(&(part.len() as u64).to_be_bytes());
        digest.update(part);
    }
    short(digest.finish().as_ref())
}

fn short(digest: &[u8]) -> Hash {
    *digest.first_chunk().expect("SHA-256 has 32 bytes")
}
