//! The audit entry of a policy change, whoever makes it.

use cluster::meta::SetError;

use super::apply::{ApplyError, ApplyReport};
use super::diff::{Change, Difference};
use super::settings::{self, Audit};
use crate::audit::{Ending, Entry};

/// The most differences that an entry lists, and the most bytes of each.
const LINES_MAX: usize = 25;
const LINE_BYTES_MAX: usize = 160;

/// What the entry records beyond the author's name and the change.
#[derive(Clone, Debug, Default)]
pub(crate) struct Purpose {
    pub(crate) reason: Option<String>,
    /// The earlier version that has the same text.
    pub(crate) rollback_to: Option<u64>,
    /// The author's ID at the identity provider.
    pub(crate) user_id: Option<String>,
}

impl Purpose {
    pub(super) fn entry(&self, author: &str) -> Entry {
        let action = if self.rollback_to.is_some() { "policy.rollback" } else { "policy.apply" };
        let entry = Entry::new(action, author, self.reason.as_deref());
        entry.user_id(self.user_id.as_deref()).detail("rollback_to", self.rollback_to)
    }
}

/// Adds what a planned change does. `version` is the version that it results in.
pub(super) fn describe(entry: Entry, version: u64, report: &ApplyReport) -> Entry {
    let entry = entry.detail("version", version).detail("renames", report.renames);
    entry.detail("changes", report.difference.len()).detail("difference", report.redacted.clone())
}

pub(super) fn ending(result: &Result<ApplyReport, ApplyError>) -> Ending {
    match result {
        Ok(_) => Ending::SUCCEEDED,
        Err(error @ (ApplyError::Submit(_) | ApplyError::Sets(SetError::Unavailable(_)))) => {
            Ending::unknown(error)
        }
        Err(error) => Ending::failed(error),
    }
}

/// The lines that an entry lists. They have a setting's value only if it is public.
pub(super) fn redacted(difference: &Difference) -> Vec<String> {
    let line = |change: &Change| {
        let mut line = if settings::audit(&change.path.keys()) == Audit::Shown {
            change.to_string()
        } else {
            format!("{} {}", change.sign(), change.path)
        };
        line.truncate(line.floor_char_boundary(LINE_BYTES_MAX));
        line
    };
    difference.changes.iter().take(LINES_MAX).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_public_values_are_listed() {
        let policy = |role: &str, secret: &str| {
            format!(
                "[[admin]]\nname = 'a'\nrole = '{role}'\ntoken_sha256 = '{secret}'\n[[operation]]\n\
                 name = 'b: c'\nreconcile = {{ url = '{secret}', headers.role = '{secret}' }}\n"
            )
        };
        let (old, new) = (policy("viewer", "secret 1"), policy("operator", "secret 2"));
        let difference = |old: &str, new: &str| redacted(&Difference::between(old, new));
        let changed = difference(&old, &new);
        assert_eq!(changed[0], r#"~ admin["a"].role: "viewer" -> "operator""#);
        assert_eq!(changed[1], r#"~ admin["a"].token_sha256"#);
        let plain = new.replace("b: c", "b");
        for line in [changed, difference("", &new), difference(&plain, "")].concat() {
            assert!(!line.contains("secret"), "{line}");
        }
    }
}
