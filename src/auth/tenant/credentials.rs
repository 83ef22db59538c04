//! Extracts the credentials that only the user's API can verify.

use http::HeaderMap;
use http::header::COOKIE;
use ring::hmac;

use crate::config::policy::reserved::{PASSTHROUGH_PREFIX, SESSION_PREFIX};
use crate::config::{CredentialSource, Rotation};

/// Every non-empty credential of a request, by header name. Cookies come last, one entry each.
///
/// All of them identify the caller together, because it is unknown which one the API uses.
pub(crate) struct Credentials<'a>(pub(super) Vec<(&'a str, &'a [u8])>);

impl<'a> Credentials<'a> {
    /// Returns `None` if the request has no credential in `sources`.
    pub(crate) fn find(headers: &'a HeaderMap, sources: &'a [CredentialSource]) -> Option<Self> {
        let mut found = Vec::new();
        for source in sources {
            if let CredentialSource::Header(name) = source {
                let values = headers.get_all(name).into_iter().map(|it| it.as_bytes().trim_ascii());
                found.extend(values.filter(|it| !it.is_empty()).map(|it| (name.as_str(), it)));
            }
        }
        let is_wanted = |name: &[u8]| sources.iter().any(|source| source.reads_cookie(name));
        let mut cookies: Vec<_> = cookies(headers).filter(|(name, _)| is_wanted(name)).collect();
        // The sort is stable: among cookies of one name, the order decides which the API reads.
        cookies.sort_by_key(|(name, _)| *name);
        found.extend(cookies.into_iter().map(|(_, pair)| ("cookie", pair)));
        (!found.is_empty()).then_some(Self(found))
    }

    /// The passthrough credential name. It is part of record names, so it must never change.
    pub(crate) fn name(&self, rotation: Rotation, key: &[u8; 32]) -> String {
        let headers = self.0.iter().take_while(|(name, _)| *name != COOKIE.as_str()).count();
        let (prefix, credentials) = match rotation {
            Rotation::Mixed if headers == 0 => (SESSION_PREFIX, &self.0[..]),
            Rotation::Mixed => (PASSTHROUGH_PREFIX, &self.0[..headers]),
            Rotation::Stable | Rotation::Rotating => (PASSTHROUGH_PREFIX, &self.0[..]),
        };
        let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
        for part in credentials.iter().flat_map(|(name, value)| [name.as_bytes(), *value]) {
            mac.update(&(part.len() as u64).to_be_bytes());
            mac.update(part);
        }
        let digest = *mac.sign().as_ref().first_chunk().expect("SHA-256 has 32 bytes");
        format!("{prefix}{:032x}", u128::from_be_bytes(digest))
    }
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
        let name =
            |sources, mode| Credentials::find(&headers, sources).unwrap().name(mode, &[7; 32]);
        for mode in [Rotation::Stable, Rotation::Rotating] {
            assert_eq!(name(&sources[..], mode), "passthrough:247575b399c08a62bc43fc75bc4fad33");
        }
        let (header, cookie) = sources.split_at(1);
        assert_eq!(name(&sources[..], Rotation::Mixed), name(header, Rotation::Stable));
        let session = name(cookie, Rotation::Stable).replace(':', ":cookie:");
        assert_eq!(name(cookie, Rotation::Mixed), session);
    }
}
