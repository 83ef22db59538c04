//! Finds an operation's idempotency key. OpenAPI has no marker for one, so names and descriptions
//! decide. A wrong key would merge different requests, so a doubtful one is only pointed out.

use std::collections::BTreeSet;

use serde_json::Value;

use super::body::{ITEM, Search};
use super::document::{Document, Parameter, items, members};

/// Names, without separators, that a key may have but so may a trace ID.
const REQUEST_IDS: [&str; 5] =
    ["clientrequestid", "clientrequesttoken", "clienttoken", "requestid", "requesttoken"];

/// Starts the name of a property of an object in a multipart form, which is sent as JSON.
const PART: &str = "part:";

/// The most doubtful keys that are pointed out for one operation.
const SUGGESTIONS_MAX: usize = 4;

/// Where an operation's clients send their key.
#[derive(Debug, Default)]
pub(super) struct Key {
    pub(super) headers: BTreeSet<String>,
    /// In the syntax of `key_from`.
    pub(super) fields: BTreeSet<String>,
    pub(super) is_required: bool,
    /// Whether the key is nested or known only by its description, so the user should confirm it.
    pub(super) is_inferred: bool,
    /// If there is no key, the fields and `header:NAME`s that may be one.
    pub(super) suggestions: Vec<String>,
}

/// How sure it is that a parameter or property is the request's key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Confidence {
    Possible,
    Likely,
    Certain,
}

struct Candidate<'a> {
    path: Vec<&'a str>,
    /// A field in the syntax of `key_from`, or `header:NAME`.
    source: String,
    confidence: Confidence,
}

impl Key {
    /// Reads the parameters, and the body if they have no key.
    pub(super) fn read<'a>(
        document: &'a Document,
        method: &str,
        parameters: &[Parameter<'a>],
        operation: &'a Value,
        doubts: &mut BTreeSet<String>,
    ) -> Self {
        let (mut search, mut found, mut is_required) = (Search::new(document), Vec::new(), false);
        for parameter in parameters {
            let Some(candidate) = Candidate::of_parameter(parameter) else { continue };
            is_required |= parameter.is_required && candidate.confidence == Confidence::Certain;
            found.push(candidate);
        }
        if found.iter().all(|it| it.confidence < Confidence::Certain) {
            let (body, contents) = match parameters.iter().find(|it| it.place == "body") {
                Some(it) => (it.definition, swagger_contents(document, operation, it)),
                None => {
                    let body = search.resolve(&operation["requestBody"]);
                    let contents = members(&body["content"]);
                    (body, contents.map(|(name, it)| (name.as_str(), &it["schema"])).collect())
                }
            };
            is_required = body["required"] == true && !contents.is_empty();
            for (media_type, schema) in contents {
                is_required &= search_body(&mut search, method, media_type, schema, &mut found);
            }
        }
        let key = Self { is_required, ..Self::choose(found) };
        if let Some(why) = search.error.filter(|_| !is_required) {
            doubts.insert(format!("a key field in a request body may have been missed: {why}"));
        }
        key
    }

    pub(super) fn is_declared(&self) -> bool {
        !self.headers.is_empty() || !self.fields.is_empty()
    }

    fn choose(mut found: Vec<Candidate<'_>>) -> Self {
        let mut key = Self::default();
        let best = found.iter().map(|it| it.confidence).max();
        found.retain(|it| Some(it.confidence) == best);
        key.is_inferred =
            best == Some(Confidence::Likely) && found.iter().all(|it| it.path == found[0].path);
        for Candidate { source, confidence, .. } in found {
            if confidence == Confidence::Certain || key.is_inferred {
                match source.strip_prefix("header:") {
                    Some(name) => key.headers.insert(name.to_owned()),
                    None => key.fields.insert(source),
                };
            } else if key.suggestions.len() < SUGGESTIONS_MAX && !key.suggestions.contains(&source)
            {
                key.suggestions.push(source);
            }
        }
        key
    }
}

/// What to do about one of [`Key::suggestions`].
pub(super) fn advice(source: &str) -> String {
    let (name, setting) =
        source.strip_prefix("header:").map_or((source, "key_from"), |it| (it, "headers"));
    if source.starts_with(PART) || source.split(['/', '[', ']']).any(|it| it == ITEM) {
        return format!(
            "\"{name}\" may be a key, but oncegate reads none in a list or inside a part; let \
             clients send an Idempotency-Key header for the whole request"
        );
    }
    format!(
        "\"{name}\" may be the idempotency key; if it is, add it to \"{setting}\", or a retry \
         executes again"
    )
}

impl<'a> Candidate<'a> {
    fn of_parameter(&Parameter { place, name, definition, .. }: &Parameter<'a>) -> Option<Self> {
        let (place, confidence) =
            match (place, confidence(name, &[definition, &definition["schema"]])?) {
                // A header would become a key of every route, and proxies set request IDs too.
                ("header", Confidence::Likely) => (place, Confidence::Possible),
                ("header" | "query", confidence) => (place, confidence),
                ("formData", confidence) => ("form", confidence),
                _ => return None,
            };
        Some(Self { path: vec![name], source: format!("{place}:{name}"), confidence })
    }
}

