//! The stored form of the former namings, which the cluster replicates and backups carry.

use std::collections::BTreeSet;

use bytes::Bytes;
use protocol::Fence;
use serde::{Deserialize, Serialize};

use super::isolation::Isolation;

/// The most former namings with [`FormerRules`]. Each can cost every request a lookup, whereas a
/// changed tenant, a changed API key or a newly listed route costs only its own requests one.
pub(crate) const RULES_MAX: usize = 16;

/// How the names of records have changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NamingHistory {
    /// Oldest first.
    pub(crate) namings: Vec<FormerNaming>,
    /// The boundary from which the spellings of a path are one request.
    pub(crate) merged_at: Option<Fence>,
    /// The boundary from which a spelling of a route also wins over a catch-all.
    pub(crate) ranked_at: Option<Fence>,
}

/// The document is JSON. A new format needs a feature version.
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
}

/// What one policy change replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormerNaming {
    /// The replaced policy's version, or a higher number if a restore has reused that.
    pub(crate) id: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rules: Option<FormerRules>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) api_keys: Vec<ApiKeyChange>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) homes: Vec<HomeChange>,
    /// The new policy's operations whose raised retention must still reach older records.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) raised: BTreeSet<String>,
    /// Its records have this generation ID or a lower one. Unset until the shards have been read.
    pub(crate) boundary: Option<Fence>,
    /// Whether its barrier is still to come. Until then, no request with one of its API keys gets
    /// a new name. Needs feature version 8.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) awaits_barrier: bool,
}

/// A replaced policy, and the operations that it named differently from its successor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormerRules {
    /// The policy's text. Its tenants are ignored, and usually left out.
    pub(crate) text: String,
    /// Whether `{*name}` matched the rest of the path.
    pub(crate) rest_routes: bool,
    /// Whether the spellings of a path were one request. Needs feature version 9.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) merges_spellings: bool,
    /// Whether a spelling of a route won over a catch-all. Needs feature version 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ranks_spellings: bool,
    /// The paths in its records' names that no other spelling would lead to. The census finds them.
    /// Needs feature version 9.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) spellings: BTreeSet<String>,
    /// How its unlisted records spell the routes that they now belong to, such as `POST /Pay/{}/`.
    /// Needs feature version 9.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) patterns: BTreeSet<String>,
    /// The operations that may still have records. The empty name stands for all unlisted ones.
    pub(crate) operations: BTreeSet<String>,
    /// The names and routes that the successor listed, which took over some unlisted operations.
    pub(crate) listed: BTreeSet<String>,
    /// Release 0.3.0 ignores this member, and drops it when it rewrites the document.
    #[serde(default, skip_serializing_if = "Isolation::is_empty")]
    pub(super) isolation: Isolation,
    /// Whether the successor only listed routes, perhaps within those of `operations`. No name
    /// depends on this member, so releases before 0.10.0 may ignore it and drop it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) only_lists: bool,
}

/// An API key that was added, removed or given to another credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ApiKeyChange {
    pub(super) digest: [u8; 32],
    pub(super) before: Option<ApiKeyOwner>,
    pub(super) after: Option<ApiKeyOwner>,
    /// Whether the key lost its access, as opposed to moving to another authentication method.
    pub(crate) is_revoked: bool,
    /// The tenant of its former records; `None` if an auth endpoint chose it.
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
    pub(super) before: Option<String>,
}

impl NamingHistory {
    /// # Errors
    ///
    /// If a later release wrote the document.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_slice(bytes).map(|document| match document {
            Document::V1(namings) => Self { namings, ..Self::default() },
            Document::V2 { namings, merged_at } => {
                Self { namings, merged_at: Some(merged_at), ranked_at: None }
            }
            Document::V3 { namings, merged_at, ranked_at } => {
                Self { namings, merged_at: Some(merged_at), ranked_at: Some(ranked_at) }
            }
        })
    }

    /// Whether a document has [`Self::merged_at`]. Only its format is read.
    pub(crate) fn is_merged(bytes: &[u8]) -> bool {
        !bytes.is_empty() && !bytes.starts_with(br#"{"1":"#)
    }

    /// Likewise for [`Self::ranked_at`].
    pub(crate) fn is_ranked(bytes: &[u8]) -> bool {
        Self::is_merged(bytes) && !bytes.starts_with(br#"{"2":"#)
    }

    /// Leaves out namings that have nothing left.
    pub(crate) fn encode(&self) -> Bytes {
        let kept: Vec<_> = self.namings.iter().filter(|naming| !naming.is_empty()).collect();
        let document = match (self.merged_at, self.ranked_at) {
            (Some(merged_at), Some(ranked_at)) => {
                Document::V3 { namings: kept, merged_at, ranked_at }
            }
            (Some(merged_at), None) => Document::V2 { namings: kept, merged_at },
            (None, _) if kept.is_empty() => return Bytes::new(),
            (None, _) => Document::V1(kept),
        };
        serde_json::to_vec(&document).expect("all map keys are strings").into()
    }

    /// Gives `boundary` to the namings that have none.
    pub(crate) fn seal(&mut self, boundary: Fence) {
        for naming in &mut self.namings {
            naming.boundary.get_or_insert(boundary);
        }
    }

    pub(crate) fn awaits_barrier(&self) -> bool {
        self.namings.iter().any(|naming| naming.awaits_barrier)
    }

    /// Like [`Self::seal`], with the boundary of a barrier.
    pub(crate) fn pass_barrier(&mut self, boundary: Fence) {
        self.seal(boundary);
        self.namings.iter_mut().for_each(|naming| naming.awaits_barrier = false);
    }

    /// The number of namings that count towards [`RULES_MAX`].
    pub(crate) fn rules_count(&self) -> usize {
        self.namings.iter().filter(|naming| naming.is_limited()).count()
    }
}

impl FormerNaming {
    pub(crate) fn is_empty(&self) -> bool {
        !self.renames() && self.raised.is_empty()
    }

    /// Whether it counts towards [`RULES_MAX`]. Rules without operations are kept only for listed
    /// routes, whichever release stored them.
    pub(crate) fn is_limited(&self) -> bool {
        self.rules.as_ref().is_some_and(|rules| !rules.only_lists && !rules.operations.is_empty())
    }

    /// Whether it can give a request another name than the active policy does.
    pub(crate) fn renames(&self) -> bool {
        self.rules.is_some() || !self.api_keys.is_empty() || !self.homes.is_empty()
    }

    /// Whether the change took an API key's access away.
    pub(crate) fn revokes(&self) -> bool {
        self.api_keys.iter().any(|key| key.is_revoked)
    }

    /// The tenants of its API keys and homes; `None` stands for any tenant.
    pub(crate) fn tenants(&self) -> BTreeSet<Option<&str>> {
        let homes = self.homes.iter().map(|home| Some(home.tenant.as_str()));
        self.api_keys.iter().map(|key| key.tenant.as_deref()).chain(homes).collect()
    }
}
