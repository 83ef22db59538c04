//! The stored form of the previous key schemes.
//!
//! A retry can arrive at any process, long after a policy change, or even after a restore. The
//! replaced settings are therefore kept in one JSON document, which the cluster replicates and
//! backups include. Each change adds one [`PreviousScheme`].
//!
//! For example, renaming `payouts` stores the old policy's text, with `payouts` as the operation
//! that may still have records. Moving an API key to another tenant stores only the key's digest
//! and its two owners, so that frequent changes of API keys stay small.
//!
//! Other releases read this document too, so the serialized names must not change.

use std::collections::BTreeSet;

use bytes::Bytes;
use protocol::Fence;
use serde::{Deserialize, Serialize};

use super::isolation::Isolation;

/// The maximum number of previous key schemes with [`PreviousRules`], each of which can add a
/// lookup to every request. A tenant's changed home, a changed API key or a newly listed route adds
/// a lookup only to the requests that it affects, so those changes do not count.
pub(crate) const RULES_MAX: usize = 16;

/// The previous key schemes, and when the rules for path variants and long tokens changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SchemeHistory {
    /// Oldest first.
    pub(crate) namings: Vec<PreviousScheme>,
    /// The boundary after which all variants of a path, such as `/pay` and `/pay/`, count as the
    /// same request. `None` if the cluster has not switched to that rule.
    pub(crate) merged_at: Option<Fence>,
    /// The boundary after which a variant of a route's path belongs to that route, even if a
    /// catch-all route matches it too. `None` if the cluster has not switched to that rule.
    pub(crate) ranked_at: Option<Fence>,
    /// The boundary after which a long JWT is verified even beside passthrough or forward auth.
    /// `None` if the cluster has not switched to that rule.
    pub(crate) long_tokens_at: Option<Fence>,
}

/// The versions of the JSON document. A new version needs a feature version, so that it is written
/// only once every node can read it.
#[derive(Serialize, Deserialize)]
enum Document<T> {
    #[serde(rename = "1")]
    V1(T),
    /// Needs feature version 9.
    #[serde(rename = "2")]
    V2 { namings: T, merged_at: Fence },
    /// Needs feature version 10.
    #[serde(rename = "3")]
    V3 { namings: T, merged_at: Fence, ranked_at: Fence },
    /// Needs feature version 18.
    #[serde(rename = "4")]
    V4 { namings: T, merged_at: Fence, ranked_at: Fence, long_tokens_at: Fence },
}

/// A previous key scheme: the settings that one policy change replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PreviousScheme {
    /// The replaced policy's version, or a higher number if a restore has reused that version.
    pub(crate) id: u64,
    /// The replaced policy, unless the change affected names only through API keys and homes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rules: Option<PreviousRules>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) api_keys: Vec<ApiKeyChange>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) homes: Vec<HomeChange>,
    /// The operations of the new policy whose longer retention has yet to be applied to their older
    /// records.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) raised: BTreeSet<String>,
    /// The scheme's records have this generation ID or a lower one. `None` until the last fences of
    /// the shards have been read.
    pub(crate) boundary: Option<Fence>,
    /// Whether the change's barrier has been deferred, and is still to come. Until then, no request
    /// with one of the changed API keys gets a new record name. Needs feature version 8.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) awaits_barrier: bool,
}

/// A replaced policy, and the operations whose records it named differently than the next policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PreviousRules {
    /// The policy's source text. Its tenants are ignored, and usually left out.
    pub(crate) text: String,
    /// Whether `{*name}` in a route matched the whole rest of the path.
    pub(crate) rest_routes: bool,
    /// Whether all variants of a path counted as the same request. Needs feature version 9.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) merges_spellings: bool,
    /// Whether a variant of a route's path belonged to that route rather than to a catch-all. Needs
    /// feature version 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ranks_spellings: bool,
    /// Whether a long JWT was verified even beside passthrough or forward auth. Needs feature
    /// version 18.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) verifies_long_tokens: bool,
    /// The unusual path variants in the names of this scheme's records, which a retry with a
    /// different variant could not derive. The census finds them. Needs feature version 9.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) spellings: BTreeSet<String>,
    /// The path variants in the names of records that were unlisted under this scheme, and that now
    /// belong to a listed route. `{}` stands for a parameter, as in `POST /Pay/{}/`. Needs feature
    /// version 9.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) patterns: BTreeSet<String>,
    /// The operations that may still have records. The empty name stands for all unlisted routes.
    pub(crate) operations: BTreeSet<String>,
    /// The names and routes that the next policy began to list. Under this policy, their requests
    /// were stored as unlisted operations.
    pub(crate) listed: BTreeSet<String>,
    /// The credentials that must not see this scheme's shared records. Release 0.3.0 ignores this
    /// member, and drops it when it rewrites the document.
    #[serde(default, skip_serializing_if = "Isolation::is_empty")]
    pub(super) isolation: Isolation,
    /// Whether the next policy only added routes, which may take requests from the routes of
    /// `operations`. Such a scheme does not count towards [`RULES_MAX`]. No record name depends on
    /// this member, so it is safe that releases before 0.10.0 ignore it and drop it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) only_lists: bool,
}

