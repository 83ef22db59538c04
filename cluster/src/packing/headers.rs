//! The headers of a packed response. Each is a tag, and then the fields that the tag leaves open.
//!
//! The tables are part of the stored format. An addition needs a new feature version.

use protocol::response::StoredHeader;

/// A name and a value follow. Lower tags start the body.
const OTHER: u8 = 2;

/// The tag of the first of [`CONTENT_TYPES`]. Nothing follows.
const CONTENT_TYPE: u8 = 0x10;
const CONTENT_TYPES: [&str; 8] = [
    "application/json",
    "application/json; charset=utf-8",
    "application/json;charset=utf-8",
    "application/json; charset=UTF-8",
    "application/json;charset=UTF-8",
    "application/problem+json",
    "text/html; charset=utf-8",
    "text/plain; charset=utf-8",
];

/// The tag of the first of [`NAMES`]. A value follows.
const NAME: u8 = 0x40;
const NAMES: [&str; 9] = [
    "content-type",
    "content-encoding",
    "content-language",
    "content-location",
    "cache-control",
    "etag",
    "last-modified",
    "location",
    "vary",
];

/// Returns `None` if a field has 64 KiB or more.
pub(super) fn put(header: &StoredHeader, out: &mut Vec<u8>) -> Option<()> {
    let StoredHeader { name, value } = header;
    if name == "content-type"
        && let Some(index) = CONTENT_TYPES.iter().position(|known| known.as_bytes() == value)
    {
        out.push(CONTENT_TYPE + index as u8);
        return Some(());
    }

    if let Some(index) = NAMES.iter().position(|known| known == name) {
        out.push(NAME + index as u8);
    } else {
        out.push(OTHER);
        put_field(name.as_bytes(), out)?;
    }
    put_field(value, out)
}

pub(super) fn take(tag: u8, input: &mut &[u8]) -> Option<StoredHeader> {
    let name = match tag {
        OTHER => str::from_utf8(take_field(input)?).ok()?,
        CONTENT_TYPE..NAME => {
            let value = *CONTENT_TYPES.get(usize::from(tag - CONTENT_TYPE))?;
            return Some(StoredHeader { name: "content-type".to_owned(), value: value.into() });
        }
        NAME.. => NAMES.get(usize::from(tag - NAME))?,
        _ => return None,
    };
    Some(StoredHeader { name: name.to_owned(), value: take_field(input)?.to_vec() })
}

fn put_field(field: &[u8], out: &mut Vec<u8>) -> Option<()> {
    out.extend(u16::try_from(field.len()).ok()?.to_le_bytes());
    out.extend_from_slice(field);
    Some(())
}

fn take_field<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = input.split_first_chunk()?;
    *input = rest;
    input.split_off(..usize::from(u16::from_le_bytes(*length)))
}
