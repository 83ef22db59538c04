//! The report on the previous key schemes that is replicated with them, for status and metrics.

use bytes::Bytes;
use cluster::RecordCount;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::census::Census;
use crate::schemes::{PreviousScheme, SchemeHistory};
use crate::telemetry::metrics::process::{FORMER_NAMING_RECORDS, FORMER_NAMINGS};

/// The most namings that are listed for API keys and homes alone, and names listed for each.
const LISTED_MAX: usize = 20;

/// The previous key schemes and their remaining records.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct NamingProgress {
    /// The number of previous key schemes, including those that are not listed.
    pub(crate) count: usize,
    /// The records under any of them at the last count.
    pub(crate) records: u64,
    /// Oldest first. Of those for API keys and homes alone, only the newest 20.
    pub(crate) namings: Vec<DrainingNaming>,
}

/// What one policy change replaced.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct DrainingNaming {
    /// Usually the version of the replaced policy.
    pub(crate) id: u64,
    /// Up to 20 operations and routes that it named differently. `*` stands for unlisted routes.
    pub(crate) operations: Vec<String>,
    /// Up to 20 tenants with a changed API key or home. `*` stands for any tenant.
    pub(crate) tenants: Vec<String>,
    /// Whether a raised retention is still being applied to older records.
    pub(crate) raises_retention: bool,
    /// Whether the gateway refuses its API keys until every shard is available.
    pub(crate) awaits_shards: bool,
    /// Its remaining records, or `null` until they are counted.
    pub(crate) records: Option<u64>,
    /// Those that are indeterminate or kept forever, and so need an operator.
    pub(crate) permanent_records: u64,
    /// When the last of the others expires, in Unix milliseconds.
    pub(crate) expires_at_ms: Option<u64>,
}

impl NamingProgress {
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        serde_json::from_slice(bytes).unwrap_or_default()
    }

    pub(super) fn encode(&self) -> Bytes {
        if self.count == 0 {
            return Bytes::new();
        }
        serde_json::to_vec(self).expect("it has no maps").into()
    }

    /// Describes `history` with the counts of `census`.
    pub(super) fn counted(history: &SchemeHistory, census: &Census<'_>) -> Self {
        let describe = |it: &PreviousScheme| DrainingNaming::of(it).with(census.of(it));
        Self::of(history, census.total.records, describe)
    }

    /// Describes `history` with the counts of this report.
    pub(super) fn updated(&self, history: &SchemeHistory) -> Self {
        Self::of(history, self.records, |naming| {
            let known = self.namings.iter().find(|it| it.id == naming.id);
            let known = known.filter(|it| it.awaits_shards == naming.awaits_barrier);
            known.cloned().unwrap_or_else(|| DrainingNaming::of(naming))
        })
    }

    fn of(
        history: &SchemeHistory,
        records: u64,
        describe: impl Fn(&PreviousScheme) -> DrainingNaming,
    ) -> Self {
        let all: Vec<_> = history.namings.iter().filter(|naming| !naming.is_empty()).collect();
        let first_recent = all.len().saturating_sub(LISTED_MAX);
        let listed =
            all.iter().enumerate().filter(|(at, it)| *at >= first_recent || it.rules.is_some());
        Self { count: all.len(), records, namings: listed.map(|(_, it)| describe(it)).collect() }
    }

    pub(super) fn set_gauges(&self) {
        metrics::gauge!(FORMER_NAMINGS).set(self.count as f64);
        metrics::gauge!(FORMER_NAMING_RECORDS).set(self.records as f64);
    }
}

impl DrainingNaming {
    fn of(naming: &PreviousScheme) -> Self {
        let shown = |name: &str| if name.is_empty() { "*" } else { name }.to_owned();
        let operations = naming.rules.iter().flat_map(|it| it.operations.union(&it.listed));
        let tenants = naming.tenants().into_iter().map(Option::unwrap_or_default);
        Self {
            id: naming.id,
            operations: operations.take(LISTED_MAX).map(|name| shown(name)).collect(),
            tenants: tenants.take(LISTED_MAX).map(shown).collect(),
            raises_retention: !naming.raised.is_empty(),
            awaits_shards: naming.awaits_barrier,
            ..Self::default()
        }
    }

    fn with(self, count: RecordCount) -> Self {
        let expires = count.records > count.permanent;
        Self {
            records: Some(count.records),
            permanent_records: count.permanent,
            expires_at_ms: expires.then(|| count.expires_at.as_millis()),
            ..self
        }
    }
}
