//! Finishes requests whose outcome is unknown.
//!
//! A `journal` resumes a request, the `reconciler` asks the API about it, and a `quarantine` holds
//! the keys that a restored backup may lack. `next` says which of them, or who else, acts next.

pub(crate) mod journal;
pub(crate) mod next;
pub(crate) mod quarantine;
pub(crate) mod reconciler;
