//! The caller and the route of a request, by which its failure is counted.

use std::hash::{BuildHasher, Hash, Hasher};
use std::sync::LazyLock;

use foldhash::quality::RandomState;

static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);

/// How the failures of a request count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protection {
    /// Counted apart: a replica may serve reads while its writes fail, and anybody can send them.
    Unprotected,
    Keyed,
    /// Never refused, because a failed attempt does not use up its key.
    Resumable,
}

/// Digests of a request's caller, and of three ever narrower sets of requests that it belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Source {
    /// Whom the policy has identified. Several callers may have one identity.
    pub(super) identity: u64,
    pub(super) caller: u64,
    pub(super) operation: u64,
    /// The paths that probably have the same handler, because they differ only in IDs.
    pub(super) shape: u64,
    /// The paths that certainly have the same handler.
    pub(super) route: u64,
}

impl Source {
    /// The source of a request to an operation that is one route.
    pub(crate) fn new(identity: impl Hash, operation: impl Hash) -> Self {
        let identity = HASHER.hash_one(identity);
        let operation = HASHER.hash_one(operation);
        Self { identity, caller: identity, operation, shape: operation, route: operation }
    }

    /// Narrows an identity to one of its callers.
    pub(crate) fn sent_by(self, caller: impl Hash) -> Self {
        Self { caller: HASHER.hash_one((self.identity, caller)), ..self }
    }

    /// Compares only within this process.
    pub(crate) fn caller(self) -> u64 {
        self.caller
    }

    /// Narrows an operation that stands for many routes, as the unlisted ones or a catch-all do.
    pub(crate) fn at(self, path: &str) -> Self {
        let mut shape = HASHER.build_hasher();
        self.operation.hash(&mut shape);
        for segment in path.split('/') {
            Some(segment).filter(|segment| !may_be_id(segment)).hash(&mut shape);
        }
        let shape = shape.finish();
        let has_id = path.split('/').any(may_be_id);
        let route = if has_id { HASHER.hash_one((self.operation, path)) } else { shape };
        Self { shape, route, ..self }
    }
}

fn may_be_id(segment: &str) -> bool {
    let is_version = matches!(segment.as_bytes(), [b'v', b'0'..=b'9']);
    !is_version && segment.bytes().any(|byte| byte.is_ascii_digit())
}
