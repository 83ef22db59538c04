//! Rewrites a GraphQL request so that its equivalent spellings have one fingerprint.
//!
//! Fingerprints are stored, so any change to the result needs a new
//! [version](protocol::Fingerprint::GRAPHQL_VERSION).

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::value::{RawValue, to_raw_value};
use sha2::{Digest, Sha256};

use super::operations;
use crate::net::json;
use crate::net::raw_json;

/// The most members of an operation or its `extensions`. The protocol defines about five.
const MEMBERS_MAX: usize = 1024;

/// How much a batch may grow because its documents are shorter than their hashes. No batch of up to
/// 1 MiB, or of up to 80,000 operations, grows that much.
const GROWTH_BYTES_MAX: usize = 5 << 20;

/// The members of a JSON object. Values keep their spelling, so that large numbers stay exact.
type Members<'a> = BTreeMap<Cow<'a, str>, Cow<'a, RawValue>>;

/// The body with each operation normalized, or `None` if it has to be compared as it is.
pub(crate) fn normalized(content_type: Option<&[u8]>, body: &[u8]) -> Option<Vec<u8>> {
    let text = operations(content_type, body).filter(|text| !text.is_empty())?;
    let document = raw_json::parse_strictly(text)?;
    let start = text.as_ptr().addr() - body.as_ptr().addr();
    let mut rewritten = Vec::with_capacity(body.len() + body.len().min(GROWTH_BYTES_MAX));
    rewritten.extend_from_slice(&body[..start]);
    if json::is_array(document) {
        rewritten.push(b'[');
        for (index, element) in json::elements(document).enumerate() {
            let read = element.get().as_ptr().addr() - body.as_ptr().addr();
            if rewritten.len() > read + GROWTH_BYTES_MAX {
                return None;
            }
            rewritten.extend((index > 0).then_some(b','));
            serde_json::to_writer(&mut rewritten, &operation(element)?).ok()?;
        }
        rewritten.push(b']');
    } else {
        serde_json::to_writer(&mut rewritten, &operation(document)?).ok()?;
    }
    rewritten.extend_from_slice(&body[start + text.len()..]);
    Some(rewritten)
}

/// Replaces the document with its SHA-256, and drops members that do not affect execution.
fn operation(operation: &RawValue) -> Option<Members<'_>> {
    let mut members = object(operation)?;
    members.retain(|_, value| !json::is_null(value));
    let sent_extensions = members.remove("extensions");
    let mut extensions = sent_extensions.as_deref().map_or(Some(Members::new()), object)?;
    // The version of the client can change between retries.
    extensions.remove("clientLibrary");
    let text = members.get("query").map_or(Some(Cow::default()), |it| json::string(it))?;
    let of_text = (!text.is_empty()).then(|| sha256(&text));
    let persisted = extensions.get("persistedQuery").and_then(|it| persisted_hash(it));
    let id = members.get("documentId").and_then(|it| json::string(it));
    let id = id.and_then(|id| id.strip_prefix("sha256:").map(str::to_owned));
    // A hash that contradicts the text stays, because servers differ in which one they execute.
    if let Some(hash) = of_text.as_ref().or(persisted.as_ref()).or(id.as_ref()) {
        members.insert("query".into(), Cow::Owned(to_raw_value(hash).ok()?));
        if persisted.as_ref() == Some(hash) {
            extensions.remove("persistedQuery");
        }
        if id.as_ref() == Some(hash) {
            members.remove("documentId");
        }
    }
    if members.get("variables").and_then(|it| object(it)).is_some_and(|it| it.is_empty()) {
        members.remove("variables");
    }
    if !extensions.is_empty() {
        members.insert("extensions".into(), Cow::Owned(to_raw_value(&extensions).ok()?));
    }
    Some(members)
}

/// The hash of an automatic persisted query.
fn persisted_hash(extension: &RawValue) -> Option<String> {
    json::member(extension, "version").filter(|it| it.get() == "1")?;
    json::string(json::member(extension, "sha256Hash")?).map(Cow::into_owned)
}

fn sha256(text: &str) -> String {
    let digits = Sha256::digest(text).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

fn object(value: &RawValue) -> Option<Members<'_>> {
    let members = json::members(value).map(|(name, value)| (name, Cow::Borrowed(value)));
    let members: Members<'_> = members.take(MEMBERS_MAX + 1).collect();
    (value.get().starts_with('{') && members.len() <= MEMBERS_MAX).then_some(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The SHA-256 of `{a}`.
    const HASH: &str = "460c3a93211614ac783c0f1d1bbbcb45a6da87d6421b5c0771772588f1015ff8";

    fn normal(body: &str) -> Option<String> {
        let body = body.replace('#', HASH);
        let normal = String::from_utf8(normalized(None, body.as_bytes())?).unwrap();
        Some(normal.replace(HASH, "#"))
    }

    #[test]
    fn text_and_hash_have_one_form() {
        for body in [
            r#"{"query":"{a}"}"#,
            r#"{"query":"{\u0061}","operationName":null,"variables":{ },"extensions":{}}"#,
            r##"{"extensions":{"persistedQuery":{"version":1,"sha256Hash":"#"}}}"##,
            r##"{"query":"","extensions":{"persistedQuery":{"version":1,"sha256Hash":"#"}}}"##,
            r##"{"query":"{a}","extensions":{"persistedQuery":{"version":1,"sha256Hash":"#"}}}"##,
            r#"{"documentId":"sha256:#","extensions":{"clientLibrary":{"version":"4"}}}"#,
        ] {
            assert_eq!(normal(body).unwrap(), r##"{"query":"#"}"##, "{body}");
            assert_eq!(normal(&format!("[{body}]")).unwrap(), r##"[{"query":"#"}]"##, "{body}");
        }
    }

    #[test]
    fn members_that_can_affect_execution_are_kept() {
        for members in [
            r#""documentId":"sha256:0","query":"@""#,
            r#""extensions":{"persistedQuery":{"version":1,"sha256Hash":"0"}},"query":"@""#,
            r##""extensions":{"persistedQuery":{"version":2,"sha256Hash":"#"}},"query":"@""##,
            r#""extensions":{"dryRun":true},"operationName":"A","query":"@""#,
            r#""query":"@","variables":{"id":12345678901234567890123,"note":null}"#,
        ] {
            let with = |query| format!("{{{}}}", members.replace('@', query));
            assert_eq!(normal(&with("{a}")), Some(with("#")));
        }
    }

    #[test]
    fn malformed_requests_are_left_alone() {
        for body in ["", "{", "7", "[7]", r#"{"query":7}"#, r#"{"query":"a","query":"b"}"#] {
            assert_eq!(normal(body), None, "{body}");
        }
    }
}
