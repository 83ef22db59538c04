//! Warns about certificates that have expired or soon will.

use std::time::Duration;

use chrono::DateTime;
use cluster::{Clock, SystemClock};
use toml::de::DeValue;

use super::syntax::section::Section;
use crate::net::tls::expiry;

/// The same as in the alert `OncegateCertificateExpiring`.
const NOTICE: Duration = Duration::from_secs(21 * 24 * 3600);

/// How the names of the settings for certificate files end.
const SUFFIXES: [&str; 2] = ["cert_file", "ca_file"];

/// Checks every certificate file in `section` and the tables below it.
pub(super) fn warn_of_expiry(section: &Section<'_>) {
    let now = Duration::from_millis(SystemClock.wall().as_millis());
    let mut pending = vec![section.table_itself()];
    while let Some(table) = pending.pop() {
        for (name, value) in table.iter() {
            let name: &str = name.get_ref();
            match value.get_ref() {
                DeValue::Table(table) => pending.push(table),
                DeValue::Array(items) => {
                    pending.extend(items.iter().filter_map(|item| item.get_ref().as_table()));
                }
                DeValue::String(path) if SUFFIXES.iter().any(|it| name.ends_with(it)) => {
                    let file = section.findings.file().with_file_name(&**path);
                    if let Some(when) = expiry::of_file(&file).and_then(|it| describe(it, now)) {
                        let message =
                            format!("a certificate in {} {when}; replace it", file.display());
                        section.findings.warn(&value.span(), "certificate-expiry", message);
                    }
                }
                _ => {}
            }
        }
    }
}

/// `None` if the expiry is not near.
fn describe(expires: Duration, now: Duration) -> Option<String> {
    let date = DateTime::from_timestamp(expires.as_secs().try_into().ok()?, 0)?;
    let verb = if expires < now { "expired" } else { "expires" };
    (expires < now + NOTICE).then(|| format!("{verb} at {date}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_starts_three_weeks_ahead() {
        let day = |count: u64| Duration::from_secs(count * 24 * 3600);
        assert_eq!(describe(day(30), day(9)), None);
        assert_eq!(describe(day(30), day(10)).unwrap(), "expires at 1970-01-31 00:00:00 UTC");
        assert_eq!(describe(day(30), day(31)).unwrap(), "expired at 1970-01-31 00:00:00 UTC");
    }
}
