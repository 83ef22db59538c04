//! Finds the records of a client's key by their names.
//!
//! A name is a scope followed by a key, and a shard sorts its records by name. One read for each
//! scope therefore lists the scopes in use. If they are few, no other name is possible, whichever
//! policies have been active. Otherwise the policies supply the likely scopes.

use std::collections::{BTreeSet, HashSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cluster::{Client, ShardId, SubmitError};
use futures_util::future::try_join_all;
use protocol::{IdempotencyKey, Record, RecordName, Scope};

use crate::api::admin::from_id;
use crate::api::admin::record_filter::ListQuery;
use crate::request::record_key::RecordKey;
use crate::schemes::ClusterPolicy;
use crate::store::Store;

/// Each scope of a shard takes a round trip to its leader. After the first few, time counts too.
const STORED_SCOPES_MIN: usize = 3;
const STORED_SCOPES_MAX: usize = 32;
const LISTING_TIME: Duration = Duration::from_millis(300);

/// Each name takes a query to its leader.
const POLICY_SCOPES_MAX: usize = 512;

#[derive(Default)]
pub(super) struct Named {
    pub(super) records: Vec<(RecordName, Record)>,
    /// Whether no other record can have the key.
    pub(super) is_complete: bool,
}

pub(super) async fn find(
    backend: &Store,
    policy: &ClusterPolicy,
    query: &ListQuery,
    deadline: Instant,
) -> Result<Named, SubmitError> {
    let Some((client, text)) = backend.client().zip(query.key.as_ref().or(query.q.as_ref())) else {
        return Ok(Named::default());
    };

    let shards = client.shards().map(|shard| stored_scopes(client, shard, deadline));
    let stored = try_join_all(shards).await?;
    let has_all_scopes = stored.iter().all(|(_, are_all)| *are_all);
    let mut scopes: HashSet<_> = stored.into_iter().flat_map(|(scopes, _)| scopes).collect();
    if !has_all_scopes {
        let (tenant, operation) = (query.tenant.as_deref(), query.operation.as_deref());
        scopes.extend(policy.known_scopes(tenant, operation, POLICY_SCOPES_MAX));
    }

    let sent = IdempotencyKey::from_text(text, text.len()).ok().map(RecordKey::Sent);
    let natural = natural_key(policy, text);
    // A list may be the natural key of an operation that no policy has any more.
    let is_complete = has_all_scopes && (natural.is_some() || !text.starts_with('['));

    let mut names = BTreeSet::from_iter(names_of_id(backend, text.trim()));
    for key in sent.iter().chain(&natural) {
        for name in scopes.iter().map(|scope| key.name(scope)) {
            names.extend(backend.possible_names(&name));
            names.insert(name);
        }
    }
    names.retain(|name| !name.is_too_long());

    // A read puts its name into the log, and the text may be a secret that is nobody's key.
    let probes = names.into_iter().map(|name| if_stored(client, name, deadline));
    let existing = try_join_all(probes).await?.into_iter().flatten().collect();
    let records = backend.named(existing, deadline).await?.records;
    Ok(Named { records, is_complete })
}

/// The names under which the record with this ID may be stored, if `text` is such an ID.
pub(super) fn names_of_id(backend: &Store, text: &str) -> Vec<RecordName> {
    let Some(name) = from_id(text).ok().filter(|it| it.parts().is_some()) else {
        return Vec::new();
    };
    let mut names = backend.possible_names(&name);
    names.push(name);
    names
}

/// Returns `name` if its shard's leader has such a record. Writes nothing.
async fn if_stored(
    client: &Client,
    name: RecordName,
    deadline: Instant,
) -> Result<Option<RecordName>, SubmitError> {
    // No text and no digest has so many of the highest byte, so no name lies between the two.
    let mut just_before = name.as_bytes().to_vec();
    if let Some(lower) = just_before.pop().and_then(|last| last.checked_sub(1)) {
        just_before.push(lower);
        just_before.extend([u8::MAX; 64]);
    }

    let shard = client.shard_of(&name);
    let next = client.name_after(shard, Some(just_before.into()), deadline).await?;
    Ok(next.filter(|next| *next == name))
}

/// Every operation that accepts `text` as its natural key reads it alike.
fn natural_key(policy: &ClusterPolicy, text: &str) -> Option<RecordKey> {
    let operations = policy.with_former().flat_map(|policy| policy.with_unlisted());
    operations
        .filter(|operation| !operation.keys.natural.is_empty())
        .find_map(|operation| RecordKey::given(operation, text, text.len()).ok())
}

/// The first scopes of a shard, and whether it has no others.
async fn stored_scopes(
    client: &Client,
    shard: ShardId,
    deadline: Instant,
) -> Result<(Vec<Scope>, bool), SubmitError> {
    let started = Instant::now();
    let mut scopes = Vec::new();
    let mut after = None;
    while scopes.len() <= STORED_SCOPES_MIN
        || (scopes.len() <= STORED_SCOPES_MAX && started.elapsed() < LISTING_TIME)
    {
        // The names of shadow mode sort last, and no search shows them.
        let next = client.name_after(shard, after, deadline).await?;
        let Some(name) = next.filter(|name| *name != name.clone().observed()) else {
            return Ok((scopes, true));
        };
        let Some((scope, end)) = scope_with_end(&name) else { break };
        scopes.push(scope);
        after = Some(end);
    }
    Ok((scopes, false))
}

/// The scope of a name, and an upper bound of the names that differ from it only in their keys.
fn scope_with_end(name: &RecordName) -> Option<(Scope, Bytes)> {
    let scope = name.scope()?;
    let any_key = IdempotencyKey::from_text("k", 1).ok()?;
    let last = RecordName::new(&scope, &any_key).with_key_digest(|_| [u8::MAX; 32]);

    // The first byte tells the kind of key.
    let end = [&name.as_bytes()[..1], &last.as_bytes()[1..]].concat();
    Some((scope, end.into()))
}
