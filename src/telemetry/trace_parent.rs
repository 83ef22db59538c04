//! The `traceparent` header of W3C Trace Context.

use std::fmt;

use http::{HeaderMap, HeaderName};

pub(super) const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// The flag that the caller records the trace.
pub(super) const SAMPLED: u8 = 1;

/// The flag that the trace ID is random.
pub(super) const RANDOM: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TraceParent {
    pub(crate) trace_id: [u8; 16],
    pub(crate) span_id: [u8; 8],
    pub(super) flags: u8,
}

impl TraceParent {
    /// `None` if the header is missing, repeated or invalid. The SDK's parser is more lenient than
    /// the specification.
    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        let mut lines = headers.get_all(TRACEPARENT).iter();
        let (Some(line), None) = (lines.next(), lines.next()) else { return None };
        let mut fields = line.to_str().ok()?.trim().split('-');
        let mut hex = |digits: usize| {
            let is_hex = |it: &&str| it.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
            let field = fields.next().filter(|it| it.len() == digits).filter(is_hex)?;
            u128::from_str_radix(field, 16).ok()
        };
        let (version, trace, span, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
        // Only a later version may have more fields.
        let is_valid = version != 0xff && (version > 0 || fields.next().is_none());
        (is_valid && trace != 0 && span != 0).then_some(Self {
            trace_id: trace.to_be_bytes(),
            span_id: u64::try_from(span).ok()?.to_be_bytes(),
            flags: u8::try_from(flags).ok()? & (SAMPLED | RANDOM),
        })
    }
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (trace, span) = (u128::from_be_bytes(self.trace_id), u64::from_be_bytes(self.span_id));
        write!(f, "00-{trace:032x}-{span:016x}-{:02x}", self.flags)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: &str = "0af7651916cd43dd8448eb211c80319c-00f067aa0ba902b7";

    fn parse(lines: &[&str]) -> Option<String> {
        let headers = lines.iter().map(|line| (TRACEPARENT, line.parse().unwrap())).collect();
        TraceParent::of(&headers).map(|parent| parent.to_string())
    }

    #[test]
    fn valid_header_is_written_as_version_zero_with_the_known_flags() {
        for (line, flags) in [("00-IDS-00", "00"), ("00-IDS-ff", "03"), ("cc-IDS-01-more", "01")] {
            assert_eq!(parse(&[&line.replace("IDS", IDS)]), Some(format!("00-{IDS}-{flags}")));
        }
    }

    #[test]
    fn invalid_or_repeated_header_is_ignored() {
        let valid = format!("00-{IDS}-01");
        assert_eq!(parse(&[&valid, &valid]), None);
        for line in [
            valid.to_uppercase(),
            valid.replace("-0af", "-af"),
            valid.replace("-00f", "-+0f"),
            valid.replace("00f067aa0ba902b7", &"0".repeat(16)),
            valid.replace("0af7651916cd43dd8448eb211c80319c", &"0".repeat(32)),
            format!("ff-{IDS}-01"),
            format!("0-{IDS}-01"),
            format!("00-{IDS}-1"),
            format!("{valid}-"),
        ] {
            assert_eq!(parse(&[&line]), None, "{line}");
        }
    }
}