/// Swagger has one schema for all the media types that an operation consumes.
fn swagger_contents<'a>(
    document: &'a Document,
    operation: &'a Value,
    body: &Parameter<'a>,
) -> Vec<(&'a str, &'a Value)> {
    let listed = items(operation.get("consumes").unwrap_or(&document.root()["consumes"]));
    let default = listed.is_empty().then_some("application/json");
    let media_types = listed.iter().filter_map(Value::as_str).chain(default);
    media_types.map(|it| (it, &body.definition["schema"])).collect()
}

/// Adds the candidates in a body, and returns whether every valid body has a certain one.
fn search_body<'a>(
    search: &mut Search<'a>,
    method: &str,
    media_type: &str,
    schema: &'a Value,
    found: &mut Vec<Candidate<'a>>,
) -> bool {
    let mut is_required = false;
    for property in search.properties(schema) {
        let path = property.path;
        let schemas: Vec<_> = property.parts.iter().map(|it| it.0).collect();
        let Some(own) = path.last().and_then(|name| confidence(name, &schemas)) else { continue };
        let Some(source) = field(media_type, &path) else { continue };
        let confidence = own.min(match path.len() {
            1 => Confidence::Certain,
            _ if source.starts_with(PART) => Confidence::Possible,
            // An update may send a resource back with the key that created it.
            _ if property.is_embedded || method != "POST" => Confidence::Possible,
            _ => Confidence::Likely,
        });
        is_required |= property.is_required && confidence == Confidence::Certain;
        found.push(Candidate { path, source, confidence });
    }
    is_required
}

/// A property in the syntax of `key_from`, if oncegate can read such a body.
fn field(media_type: &str, path: &[&str]) -> Option<String> {
    if media_type.contains("json") || media_type == "*/*" {
        let steps: Vec<_> =
            path.iter().map(|it| it.replace('~', "~0").replace('/', "~1")).collect();
        return Some(format!("json:/{}", steps.join("/")));
    }
    let (first, rest) = path.split_first().filter(|_| media_type.contains("form-"))?;
    if media_type.starts_with("multipart/") && !rest.is_empty() {
        return Some(format!("{PART}{}", path.join("/")));
    }
    Some(rest.iter().fold(format!("form:{first}"), |name, it| format!("{name}[{it}]")))
}

/// Judges a parameter or property by its name, and by the objects that describe it.
fn confidence(name: &str, schemas: &[&Value]) -> Option<Confidence> {
    if is_key_name(name) {
        return Some(Confidence::Certain);
    }
    // A query or form spells a nested key as `payment[idempotency_key]` or with a dot.
    if name.trim_end_matches(']').rsplit(['[', '.']).next().is_some_and(is_key_name) {
        return Some(Confidence::Possible);
    }
    let is_other_type = |it: &Value| matches!(it.as_str(), Some("array" | "boolean" | "object"));
    if schemas.iter().any(|it| is_other_type(&it["type"]) || it.get("enum").is_some()) {
        return None;
    }
    // grpc-gateway puts a short comment in the title.
    let texts = schemas.iter().flat_map(|it| [&it["title"], &it["description"]]);
    let text = texts.filter_map(Value::as_str).collect::<Vec<_>>().join(".").to_ascii_lowercase();
    let is_about_keys = |sentence: &&str| {
        ["idempoten", "dedup", "de-dup"].iter().any(|it| sentence.contains(it))
            || (sentence.contains("duplicate") && text.contains("retr"))
    };
    let is_request_id = REQUEST_IDS.contains(&&*name.to_ascii_lowercase().replace(['-', '_'], ""));
    let Some(sentence) = text.split('.').find(is_about_keys) else {
        let is_unique = text.contains("unique") && !text.contains("trac");
        return (is_request_id && is_unique).then_some(Confidence::Possible);
    };
    let mut words = sentence.split(|it: char| !it.is_alphabetic());
    // The last word is what remains of "isn't" and "doesn't".
    let doubts = ["earlier", "never", "no", "not", "original", "previous", "unlike", "t"];
    let is_likely = is_request_id && !words.any(|it| doubts.contains(&it));
    Some(if is_likely { Confidence::Likely } else { Confidence::Possible })
}

/// Whether a name is like `Idempotency-Key`, `X-Idempotency-Token` or `idempotencyKey`.
///
/// Only a header may have a vendor's prefix. A field such as `original_idempotency_key` refers to
/// another request.
pub(super) fn is_key_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let Some((prefix, rest)) = name.split_once("idempoten") else {
        return matches!(&*name, "paypal-request-id" | "repeatability-request-id");
    };
    let noun = ["cy", "ce", "t"].iter().find_map(|ending| rest.strip_prefix(ending));
    (matches!(prefix, "" | "x_") || prefix.ends_with('-'))
        && noun.is_some_and(|it| matches!(it.trim_matches(['-', '_']), "key" | "token" | "id"))
}
