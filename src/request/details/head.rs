//! The compact head of request details, from feature version 12.
//!
//! It replaces the format byte and the tagged fields that nearly every request has. Its first byte
//! is `01MMIIKK` in binary, with indexes into [`METHODS`], [`ID_SHAPES`] and [`KEYS`]. The path,
//! the gateway and the request ID follow. An index of zero leaves that fact to a tagged field.

use protocol::compact::hex::{self, Shape};

use super::{
    DERIVED_KEY, Details, FORMAT, ID_BYTES_MAX, METHOD, PATH, REQUEST_ID, SAME_KEY, SCOPED_KEY,
    VALUE_BYTES_MAX, put_text, truncated,
};

const COMPACT: u8 = 0b0100_0000;

const METHODS: [&str; 3] = ["POST", "PATCH", "PUT"];
const ID_SHAPES: [Shape; 3] = [Shape::SHORT, Shape::LONG, Shape::UUID];
const KEYS: [u8; 3] = [SAME_KEY, DERIVED_KEY, SCOPED_KEY];

/// The first facts of a claim's details.
pub(super) struct Head<'a> {
    /// The method and the path.
    pub(super) request: Option<(&'a str, &'a str)>,
    pub(super) request_id: &'a str,
    pub(super) gateway: &'a str,
    /// One of [`KEYS`].
    pub(super) key_tag: Option<u8>,
}

impl Head<'_> {
    /// Writes the tagged format, which stored records may have.
    #[cfg(test)]
    pub(super) fn put_tagged(&self, out: &mut Vec<u8>) {
        out.push(FORMAT);
        self.put_tagged_request(out);
        put_text(out, REQUEST_ID, self.request_id, ID_BYTES_MAX);
        put_text(out, super::GATEWAY, self.gateway, ID_BYTES_MAX);
        if let Some(tag) = self.key_tag {
            super::put(out, tag, &[]);
        }
    }

    pub(super) fn put_compact(&self, out: &mut Vec<u8>) {
        let method =
            self.request.and_then(|(own, _)| METHODS.iter().position(|known| *known == own));
        let id = ID_SHAPES.iter().position(|shape| shape.matches(self.request_id.as_bytes()));
        let key = KEYS.iter().position(|tag| Some(*tag) == self.key_tag);
        let bits = |position: Option<usize>| position.map_or(0, |position| position as u8 + 1);
        out.push(COMPACT | bits(method) << 4 | bits(id) << 2 | bits(key));

        if let Some((_, path)) = method.and(self.request) {
            put_untagged(out, path, VALUE_BYTES_MAX);
        }
        put_untagged(out, self.gateway, ID_BYTES_MAX);
        match id {
            Some(_) => hex::shorten(self.request_id.as_bytes(), out),
            None => put_text(out, REQUEST_ID, self.request_id, ID_BYTES_MAX),
        }
        if method.is_none() {
            self.put_tagged_request(out);
        }
    }

    fn put_tagged_request(&self, out: &mut Vec<u8>) {
        if let Some((method, path)) = self.request {
            put_text(out, METHOD, method, ID_BYTES_MAX);
            put_text(out, PATH, path, VALUE_BYTES_MAX);
        }
    }
}

/// Reads the head of either format into `details`. Returns the tag of its key and the tagged
/// fields, or `None` if the details are unreadable.
pub(super) fn read<'a>(
    mut encoded: &'a [u8],
    details: &mut Details<'a>,
) -> Option<(Option<u8>, &'a [u8])> {
    let first = match *encoded.split_off_first()? {
        FORMAT => return Some((None, encoded)),
        first @ COMPACT..0x80 => first,
        _ => return None,
    };
    let position = |shift: u8| usize::from(first >> shift & 0b11).checked_sub(1);

    if let Some(method) = position(4) {
        details.method = Some(METHODS[method]);
        details.path = Some(take_untagged(&mut encoded)?);
    }
    details.gateway = Some(take_untagged(&mut encoded)?);
    if let Some(shape) = position(2) {
        let mut text = Vec::new();
        ID_SHAPES[shape].expand(&mut encoded, &mut text)?;
        details.request_id = String::from_utf8(text).ok();
    }
    Some((position(0).map(|key| KEYS[key]), encoded))
}

fn put_untagged(out: &mut Vec<u8>, text: &str, max: usize) {
    let text = truncated(text, max);
    out.push(u8::try_from(text.len()).expect("values are truncated to fit"));
    out.extend_from_slice(text.as_bytes());
}

fn take_untagged<'a>(input: &mut &'a [u8]) -> Option<&'a str> {
    let length = usize::from(*input.split_off_first()?);
    str::from_utf8(input.split_off(..length)?).ok()
}
