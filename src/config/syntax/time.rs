//! Parses points in time as people write them and databases export them.

use chrono::{DateTime, FixedOffset, NaiveDate, NaiveDateTime};
use protocol::Timestamp;

const EXAMPLE: &str = "2027-01-31T12:00:00Z";

/// Parses RFC 3339, its SQL variants or Unix time. A time zone is never assumed.
///
/// # Errors
/// The cause, in words that follow the field's name.
pub(crate) fn parse_time(text: &str) -> Result<Timestamp, String> {
    let text = text.trim();
    if let Some(millis) = unix_millis(text) {
        return Ok(Timestamp::from_millis(millis));
    }
    let invalid = || format!("must be a valid time with the year first, such as \"{EXAMPLE}\"");
    // A shorter year could be a day or a month.
    let parsed =
        NaiveDate::parse_and_remainder(text, "%F").ok().filter(|_| text.find('-') == Some(4));
    let (date, rest) = parsed.ok_or_else(invalid)?;
    let time = rest.strip_prefix(['T', 't', ' ']);
    let time =
        time.ok_or_else(|| format!("has no time of day and no time zone; write \"{EXAMPLE}\""))?;
    let normalized = format!("{date} {time}");
    let (local, zone) = ["%F %T%.f", "%F %R"]
        .into_iter()
        .find_map(|format| NaiveDateTime::parse_and_remainder(&normalized, format).ok())
        .filter(|(_, zone)| !zone.starts_with([':', '.', ',']))
        .ok_or_else(invalid)?;
    let millis = in_zone(local, zone.trim())?.timestamp_millis();
    Ok(Timestamp::from_millis(u64::try_from(millis).unwrap_or(0)))
}

fn in_zone(local: NaiveDateTime, zone: &str) -> Result<DateTime<FixedOffset>, String> {
    let remedy = "use \"Z\" for UTC or an offset such as \"+02:00\"";
    // Go and Java print the zone's name after the offset.
    let name_follows = |(offset, name): &(&str, &str)| {
        offset.starts_with(['+', '-', 'Z'])
            && name.starts_with(char::is_alphabetic)
            && name.len() > 2
    };
    let offset = match zone.split_once([' ', '[']).filter(name_follows).map_or(zone, |it| it.0) {
        "" => return Err(format!("has no time zone; {remedy}")),
        "UTC" | "GMT" => "Z",
        offset => offset,
    };
    DateTime::parse_from_str(&format!("{local} {offset}"), "%F %T%.f %#z")
        .map_err(|_| format!("has an unknown or ambiguous time zone; {remedy}"))
}

/// From 2001 to 2286, Unix time has 10 digits in seconds and 13 in milliseconds.
fn unix_millis(text: &str) -> Option<u64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    if !whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    match whole.len() {
        10 => format!("{whole}{fraction:0<3.3}").parse().ok(),
        13 => whole.parse().ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn database_formats_give_the_same_instant() {
        for text in [
            "2027-01-31T10:00:00Z",
            "2027-01-31t10:00:00z",
            "2027-01-31T10:00Z",
            "2027-01-31T12:00:00+02:00",
            "2027-01-31 12:00:00+02",
            "2027-01-31 15:30:00.000000+05:30",
            "2027-01-31 05:00:00.0000000 -05:00",
            "2027-01-31 10:00:00 UTC",
            "2027-01-31 11:00:00 +0100 CET",
            "2027-01-31T11:00+01:00[Europe/Paris]",
            " 1801389600 ",
            "1801389600.000400",
            "1801389600000",
        ] {
            assert_eq!(parse_time(text), Ok(Timestamp::from_millis(1_801_389_600_000)), "{text}");
        }
        assert_eq!(parse_time("1801389600.5"), parse_time("2027-01-31 10:00:00.5+00"));
    }

    #[test]
    fn ambiguous_times_are_refused_with_their_cause() {
        for (text, cause) in [
            ("2027-01-31 12:00:00", "no time zone"),
            ("2027-01-31", "no time of day"),
            ("2027-01-31 12:00:00 CST", "ambiguous time zone"),
            ("2027-01-31 01:00:00 PM UTC", "ambiguous time zone"),
            ("2027-01-31 12:00:00 UTC +2", "ambiguous time zone"),
            ("01/02/2027 12:00:00Z", "year first"),
            ("31-01-27 12:00:00Z", "year first"),
            ("2027-02-30T12:00:00Z", "valid time"),
            ("2027-01-31T12:00:99Z", "valid time"),
            ("86400", "valid time"),
        ] {
            assert!(parse_time(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