/// An API key that was added, removed or given to another credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ApiKeyChange {
    pub(super) digest: [u8; 32],
    /// The owner before the change, or `None` if the key was added.
    pub(super) before: Option<ApiKeyOwner>,
    /// The owner after the change, or `None` if the key was removed.
    pub(super) after: Option<ApiKeyOwner>,
    /// Whether the key lost its access, as opposed to moving to another authentication method.
    pub(crate) is_revoked: bool,
    /// The tenant of the key's earlier records, or `None` if that could be any tenant, as when an
    /// auth endpoint chose it.
    pub(crate) tenant: Option<String>,
}

/// The credential that an API key belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ApiKeyOwner {
    pub(crate) tenant: String,
    pub(crate) credential: String,
}

/// A tenant whose home was added, removed or changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HomeChange {
    pub(crate) tenant: String,
    /// The previous home, or `None` if the tenant had none.
    pub(super) before: Option<String>,
}

impl SchemeHistory {
    /// Parses a stored document. Empty bytes stand for an empty history.
    ///
    /// # Errors
    ///
    /// If the document is not in a known format, as when a later release wrote it.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_slice(bytes).map(|document| match document {
            Document::V1(namings) => Self { namings, ..Self::default() },
            Document::V2 { namings, merged_at } => {
                Self { namings, merged_at: Some(merged_at), ..Self::default() }
            }
            Document::V3 { namings, merged_at, ranked_at } => Self {
                namings,
                merged_at: Some(merged_at),
                ranked_at: Some(ranked_at),
                long_tokens_at: None,
            },
            Document::V4 { namings, merged_at, ranked_at, long_tokens_at } => Self {
                namings,
                merged_at: Some(merged_at),
                ranked_at: Some(ranked_at),
                long_tokens_at: Some(long_tokens_at),
            },
        })
    }

    /// Whether a stored document has [`Self::merged_at`]. This reads only the document's version.
    pub(crate) fn is_merged(bytes: &[u8]) -> bool {
        !bytes.is_empty() && !bytes.starts_with(br#"{"1":"#)
    }

    /// Whether a stored document has [`Self::ranked_at`]. This reads only the document's version.
    pub(crate) fn is_ranked(bytes: &[u8]) -> bool {
        Self::is_merged(bytes) && !bytes.starts_with(br#"{"2":"#)
    }

    /// Whether a stored document has [`Self::long_tokens_at`]. This reads only its version.
    pub(crate) fn verifies_long_tokens(bytes: &[u8]) -> bool {
        Self::is_ranked(bytes) && !bytes.starts_with(br#"{"3":"#)
    }

    /// Serializes the history in the oldest version that can hold it, without the empty schemes.
    pub(crate) fn encode(&self) -> Bytes {
        let kept: Vec<_> = self.namings.iter().filter(|naming| !naming.is_empty()).collect();
        let document = match (self.merged_at, self.ranked_at, self.long_tokens_at) {
            (Some(merged_at), Some(ranked_at), Some(long_tokens_at)) => {
                Document::V4 { namings: kept, merged_at, ranked_at, long_tokens_at }
            }
            (Some(merged_at), Some(ranked_at), None) => {
                Document::V3 { namings: kept, merged_at, ranked_at }
            }
            (Some(merged_at), None, _) => Document::V2 { namings: kept, merged_at },
            (None, ..) if kept.is_empty() => return Bytes::new(),
            (None, ..) => Document::V1(kept),
        };
        serde_json::to_vec(&document).expect("all map keys are strings").into()
    }

    /// Sets `boundary` on every scheme that has no boundary yet.
    pub(crate) fn seal(&mut self, boundary: Fence) {
        for naming in &mut self.namings {
            naming.boundary.get_or_insert(boundary);
        }
    }

    /// Whether some change has deferred its barrier, and that barrier is still to come.
    pub(crate) fn awaits_barrier(&self) -> bool {
        self.namings.iter().any(|naming| naming.awaits_barrier)
    }

    /// Records that a barrier has completed at `boundary`. This does what [`Self::seal`] does, and
    /// also satisfies every deferred barrier.
    pub(crate) fn pass_barrier(&mut self, boundary: Fence) {
        self.seal(boundary);
        self.namings.iter_mut().for_each(|naming| naming.awaits_barrier = false);
    }

    /// Returns the number of schemes that count towards [`RULES_MAX`].
    pub(crate) fn rules_count(&self) -> usize {
        self.namings.iter().filter(|naming| naming.is_limited()).count()
    }
}

impl PreviousScheme {
    pub(crate) fn is_empty(&self) -> bool {
        !self.renames() && self.raised.is_empty()
    }

    /// Whether this scheme counts towards [`RULES_MAX`]. A scheme that only covers newly listed
    /// routes does not. Rules without operations are always of that kind, even if they were stored
    /// by a release that does not set `only_lists`.
    pub(crate) fn is_limited(&self) -> bool {
        self.rules.as_ref().is_some_and(|rules| !rules.only_lists && !rules.operations.is_empty())
    }

    /// Whether this scheme can give a request a different record name than the active policy does.
    pub(crate) fn renames(&self) -> bool {
        self.rules.is_some() || !self.api_keys.is_empty() || !self.homes.is_empty()
    }

    /// Whether the change took an API key's access away.
    pub(crate) fn revokes(&self) -> bool {
        self.api_keys.iter().any(|key| key.is_revoked)
    }

    /// Returns the tenants whose API keys or homes the change affected. `None` stands for any
    /// tenant.
    pub(crate) fn tenants(&self) -> BTreeSet<Option<&str>> {
        let homes = self.homes.iter().map(|home| Some(home.tenant.as_str()));
        self.api_keys.iter().map(|key| key.tenant.as_deref()).chain(homes).collect()
    }
}
