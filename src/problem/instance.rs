//! The `instance` of a problem. If the problem concerns a record, it contains that record's log ID,
//! so that a search finds the record although nothing is stored for the occurrence.

use crate::telemetry::request_id::random_uuid;

const PREFIX: &str = "urn:uuid:";

/// RFC 9562 leaves the layout of this version to the application. The log ID takes the first twelve
/// digits and the last four, which leaves 58 random bits.
const CUSTOM_VERSION: &str = "8";

/// The `instance` of an error response, for the access log.
#[derive(Clone)]
pub(crate) struct Instance(pub(crate) String);

pub(super) fn new(log_id: Option<u64>) -> String {
    let random = random_uuid();
    let Some(log_id) = log_id else { return format!("{PREFIX}{random}") };
    let id = format!("{log_id:016x}");
    format!("{PREFIX}{}-{}-{CUSTOM_VERSION}{}{}", &id[..8], &id[8..12], &random[15..32], &id[12..])
}

/// The log ID in an instance, which may lack its prefix.
pub(crate) fn log_id_of(instance: &str) -> Option<String> {
    let uuid = instance.strip_prefix(PREFIX).unwrap_or(instance);
    let is_custom = uuid.len() == 36 && uuid.is_ascii() && &uuid[14..15] == CUSTOM_VERSION;
    is_custom.then(|| [&uuid[..8], &uuid[9..13], &uuid[32..]].concat().to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_of_a_record_differ_and_name_it() {
        let [one, other] = [(); 2].map(|()| new(Some(0x0123_4567_89ab_cdef)));
        assert_ne!(one, other);
        assert_eq!(log_id_of(&one).unwrap(), "0123456789abcdef");
        assert_eq!(log_id_of(&other[PREFIX.len()..]), log_id_of(&one));
        assert_eq!(log_id_of(&new(None)), None);
        assert_eq!(log_id_of(&"é".repeat(18)), None);
    }
}
