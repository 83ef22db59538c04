//! The audit entry of a policy change, whoever makes it.

use cluster::meta::SetError;

use super::apply::{ApplyError, ApplyReport};
use crate::service::audit::{Ending, Entry};

/// The most differences that an entry lists, and the most bytes of each.
const LINES_MAX: usize = 25;
const LINE_BYTES_MAX: usize = 160;

/// The settings whose values are listed. Any other may hold a secret or its digest.
const PUBLIC_SETTINGS: &str = "group home match mode money name on_unknown protect required \
    retention role second_approval tenants use";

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
    let lines = report.difference.iter().take(LINES_MAX).map(|line| {
        let line = redact(line);
        &line[..line.floor_char_boundary(LINE_BYTES_MAX)]
    });
    let entry = entry.detail("version", version).detail("renames", report.renames);
    entry.detail("changes", report.difference.len()).detail("difference", Vec::from_iter(lines))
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

/// Cuts a line of a difference after the setting's path, unless its value is public.
fn redact(line: &str) -> &str {
    // A quoted name within the path may contain a separator.
    let ends_path = |at: &usize| {
        let (path, rest) = line.split_at(*at);
        (rest.starts_with(" = ") || rest.starts_with(": "))
            && path.matches("[\"").count() <= path.matches("\"]").count()
    };
    let Some(end) = line.match_indices([' ', ':']).map(|(at, _)| at).find(ends_path) else {
        return line.split('[').next().unwrap_or_default();
    };
    let path = &line[..end];
    let name = path.rsplit(['.', ' ']).next().unwrap_or_default();
    // The names within a lookup's settings are the operator's own.
    let is_public = PUBLIC_SETTINGS.split(' ').any(|it| it == name) && !path.contains("reconcile.");
    if is_public { line } else { path }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::policy::difference;

    #[test]
    fn only_public_values_are_listed() {
        let policy = |role: &str, secret: &str| {
            format!(
                "[[admin]]\nname = 'a'\nrole = '{role}'\ntoken_sha256 = '{secret}'\n[[operation]]\n\
                 name = 'b: c'\nreconcile = {{ url = '{secret}', headers.role = '{secret}' }}\n"
            )
        };
        let (old, new) = (policy("viewer", "secret 1"), policy("operator", "secret 2"));
        let changed = difference(&old, &new);
        assert_eq!(redact(&changed[0]), r#"~ admin["a"].role: "viewer" -> "operator""#);
        assert_eq!(redact(&changed[1]), r#"~ admin["a"].token_sha256"#);
        let plain = new.replace("b: c", "b");
        for line in [changed, difference("", &new), difference(&plain, "")].concat() {
            assert!(!redact(&line).contains("secret"), "{line}");
        }
    }
}
