//! Decompresses request bodies for fingerprinting.
//!
//! The fingerprint covers the decoded body, so compression does not affect whether two requests
//! match. The upstream still receives the original bytes. A body with an invalid or unknown
//! encoding is fingerprinted as is, together with the encoding name.
//!
//! Each decoding step stops at the body size limit, so a decompression bomb costs no more than a
//! large body.

use std::borrow::Cow;

use bytes::Bytes;
use http::header::CONTENT_ENCODING;
use http::{HeaderMap, HeaderValue};

use decoders::DecodeError;

use crate::admission::Reservation;
use crate::problem::{Code, Problem};

mod decoders;
#[cfg(test)]
mod tests;

/// Maximum number of stacked encodings to decode. Legitimate clients use one.
const ENCODINGS_MAX: usize = 4;

/// A body in the form that is fingerprinted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    /// The decoded bytes, or the original bytes if decoding was not possible.
    pub(crate) body: Bytes,
    /// The encodings that were not decoded.
    pub(crate) encoding: Option<String>,
}

/// A body exceeds the size limit, before or after decoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooLarge {
    /// The limit in bytes.
    pub(crate) limit: u64,
}

/// A supported content encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Gzip,
    Deflate,
    Brotli,
    Zstd,
}

impl Content {
    /// Decodes `body` according to `headers` and charges the result to `reservation`.
    ///
    /// # Errors
    ///
    /// Fails if the decoded body exceeds `limit`, or if `limit` bytes cannot be reserved.
    pub(crate) fn held(
        headers: &HeaderMap,
        body: &Bytes,
        limit: u64,
        mut reservation: Reservation,
    ) -> Result<Self, Problem> {
        if body.is_empty() || encodings(headers).is_empty() {
            return Ok(Self::of(headers, body, limit)?);
        }
        reservation.grow(usize::try_from(limit).unwrap_or(usize::MAX))?;
        let content = Self::of(headers, body, limit)?;
        Ok(Self { body: reservation.hold(content.body), ..content })
    }

    fn of(headers: &HeaderMap, body: &Bytes, limit: u64) -> Result<Self, TooLarge> {
        let names = encodings(headers);
        if names.is_empty() || body.is_empty() {
            return Ok(Self { body: body.clone(), encoding: None });
        }
        let known: Option<Vec<Encoding>> = names.iter().map(|name| Encoding::named(name)).collect();
        let known = known.filter(|known| known.len() <= ENCODINGS_MAX);
        let decoded = match known.map(|known| decoded(&known, body, limit)) {
            Some(Ok(decoded)) => Some(decoded),
            Some(Err(DecodeError::TooLarge)) => return Err(TooLarge { limit }),
            Some(Err(DecodeError::Malformed)) | None => None,
        };
        Ok(match decoded {
            Some(decoded) => Self { body: decoded.into(), encoding: None },
            None => Self { body: body.clone(), encoding: Some(names.join(",")) },
        })
    }
}

impl From<TooLarge> for Problem {
    fn from(TooLarge { limit }: TooLarge) -> Self {
        let detail = format!("the body is larger than {limit} bytes; nothing was executed");
        Self::new(Code::BodyTooLarge, detail)
    }
}

impl Encoding {
    fn named(name: &str) -> Option<Self> {
        match name {
            "gzip" | "x-gzip" => Some(Self::Gzip),
            "deflate" => Some(Self::Deflate),
            "br" => Some(Self::Brotli),
            "zstd" => Some(Self::Zstd),
            _ => None,
        }
    }

    fn decode(self, body: &[u8], limit: usize) -> Result<Vec<u8>, DecodeError> {
        match self {
            Self::Gzip => decoders::gzip(body, limit),
            Self::Deflate => decoders::deflate(body, limit),
            Self::Brotli => decoders::brotli(body, limit),
            Self::Zstd => decoders::zstd(body, limit),
        }
    }
}

/// Decodes one encoding. Returns `None` if it is unknown, or the result is invalid or too large.
pub(crate) fn decode<'a>(
    encoding: Option<&HeaderValue>,
    bytes: &'a [u8],
    limit: usize,
) -> Option<Cow<'a, [u8]>> {
    let Some(name) = encoding.filter(|_| !bytes.is_empty()) else { return Some(bytes.into()) };
    match name.to_str().ok()?.to_ascii_lowercase().as_str() {
        "" | "identity" => Some(bytes.into()),
        name => Encoding::named(name)?.decode(bytes, limit).ok().map(Cow::Owned),
    }
}

/// Whether `body` is known not to have the encodings in `headers`, as far as `limit` bytes show.
pub(crate) fn is_malformed(headers: &HeaderMap, body: &[u8], limit: u64) -> bool {
    let known: Option<Vec<_>> = encodings(headers).iter().map(|it| Encoding::named(it)).collect();
    let known = known.filter(|known| known.len() <= ENCODINGS_MAX && !body.is_empty());
    known.is_some_and(|known| matches!(decoded(&known, body, limit), Err(DecodeError::Malformed)))
}

/// The `Content-Encoding` values in the order applied, excluding empty values and `identity`.
fn encodings(headers: &HeaderMap) -> Vec<String> {
    let lines = headers.get_all(CONTENT_ENCODING).iter();
    let names = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let names = names.map(|name| String::from_utf8_lossy(name.trim_ascii()).to_ascii_lowercase());
    names.filter(|name| !matches!(name.as_str(), "" | "identity")).collect()
}

/// Decodes all encodings in reverse order.
fn decoded(encodings: &[Encoding], body: &[u8], limit: u64) -> Result<Vec<u8>, DecodeError> {
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let mut body = Cow::Borrowed(body);
    for encoding in encodings.iter().rev() {
        body = Cow::Owned(encoding.decode(&body, limit)?);
    }
    Ok(body.into_owned())
}
