//! The responses of a router to a spelling of a path that it does not serve.
//!
//! They are usually stored, and `claim::misrouted` removes them when another spelling arrives.

use http::header::{CONTENT_ENCODING, LOCATION};
use http::{HeaderMap, HeaderValue};
use percent_encoding::percent_decode_str;
use protocol::policy::Effect;
use protocol::response::{StoredBody, StoredHeader, StoredResponse};
use serde_json::Value;

use super::journal::JOURNAL;
use super::{OUTCOME, ResponseParts};
use crate::net::body::decompress;

/// Whether a stored status may be a router's. Its 307 and 308 to another spelling release the key,
/// and its 302 looks like that of a handler which has added to `/orders/` and then shows `/orders`.
pub(crate) fn may_send(status: u16) -> bool {
    matches!(status, 301 | 404 | 405)
}

/// An FNV-1a hash that all spellings of a path have in common.
pub(crate) fn path_hash(path: &str) -> u32 {
    let bytes = percent_decode_str(path).filter(|it| *it != b'/').map(|it| it.to_ascii_lowercase());
    bytes.fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// The [`path_hash`] of a `Location`.
pub(crate) fn redirected_path(location: &[u8]) -> Option<u32> {
    Some(path_hash(http::Uri::try_from(location).ok()?.path()))
}

/// Stands for a router's page that is not stored. Its value is the [`path_hash`] of the path that
/// the page quoted. No client gets it, because a response without its body is never replayed.
const NO_ROUTE: &str = "idempotency-no-route";

/// The size of the largest page that can be a router's.
const PAGE_BYTES_MAX: usize = 4096;

/// The text before and after the path, in the default messages that quote the path without a route.
const QUOTING: [(&str, &str); 6] = [
    // Express and NestJS
    ("Cannot POST ", ""),
    ("Cannot PATCH ", ""),
    // Fastify
    ("Route POST:", " not found"),
    ("Route PATCH:", " not found"),
    // Laravel and Spring
    ("The route ", " could not be found."),
    ("No static resource ", "."),
];

/// The default pages of routers that tell slashes and case apart: FastAPI's and Go's. Their
/// handlers can send the same pages.
const STOCK: [(u16, &str); 5] = [
    (404, r#"{"detail":"Not Found"}"#),
    (404, "404 page not found"),
    (405, r#"{"detail":"Method Not Allowed"}"#),
    (405, "Method Not Allowed"),
    (405, ""),
];

/// A `404` or `405` for a path that no route of the policy spells that way.
pub(crate) struct Rejection<'a> {
    pub(crate) status: u16,
    pub(crate) encoding: Option<&'a HeaderValue>,
    pub(crate) body: &'a [u8],
}

impl Rejection<'_> {
    /// Whether this is evidently a router's page for the path with this [`path_hash`]. Anything
    /// else may come from a handler that has had effects.
    ///
    /// `trusts_stock_page` also accepts a [`STOCK`] page. For a `404`, that is safe only if the
    /// handler may run again, as in a takeover.
    pub(crate) fn is_routers(&self, path: u32, trusts_stock_page: bool) -> bool {
        self.text().is_some_and(|page| {
            (trusts_stock_page && STOCK.contains(&(self.status, page.trim_end())))
                || quoted_path(&page) == Some(path)
        })
    }

    fn text(&self) -> Option<String> {
        let page = decompress::decode(self.encoding, self.body, PAGE_BYTES_MAX)?;
        (page.len() <= PAGE_BYTES_MAX).then(|| String::from_utf8(page.to_vec()).ok())?
    }
}

/// Passes the page of a stored response to `read`, unless it was left out.
fn with_page<T>(response: &StoredResponse, read: impl FnOnce(&Rejection<'_>) -> T) -> Option<T> {
    let StoredBody::Whole(body) = &response.body else { return None };
    let encoding = response.headers.iter().find(|it| it.name == CONTENT_ENCODING.as_str());
    let encoding = encoding.and_then(|header| HeaderValue::from_bytes(&header.value).ok());
    Some(read(&Rejection { status: response.status, encoding: encoding.as_ref(), body }))
}

/// The header to store in the place of the response's page, if that says that a path has no route.
pub(crate) fn verdict(response: &StoredResponse) -> Option<StoredHeader> {
    with_page(response, |page| quoted_path(&page.text()?))?.map(no_route)
}

/// Like [`Rejection::is_routers`], for a stored response, which may have only the page's
/// [`verdict`].
pub(crate) fn is_stored_rejection(
    response: &StoredResponse,
    path: u32,
    trusts_stock_page: bool,
) -> bool {
    with_page(response, |page| page.is_routers(path, trusts_stock_page))
        .unwrap_or_else(|| response.headers.contains(&no_route(path)))
}

fn no_route(path: u32) -> StoredHeader {
    StoredHeader { name: NO_ROUTE.to_owned(), value: format!("{path:08x}").into_bytes() }
}

/// The [`path_hash`] of the path for which a page says that there is no route.
fn quoted_path(page: &str) -> Option<u32> {
    let json = serde_json::from_str::<Value>(page);
    let message = match &json {
        Ok(json) => json.get("message").or_else(|| json.get("detail"))?.as_str()?,
        Err(_) => page.split_once("<pre>")?.1.split_once("</pre>")?.0,
    };
    let mut forms = QUOTING.iter();
    let target =
        forms.find_map(|(before, after)| message.strip_prefix(before)?.strip_suffix(after))?;
    target.split('?').next().map(path_hash)
}

fn is_from_handler(headers: &HeaderMap) -> bool {
    headers.contains_key(OUTCOME) || headers.contains_key(JOURNAL)
}

/// The header to store with a response that a router could have sent, but a handler did.
pub(crate) fn handler_mark(status: u16, headers: &HeaderMap) -> Option<StoredHeader> {
    (may_send(status) && is_from_handler(headers))
        .then(|| StoredHeader { name: OUTCOME.to_string(), value: b"final".to_vec() })
}

/// Corrects the `usual` effect where it could not be undone later. `respelled` is the hash of a
/// path that is not spelled as its route is.
pub(super) fn effect(response: &ResponseParts<'_>, respelled: u32, usual: Effect) -> Effect {
    let ResponseParts { status, headers, body, attempt_no, .. } = *response;
    let location = || redirected_path(headers.get(LOCATION)?.as_bytes());
    // A release after a takeover does not free the key, but lets the next attempt take over.
    let is_takeover = usual == Effect::Store && attempt_no > 1;
    let releases = match status {
        301 => (is_takeover || usual == Effect::Unknown) && location() == Some(respelled),
        _ => is_takeover && may_send(status),
    };
    let is_routers = |body| {
        let rejection = Rejection { status, encoding: headers.get(CONTENT_ENCODING), body };
        !is_from_handler(headers) && (status == 301 || rejection.is_routers(respelled, true))
    };
    if releases && body.is_some_and(is_routers) { Effect::Release } else { usual }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a `404` for `/pay/` is a router's, without and with trust in stock pages.
    fn verdicts(page: &str) -> [bool; 2] {
        let compressed = zstd::encode_all(page.as_bytes(), 1).unwrap();
        let zstd = HeaderValue::from_static("zstd");
        let forms = [(None, page.as_bytes()), (Some(&zstd), &compressed[..])];
        let [plain, compressed] = forms.map(|(encoding, body)| {
            let rejection = Rejection { status: 404, encoding, body };
            [false, true].map(|trusts| rejection.is_routers(path_hash("/pay/"), trusts))
        });
        assert_eq!(plain, compressed, "{page}");
        plain
    }

    #[test]
    fn page_that_quotes_the_path_is_a_routers() {
        for page in [
            "<!DOCTYPE html><pre>Cannot POST /pay/</pre>",
            r#"{"message":"Cannot POST /pay/","error":"Not Found","statusCode":404}"#,
            r#"{"message":"Route POST:/pay/?a=b not found","error":"Not Found"}"#,
            r#"{"message":"The route pay could not be found."}"#,
            r#"{"type":"about:blank","detail":"No static resource pay."}"#,
        ] {
            assert_eq!(verdicts(page), [true, true], "{page}");
        }
    }

    #[test]
    fn stock_page_is_a_routers_only_where_it_is_trusted() {
        for page in ["404 page not found\n", r#"{"detail":"Not Found"}"#] {
            assert_eq!(verdicts(page), [false, true], "{page}");
        }
    }

    #[test]
    fn any_other_page_is_a_handlers() {
        for page in [
            "",
            "Not Found",
            "<h1>No such customer</h1>",
            "<pre>Cannot POST /shipments</pre>",
            r#"{"detail":"Shipping route not found"}"#,
            r#"{"message":"The route 66 could not be found."}"#,
            r#"{"error":"Not Found","path":"/pay/"}"#,
        ] {
            assert_eq!(verdicts(page), [false, false], "{page}");
        }
    }
}
