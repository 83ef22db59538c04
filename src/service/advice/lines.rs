//! Writes the lines of a policy.

use serde_json::Value;

use super::Subject;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

impl Subject<'_> {
    /// The route's `[[operation]]` with these settings.
    pub(super) fn operation(&self, settings: &str) -> String {
        let (note, route, service) = match &self.settings.route {
            Some(route) => {
                ("    # add to the one that you have", route.to_string(), &self.settings.service)
            }
            None => ("", self.site.route(), &self.site.service),
        };
        let mut lines = vec![format!("[[operation]]{note}"), format!("match = {}", quoted(&route))];
        lines.extend(service.iter().map(|service| format!("service = {}", quoted(service))));
        lines.push(settings.to_owned());
        lines.join("\n")
    }
}

/// Settings that usually apply to a whole API.
pub(super) fn defaults(settings: &str) -> String {
    format!("[defaults]    # or the operation, if it has the setting\n{settings}")
}

pub(super) fn list(texts: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let quoted = texts.into_iter().map(|text| quoted(text.as_ref()));
    format!("[{}]", Vec::from_iter(quoted).join(", "))
}

pub(super) fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

/// A round size that leaves `bytes` a margin of a quarter or more, as far as `max` allows.
pub(super) fn size_for(bytes: u64, max: u64) -> String {
    let bytes = bytes.min(max);
    match (bytes + bytes / 4).next_power_of_two().clamp(KIB, max) {
        size if size >= MIB => format!("{}MiB", size / MIB),
        size => format!("{}KiB", size / KIB),
    }
}

/// A round number of seconds that leaves `millis` a margin of about half.
pub(super) fn seconds_for(millis: u64) -> u64 {
    (millis / 1000 * 3 / 2).max(1).next_multiple_of(10)
}
