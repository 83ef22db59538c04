//! The request that a claim stores for `resume_for`.
//!
//! It is kept as it arrived, with its connection and its caller, so that a background attempt can
//! be authenticated and forwarded like the first one.

use std::time::Instant;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Request};
use protocol::execution::CLAIM_TIMEOUT;
use protocol::stored::StoredRequest;
use protocol::{HolderId, Record};

use super::Gateway;
use super::driver::Job;
use crate::auth::tenant::Identity;
use crate::config::policy::reserved::TRUSTED_CREDENTIAL;
use crate::config::{CallerKind, RouteMatch, STORED_BODY_MAX};
use crate::net::header_case::HeaderCase;
use crate::net::listener::Client;
use crate::problem::{Code, Problem};
use crate::store::encryption::{put_field, take_field};

/// The first byte of the encoding. Length-prefixed fields follow it.
const FORMAT: u8 = 1;

/// A stored request in clear.
pub(super) struct Original {
    /// Has the [`Client`] as an extension.
    pub(super) head: Parts,
    pub(super) body: Bytes,
    pub(super) client: Client,
    pub(super) identity: Identity,
    /// Empty without a service.
    pub(super) service: String,
}

fn encode(head: &Parts, body: &[u8], client: &Client, caller: &Identity, service: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(body.len() + 1024);
    bytes.extend([FORMAT, client.secure.into()]);
    let mut put = |field: &[u8]| put_field(&mut bytes, field);
    let target = head.uri.path_and_query().map_or("/", |it| it.as_str());
    let (address, method) = (client.address.to_string(), head.method.as_str());
    for text in [service, &caller.tenant, &caller.credential, &address, method, target] {
        put(text.as_bytes());
    }
    client.names.iter().filter(|it| !it.is_empty()).for_each(|name| put(name.as_bytes()));
    put(&[]);
    put(body);
    // Every release reads a name in any case.
    let names = HeaderCase::of(head).names(&head.headers);
    for (name, (_, value)) in names.iter().zip(&head.headers) {
        put(name.as_bytes());
        put(value.as_bytes());
    }
    bytes
}

impl Original {
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[FORMAT, secure], mut rest) = bytes.split_first_chunk()? else { return None };
        let mut text = || String::from_utf8(take_field(&mut rest)?).ok();
        let service = text()?;
        let identity = Identity { tenant: text()?.into(), credential: text()?.into() };
        let address = text()?.parse().ok()?;
        let request = Request::builder().method(&*text()?).uri(text()?).body(()).ok()?;
        let names = std::iter::from_fn(text).take_while(|it| !it.is_empty()).collect();
        let client = Client { address, secure: secure != 0, names };
        let (mut head, body) = (request.into_parts().0, take_field(&mut rest)?.into());
        let mut header_names = Vec::new();
        while !rest.is_empty() {
            let name = String::from_utf8(take_field(&mut rest)?).ok()?;
            let value = HeaderValue::try_from(take_field(&mut rest)?).ok()?;
            head.headers.append(HeaderName::try_from(&name).ok()?, value);
            header_names.push(name);
        }
        head.extensions.insert(HeaderCase::from_names(header_names));
        head.extensions.insert(client.clone());
        Some(Self { head, body, client, identity, service })
    }
}

impl Gateway {
    /// Adds the encrypted request to the claim of `job`, if its operation has `resume_for`.
    ///
    /// # Errors
    ///
    /// If the request cannot be stored. It must then not begin.
    pub(super) async fn store_request(
        &self,
        job: &mut Job,
        head: &Parts,
        route: &RouteMatch<'_>,
        (client, identity): (&Client, &Identity),
    ) -> Result<(), Problem> {
        let (Some(resume_for), Some(journal)) =
            (route.settings.resume_for(), &mut job.claim.journal)
        else {
            return Ok(());
        };
        let (store, name, body) = (&job.backend, &job.claim.name, &job.outgoing.body);
        if body.len() > STORED_BODY_MAX {
            // A request that began before the setting must still get its outcome.
            let found = store.read(name, Instant::now() + CLAIM_TIMEOUT.to_std()).await?.record;
            let detail = format!("this operation accepts bodies of up to {STORED_BODY_MAX} bytes");
            let known = found.as_ref().and_then(Record::occupant).map(drop);
            return known.ok_or_else(|| Problem::new(Code::BodyTooLarge, detail));
        }
        let plain = encode(head, body, client, identity, route.service.unwrap_or_default());
        // A proxy that names only the tenant does not tell its callers apart.
        let is_verified = &*identity.credential != TRUSTED_CREDENTIAL
            && matches!(
                route.caller_kind(&identity.credential),
                CallerKind::Verified | CallerKind::Named
            );
        journal.request = Some(StoredRequest {
            sealed: store.seal_request(name, &plain)?,
            resume_for,
            region: self.shared.settings.region.clone(),
            subject: is_verified.then(|| HolderId::of(&identity.qualified(), &journal.key)),
            ..StoredRequest::default()
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_keeps_its_connection_and_every_header_line() {
        let request = Request::patch("/a%2Fb?c=d").header("x", "1").header("x", &b"\xff"[..]);
        let request = request.header("empty", "").extension(HeaderCase::from_names(["X", "Empty"]));
        let (head, ()) = request.body(()).unwrap().into_parts();
        let names = ["a.example".to_owned(), "spiffe://b".to_owned()].into();
        let client = Client { address: "[::1]:9".parse().unwrap(), secure: true, names };
        let caller = Identity { tenant: "acme".into(), credential: "jwt:é".into() };
        let bytes = encode(&head, b"\0", &client, &caller, "");
        let read = Original::decode(&bytes).unwrap();
        assert_eq!((&read.client, &read.identity, &read.head.uri), (&client, &caller, &head.uri));
        assert_eq!(read.head.headers, head.headers);
        assert_eq!(HeaderCase::of(&read.head).names(&head.headers), ["X", "x", "Empty"]);
        assert_eq!(encode(&read.head, &read.body, &client, &caller, &read.service), bytes);
        assert!(Original::decode(&bytes[..bytes.len() - 1]).is_none());
    }
}
