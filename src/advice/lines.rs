//! Writes the lines of a policy.
//!
//! A [`Subject`] writes its route's label into a `match`, so only `verify` may use those methods.

use serde_json::Value;

use super::Subject;
use crate::config::{OperationSettings, Route};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

impl Subject<'_> {
    /// The route's `[[operation]]` with these settings.
    pub(super) fn operation(&self, settings: &str) -> String {
        if self.settings.route.is_some() {
            return table_of(self.settings, settings);
        }

        // The requests that a new operation takes from another would lose that one's settings.
        if let Some(rival) = self.captured_route() {
            let rival = quoted(&rival.to_string());
            let head = format!("In an [[operation]] whose match takes no request from {rival}:");
            let lines = [head.as_str()].into_iter().chain(settings.lines());
            return Vec::from_iter(lines.map(|line| format!("# {line}"))).join("\n");
        }
        operation("", &self.site.route(), self.site.service.as_deref(), settings)
    }

    /// A listed route that may lose requests to a new operation for this one.
    fn captured_route(&self) -> Option<&Route> {
        let new = Route::parse(&self.site.route()).ok()?;
        let shares_service = |other: &&OperationSettings| {
            let services = other.service.as_ref().zip(self.site.service.as_ref());
            services.is_none_or(|(other, own)| other == own)
        };
        let mut listed = self.policy.listed().filter(shares_service).flat_map(|it| it.routes());
        listed.find(|route| new.may_capture(route))
    }

    /// Whether this is true of every route that is not exempt.
    pub(super) fn holds_everywhere(&self, test: impl Fn(&OperationSettings) -> bool) -> bool {
        self.policy.with_unlisted().filter(|other| !other.is_exempt).all(test)
    }

    /// Settings that usually apply to a whole API. They repeat this route's present value, and in
    /// `[defaults]` they would replace that of another route, or of its profile. So they go there
    /// only if every route `is_alike`.
    pub(super) fn widest(
        &self,
        settings: &str,
        is_alike: impl Fn(&OperationSettings) -> bool,
    ) -> String {
        if self.holds_everywhere(is_alike) { defaults(settings) } else { self.operation(settings) }
    }
}

/// The table from which a route has its `present` settings, with these `settings`.
pub(super) fn table_of(present: &OperationSettings, settings: &str) -> String {
    let Some(route) = &present.route else { return format!("[defaults]\n{settings}") };
    // Its `match` may be a list, and what is safe for one route need not be for the others.
    let note = "    # add to the one that you have, for this route alone";
    operation(note, &route.to_string(), present.service.as_deref(), settings)
}

fn operation(note: &str, route: &str, service: Option<&str>, settings: &str) -> String {
    let mut lines = vec![format!("[[operation]]{note}"), format!("match = {}", quoted(route))];
    lines.extend(service.map(|service| format!("service = {}", quoted(service))));
    lines.push(settings.to_owned());
    lines.join("\n")
}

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
