//! Extracts the credentials that only the user's API can verify.

use http::HeaderMap;
use http::header::COOKIE;
use ring::hmac;
use sha2::{Digest, Sha256};

use super::cookie_pieces;
use crate::config::keyring::CredentialKey;
use crate::config::policy::reserved::{PASSTHROUGH_PREFIX, SESSION_PREFIX};
use crate::config::{CallerKind, CredentialSource, Rotation, RouteMatch};

/// Every non-empty credential of a request.
///
/// All of them identify the caller together, because it is unknown which one the API uses.
pub(crate) struct Credentials<'a> {
    /// Those that the policy lists, by header name. Cookies come last, one entry each.
    listed: Vec<(&'a str, &'a [u8])>,
    /// The [pieces](cookie_pieces) of the listed cookies, if one is split.
    pieces: Option<Vec<&'a [u8]>>,
}

impl<'a> Credentials<'a> {
    /// Returns `None` if the request has no credential in `sources`.
    pub(crate) fn find(headers: &'a HeaderMap, sources: &'a [CredentialSource]) -> Option<Self> {
        let mut listed = Vec::new();
        for source in sources {
            if let CredentialSource::Header(name) = source {
                let values = headers.get_all(name).into_iter().map(|it| it.as_bytes().trim_ascii());
                listed.extend(values.filter(|it| !it.is_empty()).map(|it| (name.as_str(), it)));
            }
        }
        let is_wanted = |name: &[u8]| sources.iter().any(|source| source.reads_cookie(name));
        let mut cookies: Vec<_> = cookies(headers).filter(|(name, _)| is_wanted(name)).collect();
        // The sort is stable: among cookies of one name, the order decides which the API reads.
        cookies.sort_by_key(|(name, _)| *name);
        listed.extend(cookies.into_iter().map(|(_, pair)| ("cookie", pair)));

        let pieces = cookie_pieces::unlisted(headers, sources);
        (!listed.is_empty() || pieces.is_some()).then_some(Self { listed, pieces })
    }

    /// Whether the request has nothing but the pieces of a cookie.
    pub(super) fn are_only_pieces(&self) -> bool {
        self.listed.is_empty()
    }

    pub(crate) fn are_only_cookies(&self) -> bool {
        self.header_count() == 0
    }

    /// The listed credentials alone, if they come beside pieces and may name a caller.
    pub(super) fn beside_pieces(&self) -> Option<Self> {
        let is_marker = |(name, value): &(&str, &[u8])| {
            *name == COOKIE.as_str() && cookie_pieces::marker(value).is_some()
        };
        let has_pieces = self.pieces.as_ref().is_some_and(|pieces| !pieces.is_empty());
        (has_pieces && !self.listed.iter().all(is_marker))
            .then(|| Self { listed: self.listed.clone(), pieces: None })
    }

    /// The listed credentials without OWIN's markers, if they have one.
    pub(super) fn without_owin_markers(&self) -> Option<Self> {
        let mut listed = self.listed.clone();
        listed.retain(|(name, pair)| {
            *name != COOKIE.as_str() || !cookie_pieces::is_owin_marker(pair)
        });
        (listed.len() < self.listed.len()).then_some(Self { listed, pieces: None })
    }

    pub(super) fn pieces_digest(&self) -> Option<[u8; 32]> {
        // No pair contains the separator.
        Some(Sha256::digest(self.pieces.as_ref()?.join(&b';')).into())
    }

    /// The header name and the value of each credential and each piece.
    pub(super) fn all(&self) -> impl Iterator<Item = (&'a str, &'a [u8])> {
        let pieces = self.pieces.iter().flatten().map(|pair| ("cookie", *pair));
        self.listed.iter().copied().chain(pieces)
    }

    /// The passthrough credential name. It is part of record names, so it must never change. That
    /// is why it covers pieces only if there is nothing else.
    pub(crate) fn name(&self, rotation: Rotation, key: &CredentialKey) -> String {
        let (prefix, count) = match (rotation, self.header_count()) {
            (Rotation::Mixed, 0) => (SESSION_PREFIX, self.listed.len()),
            (Rotation::Mixed, headers) => (PASSTHROUGH_PREFIX, headers),
            (Rotation::Stable | Rotation::Rotating, _) => (PASSTHROUGH_PREFIX, self.listed.len()),
        };
        let count = if self.are_only_pieces() { usize::MAX } else { count };

        let mut mac = hmac::Context::with_key(key.hmac());
        for part in self.all().take(count).flat_map(|(name, value)| [name.as_bytes(), value]) {
            mac.update(&(part.len() as u64).to_be_bytes());
            mac.update(part);
        }
        let digest = *mac.sign().as_ref().first_chunk().expect("SHA-256 has 32 bytes");
        format!("{prefix}{:032x}", u128::from_be_bytes(digest))
    }

    fn header_count(&self) -> usize {
        self.listed.iter().take_while(|(name, _)| *name != COOKIE.as_str()).count()
    }
}

/// A digest of the cookie pieces that identify a caller, but that its `credential` name leaves out.
///
/// Every ASP.NET user with a split cookie has the name of `chunks-2`, and one of Auth.js is a guest
/// on a route that admits guests. Fingerprints cover this digest, so that none of them gets the
/// response of another.
pub(crate) fn unnamed_pieces(
    headers: &HeaderMap,
    route: &RouteMatch<'_>,
    credential: &str,
) -> Option<[u8; 32]> {
    if !headers.contains_key(COOKIE) || !route.is_unverified(credential) {
        return None;
    }
    let auth = route.auth();
    let found = Credentials::find(headers, auth.delegated_sources())?;
    let is_guest = route.caller_kind(credential) == CallerKind::Anonymous;
    let ignores_cookies = auth.rotation() == Some(Rotation::Mixed) && found.header_count() > 0;
    if ignores_cookies || (found.are_only_pieces() && !is_guest) {
        return None;
    }
    found.pieces_digest()
}

/// The name and the whole `name=value` pair of each cookie that has a value.
pub(crate) fn cookies(headers: &HeaderMap) -> impl Iterator<Item = (&[u8], &[u8])> {
    let lines = headers.get_all(COOKIE).into_iter();
    let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs.map(<[u8]>::trim_ascii).filter_map(|pair| {
        let (name, value) = pair.split_at(pair.iter().position(|byte| *byte == b'=')?);
        (value != b"=" && value != b"=\"\"").then(|| (name.trim_ascii(), pair))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_credential_digest_is_pinned() {
        let mut headers = HeaderMap::new();
        headers.insert("authorization", "Token a".parse().unwrap());
        headers.insert("cookie", "theme=dark; sid=1".parse().unwrap());
        let sources = [
            CredentialSource::Header("authorization".into()),
            CredentialSource::Cookie("sid".into()),
        ];
        let key = CredentialKey::new(&[7; 32]);
        let name = |sources, mode| Credentials::find(&headers, sources).unwrap().name(mode, &key);
        for mode in [Rotation::Stable, Rotation::Rotating] {
            assert_eq!(name(&sources[..], mode), "passthrough:247575b399c08a62bc43fc75bc4fad33");
        }
        let (header, cookie) = sources.split_at(1);
        assert_eq!(name(&sources[..], Rotation::Mixed), name(header, Rotation::Stable));
        let session = name(cookie, Rotation::Stable).replace(':', ":cookie:");
        assert_eq!(name(cookie, Rotation::Mixed), session);
    }
}
