//! Selects and hashes the parts of a request that make its context.

use std::collections::BTreeMap;

use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderName};
use ring::digest::{self, SHA256};
use ring::hmac;

use super::sender::{Sender, is_verified};
use super::{Context, Coverage, Hash, IGNORED, Label, Part};
use crate::auth::tenant::{cookies, may_hold_credential};
use crate::config::keyring::CredentialKey;
use crate::config::policy::reserved::{ABSENT_CREDENTIAL, JWT_PREFIX, TRUSTED_CREDENTIAL, is_user};
use crate::config::{CallerKind, CredentialSource, Ignored, Rotation};
use crate::net::header_roles::{Role, Table, has_credential_word};
use crate::schemes::ClusterPolicy;

/// The most entries of one request. With the limit below, they keep a record small.
const ENTRIES_MAX: usize = 48;

/// The most bytes of a name that a record keeps or an error shows.
const NAME_BYTES_MAX: usize = 64;

const PREFER: &str = "prefer";

/// The preference that makes a request to PostgREST a dry run.
const ROLLBACK: &[u8] = b"tx=rollback";

/// The values of each part, before they are hashed. A part without any is ignored.
type Values<'a> = BTreeMap<(Part, &'a [u8]), Vec<&'a [u8]>>;

/// The values that are compared, and a context that has none of their hashes yet.
pub(super) struct Selection<'a> {
    values: Values<'a>,
    context: Context,
}

impl Selection<'_> {
    pub(super) fn has_secret(&self) -> bool {
        self.values.keys().any(|(part, _)| part.is_secret())
    }
}

/// Reads one request under one table of names. This is pure.
#[derive(Clone, Copy)]
pub(super) struct Collector<'a> {
    pub(super) sender: &'a Sender,
    pub(super) headers: &'a HeaderMap,
    pub(super) table: Table,
}

impl<'a> Collector<'a> {
    pub(super) fn select(self) -> Selection<'a> {
        let Self { sender, table, .. } = self;
        let mut context = Context::empty(sender.coverage, table);
        let mut values = Values::new();
        self.add_headers(&mut values, &mut context);
        self.add_cookies(&mut values);
        self.add_ignored(&mut values);
        self.add_subject(&mut values, &mut context);

