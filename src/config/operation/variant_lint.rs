//! Warns about routes that lose some of their variants to a laxer operation.

use std::ops::Range;

use crate::config::policy::services::Services;
use crate::config::syntax::section::Section;
use crate::config::{OperationSettings, Route};

pub(in crate::config) fn check(
    root: &Section<'_>,
    services: &Services,
    all: &[(Range<usize>, Option<OperationSettings>)],
) {
    let all = || all.iter().filter_map(|(at, operation)| Some((at, operation.as_ref()?)));
    for (at, strict) in all().filter(|(_, operation)| operation.is_enforced()) {
        let Some(route) = &strict.route else { continue };
        let laxer = all().filter_map(|(_, other)| Some((other, leniency(other, strict)?)));
        for (other, leniency) in laxer {
            let takes_spellings = |wide: &&Route| {
                // A path selects its service as it stands, before any route is compared. Within a
                // service, only a catch-all gives way, because any other value may be an ID.
                let is_reached = match other.service == strict.service || other.service.is_none() {
                    true if !wide.has_rest() => true,
                    _ => strict.service.is_some() && services.separates(route.path(), wide.path()),
                };
                is_reached && route.precedence() > wide.precedence() && route.overlaps(wide)
            };
            if let Some(wide) = other.routes().find(takes_spellings) {
                let message = format!(
                    "other spellings of \"{route}\", such as one in capitals, match \"{wide}\", \
                     which {leniency}; if your router ignores case, give both the same protection"
                );
                root.findings.warn(at, "spelling-escapes", message);
            }
        }
    }
}

/// What `other` lacks of the protection of `strict`.
fn leniency(other: &OperationSettings, strict: &OperationSettings) -> Option<&'static str> {
    if !other.is_enforced() {
        return Some("is not protected");
    }
    (strict.separates_callers() && !other.separates_callers())
        .then_some("shares keys between callers")
}
