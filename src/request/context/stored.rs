//! What a record's stored context shows about the sender of its request.

use super::{Context, IGNORED, Part, is_dropped};

/// The names of the headers by which the request has selected an account. `None` if the record has
/// no readable context.
pub(crate) fn account_headers(stored: &[u8]) -> Option<Vec<String>> {
    let entries = Context::decode(stored)?.entries.into_iter().filter(|it| !is_dropped(&it.0));
    // To ignore such a header is to declare that it selects nothing.
    let accounts = entries.filter(|((part, _), hash)| *part == Part::Account && *hash != IGNORED);
    Some(accounts.map(|((_, name), _)| name.escape_ascii().to_string()).collect())
}

/// Whether the request had a credential or a subject that its record's name does not cover. An
/// ignored one counts too, because it may still tell two users apart.
pub(crate) fn names_user(stored: &[u8]) -> bool {
    let Some(context) = Context::decode(stored) else { return false };
    context.entries.iter().any(|(label, hash)| match label.0 {
        // The policy has declared that its users share their responses.
        Part::Subject => *hash != IGNORED,
        Part::Credential | Part::SessionCookie | Part::ListedCookie => !is_dropped(label),
        _ => false,
    })
}
