//! Writes a key into a request, for `probe` and `verify`.

use bytes::Bytes;
use http::Request;
use http::header::CONTENT_TYPE;
use protocol::fingerprint::is_form;
use serde_json::{Value, json};

use crate::config::Field;
use crate::net::raw_json;

/// Adds or replaces a field. Returns `None` if the request has no place for it.
pub(super) fn set(request: &mut Request<Bytes>, field: &Field, key: &str) -> Option<()> {
    match field {
        Field::Header(name) => drop(request.headers_mut().insert(name, key.parse().ok()?)),
        Field::Query(name) => {
            let query = with_pair(request.uri().query().unwrap_or_default(), name, key);
            *request.uri_mut() = format!("{}?{query}", request.uri().path()).parse().ok()?;
        }
        Field::Form(name) => {
            request.headers().get(CONTENT_TYPE).filter(|it| is_form(it.as_bytes()))?;
            *request.body_mut() = with_pair(str::from_utf8(request.body()).ok()?, name, key).into();
        }
        Field::Json(pointer) => {
            let mut document: Value = serde_json::from_slice(request.body()).ok()?;
            let mut place = &mut document;
            for token in raw_json::tokens(pointer) {
                place = match place {
                    Value::Object(members) => members.entry(token).or_insert(json!({})),
                    Value::Array(items) => items.get_mut(token.parse::<usize>().ok()?)?,
                    _ => return None,
                };
            }
            let number = key.parse::<u64>().ok().filter(|_| place.is_number());
            *place = number.map_or_else(|| Value::from(key), Value::from);
            *request.body_mut() = document.to_string().into();
        }
    }
    Some(())
}

fn with_pair(form: &str, name: &str, value: &str) -> String {
    let is_other = |pair: &&str| form_urlencoded::parse(pair.as_bytes()).any(|it| it.0 != name);
    let others = Vec::from_iter(form.split('&').filter(is_other)).join("&");
    form_urlencoded::Serializer::for_suffix(others, 0).append_pair(name, value).finish()
}

/// Replaces text in bytes that need not be UTF-8.
pub(super) fn replace(bytes: &[u8], from: &str, to: &str) -> Bytes {
    let mut replaced = Vec::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        replaced.extend_from_slice(chunk.valid().replace(from, to).as_bytes());
        replaced.extend_from_slice(chunk.invalid());
    }
    replaced.into()
}
