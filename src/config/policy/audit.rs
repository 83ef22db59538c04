//! Reads `[audit]`.

use protocol::Millis;
use protocol::record::Retention;

use crate::config::syntax::section::Section;

const DAY: Millis = Millis::from_secs(86_400);

/// Covers a yearly audit.
const DEFAULT: Millis = DAY.times(400);

/// Whoever shortens the retention must not be able to hide a recent action.
const MIN: Millis = DAY.times(30);
const MAX: Millis = DAY.times(36_525);

/// How long entries of the audit log are kept.
pub(super) fn retention(root: &Section<'_>) -> Option<Retention> {
    let Some(section) = root.table("audit") else {
        return (!root.has("audit")).then_some(Retention::For(DEFAULT));
    };
    let retention = if section.is_text("retention", "forever") {
        section.text("retention").map(|_| Retention::Forever)
    } else {
        let given = section.duration("retention", MIN..=MAX);
        section.effective("retention", given, DEFAULT).map(|it| Retention::For(it.value))
    };
    section.finish();
    retention
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::Policy;

    #[test]
    fn retention_is_bounded_and_never_guessed() {
        let file = Path::new("policy.toml");
        let read = |text: &str| Policy::parse(file, text).ok().map(|it| it.0.audit_retention);
        assert_eq!(read(""), Some(Retention::For(DEFAULT)));
        assert_eq!(read("[audit]"), Some(Retention::For(DEFAULT)));
        assert_eq!(read("audit.retention = '30d'"), Some(Retention::For(MIN)));
        assert_eq!(read("audit.retention = 'forever'"), Some(Retention::Forever));
        for wrong in ["audit.retention = '29d'", "audit = 1", "audit.retention = 'always'"] {
            assert_eq!(read(wrong), None, "{wrong}");
            let partial = Policy::parse_partially(file, wrong);
            assert_eq!(partial.audit_retention, Retention::Forever);
            assert!(!partial.disabled.all_operations());
        }
    }
}
