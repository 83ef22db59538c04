//! What a record's stored context shows about the sender of its request.

use super::{Context, IGNORED, Label, Part};

/// The names of the headers by which the request has selected an account. `None` if the record has
/// no readable context.
pub(crate) fn account_headers(stored: &[u8]) -> Option<Vec<String>> {
    let accounts = compared(stored)?.filter(|(part, _)| *part == Part::Account);
    Some(accounts.map(|(_, name)| name.escape_ascii().to_string()).collect())
}

/// Whether the request had a credential or a subject that its record's name does not cover.
pub(crate) fn names_user(stored: &[u8]) -> bool {
    let is_of_user = |(part, _): Label| {
        matches!(part, Part::Subject | Part::Credential | Part::SessionCookie | Part::ListedCookie)
    };
    compared(stored).is_some_and(|mut labels| labels.any(is_of_user))
}

/// The entries that the policy has not ignored.
fn compared(stored: &[u8]) -> Option<impl Iterator<Item = Label> + use<>> {
    let entries = Context::decode(stored)?.entries.into_iter();
    Some(entries.filter(|(_, hash)| *hash != IGNORED).map(|(label, _)| label))
}