        if let Some((region, host)) = &sender.host {
            // Many sites redirect from one of these two names to the other.
            let bare = host.strip_prefix("www.").filter(|_| table >= Table::SECOND);
            values.insert((Part::Host, region.as_bytes()), vec![bare.unwrap_or(host).as_bytes()]);
        }
        Selection { values, context }
    }

    /// Also tells `context` which headers are oncegate's own.
    fn add_headers(self, values: &mut Values<'a>, context: &mut Context) {
        let Sender { policy, settings, .. } = self.sender;
        for name in self.headers.keys() {
            let Some(part) = self.header_part(name.as_str()) else { continue };
            if self.is_api_key(name) {
                continue;
            }
            if settings.key_headers().any(|it| it == name) || is_of_proxy(policy, name) {
                context.ours.insert(label(part, name.as_ref()));
                continue;
            }
            if self.was_ours(name) {
                values.insert((part, name.as_ref()), Vec::new());
                continue;
            }

            let elements = Vec::from_iter(self.elements(name.as_str()));
            // As in `scope_by`, an empty value selects no account.
            if part != Part::Account || elements != [b""] {
                values.insert((part, name.as_ref()), elements);
            }
        }
        if self.table >= Table::SECOND && self.elements(PREFER).any(is_rollback) {
            values.insert((Part::DryRun, PREFER.as_bytes()), vec![ROLLBACK]);
        }
    }

    /// A proxy may join the lines of a header.
    fn elements(self, name: &str) -> impl Iterator<Item = &'a [u8]> {
        let lines = self.headers.get_all(name).into_iter();
        lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
    }

    fn add_cookies(self, values: &mut Values<'a>) {
        if self.sender.coverage == Coverage::Accounts {
            return;
        }
        for (name, pair) in cookies(self.headers) {
            if let Some(part) = self.cookie_part(name) {
                let pairs = values.entry((part, name)).or_default();
                pairs.extend((!self.is_bound_piece(name)).then_some(pair));
            }
        }
    }

    fn add_ignored(self, values: &mut Values<'a>) {
        for ignored in &self.sender.settings.ignored {
            let label = match ignored {
                Ignored::Header(name) if name == COOKIE => {
                    values.retain(|(part, _), _| !part.is_cookie());
                    Some((Part::AllCookies, &[][..]))
                }
                Ignored::Header(name) => {
                    if name == PREFER && self.table >= Table::SECOND {
                        values.insert((Part::DryRun, name.as_ref()), Vec::new());
                    }
                    self.header_part(name.as_str()).zip(Some(name.as_ref()))
                }
                Ignored::Cookie(name) => {
                    self.cookie_part(name.as_bytes()).zip(Some(name.as_bytes()))
                }
                Ignored::Host => None,
            };
            let covered = label.filter(|(part, _)| part.coverage() <= self.sender.coverage);
            values.extend(covered.map(|label| (label, Vec::new())));
        }
    }

    /// Adds the name of a user who has no keys of their own.
    fn add_subject(self, values: &mut Values<'a>, context: &mut Context) {
        let Sender { credential, kind, name, policy, settings, .. } = self.sender;
        let is_named = *kind == CallerKind::Named;
        // Such a route has to share its keys, and that is no reason to share responses.
        let is_beside_guests = is_named && policy.auth.needs_shared_keys(&settings.callers);
        let shares_responses = settings.callers.shares_keys && !is_beside_guests;
        context.ignores_subject = shares_responses;

        let subject = match credential.strip_prefix(JWT_PREFIX) {
            _ if self.table == Table::FIRST && shares_responses => return,
            Some(subject) => subject,
            None if is_beside_guests || (is_named && self.table >= Table::SECOND) => credential,
            None => return,
        };
        if name.scope().is_none_or(|scope| scope.credential.is_none()) {
            let compared = (!shares_responses).then_some(subject.as_bytes());
            values.insert((Part::Subject, &[]), Vec::from_iter(compared));
        }
    }

    /// Whether the header holds the caller's listed API key, which a rotation may replace.
    fn is_api_key(self, name: &HeaderName) -> bool {
        let header = match self.headers.contains_key(AUTHORIZATION) {
            true => &AUTHORIZATION,
            false => self.sender.policy.auth.api_key_header(),
        };
        let credential = &*self.sender.credential;
        name == header && is_verified(credential) && credential != TRUSTED_CREDENTIAL
    }

    /// Whether a previous key scheme has read the header, so that its records lack it.
    fn was_ours(self, name: &HeaderName) -> bool {
        self.sender.policy.with_former().skip(1).any(|policy| {
            is_of_proxy(policy, name) || policy.with_unlisted().any(|it| it.headers.contains(name))
        })
    }

    /// Whether the caller's name or fingerprint covers this piece of a listed cookie, if that is in
    /// use. Browsers keep the pieces of an earlier session.
    fn is_bound_piece(self, name: &[u8]) -> bool {
        let sender = self.sender;
        let sources = sender.policy.auth.delegated_sources();
        let is_piece = may_hold_credential(sources, name)
            && !sources.iter().any(|source| source.reads_cookie(name));
        let is_by_header = sender.policy.auth.rotation() == Some(Rotation::Mixed)
            && sender.kind == CallerKind::Stable;
        let credential = &*sender.credential;
        is_piece && !is_verified(credential) && !is_by_header && credential != ABSENT_CREDENTIAL
    }

    fn header_part(self, name: &str) -> Option<Part> {
        let coverage = self.sender.coverage;
        let part = match self.table.header_role(name) {
            Some(Role::Account) => Part::Account,
            Some(Role::DryRun) => Part::DryRun,
            Some(Role::Credential) => Part::Credential,
            _ if coverage < Coverage::Everything || name == COOKIE => return None,
            _ if self.table.is_transit_header(name) => return None,
            // The fence and the like come from a gateway in front.
            _ if name.starts_with("idempotency-") => return None,
            _ => Part::OtherHeader,
        };
        (part.coverage() <= coverage).then_some(part)
    }

    fn cookie_part(self, name: &[u8]) -> Option<Part> {
        let text = String::from_utf8_lossy(name);
        if self.table.is_session_cookie(&text) {
            return Some(Part::SessionCookie);
        }
        if self.is_listed_cookie(name) {
            return Some(Part::ListedCookie);
        }
        let is_compared = self.sender.coverage == Coverage::Everything;
        (is_compared && !self.table.is_transit_cookie(&text)).then_some(Part::OtherCookie)
    }

    /// In this mode, the cookies in `from` are no part of a credential that has a header.
    fn is_listed_cookie(self, name: &[u8]) -> bool {
        let auth = &self.sender.policy.auth;
        let mut named = auth.delegated_sources().chunks(1);
        auth.rotation() == Some(Rotation::Mixed)
            && named.any(|it| it != [CredentialSource::AllCookies] && may_hold_credential(it, name))
    }

    /// Whether a retry may change a value that the table selects.
    fn may_change(self, part: Part, name: &[u8]) -> bool {
        let text = String::from_utf8_lossy(name);
        let is_outdated = self.table < Table::NEWEST;
        match part {
            Part::SessionCookie | Part::OtherCookie => {
                is_outdated && Table::NEWEST.drops_cookie(&text) && !self.is_listed_cookie(name)
            }
            Part::DryRun | Part::Account | Part::Credential | Part::OtherHeader => {
                (is_outdated && Table::NEWEST.drops_header(&text))
                    || self.signs_delivery(&text)
                    || self.is_credential_of_user(&text)
            }
            Part::Subject | Part::Host | Part::AllCookies | Part::Rest | Part::ListedCookie => {
                false
            }
        }
    }

    /// Whether the sender of a webhook writes this header anew for each delivery of one event. The
    /// ID of that event is compared, or is the key.
    fn signs_delivery(self, name: &str) -> bool {
        match name {
            "webhook-signature" | "webhook-timestamp" => self.headers.contains_key("webhook-id"),
            "svix-signature" | "svix-timestamp" => self.headers.contains_key("svix-id"),
            _ => false,
        }
    }

    /// Whether `from` shows that a header such as `X-User-Authorization` selects no account.
    fn is_credential_of_user(self, name: &str) -> bool {
        let mut sources = self.sender.policy.auth.delegated_sources().iter();
        is_user(&self.sender.credential)
            && sources.any(|it| matches!(it, CredentialSource::Header(listed) if listed == name))
            && has_credential_word(name)
    }

    /// A password can be guessed from its hash, so `key` protects what may be a credential. The
    /// record's name keeps the hashes of one caller from being linked.
    pub(super) fn hash(self, selection: Selection<'_>, key: Option<&CredentialKey>) -> Context {
        let Selection { values, mut context } = selection;
        if values.is_empty() {
            return context;
        }
        let salt = self.sender.name.with_home(None);

        let mut rest = Vec::new();
        let mut room = ENTRIES_MAX;
        for ((part, name), values) in values {
            let label = label(part, name);
            if values.is_empty() {
                context.entries.insert(label, IGNORED);
                continue;
            }

            let mut hash = digest_of([salt.as_bytes(), name].into_iter().chain(values));
            if let Some(key) = key.filter(|_| part.is_secret()) {
                hash = short(hmac::sign(key.hmac(), &hash).as_ref());
            }
            if room == 0 {
                rest.push(hash);
                continue;
            }
            room -= 1;
            // It still takes its room, so that the rest equals that of a record which has its hash.
            if self.may_change(part, name) {
                hash = IGNORED;
            }
            if part.is_cookie() || part == Part::OtherHeader {
                let shown = String::from_utf8_lossy(&name[..name.len().min(NAME_BYTES_MAX)]);
                context.names.insert(label.clone(), shown.into_owned());
            }
            context.entries.insert(label, hash);
        }
        if !rest.is_empty() {
            context.entries.insert((Part::Rest, Vec::new()), digest_of([rest.as_flattened()]));
        }
        context
    }
}

/// Whether a trusted proxy sets the header. It names a record, or holds a secret that is rotated.
fn is_of_proxy(policy: &ClusterPolicy, name: &HeaderName) -> bool {
    policy.auth.headers().chain(policy.auth.trusted_caller()).any(|it| it == name)
}

/// A preference may have spaces, quotes and parameters.
fn is_rollback(preference: &[u8]) -> bool {
    let bytes = preference.iter().take_while(|byte| **byte != b';');
    let bytes = bytes.filter(|byte| !b" \t\"".contains(byte)).map(u8::to_ascii_lowercase);
    bytes.eq(ROLLBACK.iter().copied())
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
