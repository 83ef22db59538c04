//! Bugs that tests can inject into the router.

use std::sync::Arc;

use protocol::{Claim, Command, HolderId, IdempotencyKey, RecordName, ReleaseEvidence};

use super::ReadResult;
use crate::error::{Certainty, SubmitError};
use crate::runtime::failpoint::{Bug, is_planted};
use crate::runtime::random;
use crate::shard::{ShardHandle, SubmitResult};

/// Alters the command according to the injected bug.
pub(super) fn twisted(mut command: Command) -> Command {
    if is_planted(Bug::TenantLeftOut)
        && let Command::Claim(claim) = &mut command
    {
        claim.name = without_tenant(&claim.name);
    }
    match command {
        Command::Complete { name, grant, response } if is_planted(Bug::TenantLeftOut) => {
            Command::Complete { name: without_tenant(&name), grant, response }
        }
        Command::Unknown { name, grant, .. } if is_planted(Bug::ReleasedAfterSent) => {
            Command::Release { name, grant, evidence: ReleaseEvidence::NotSent }
        }
        other => other,
    }
}

fn without_tenant(name: &RecordName) -> RecordName {
    let Some((mut scope, key)) = name.parts() else { return name.clone() };
    scope.tenant = "everybody".to_owned();
    match IdempotencyKey::from_text(&key, key.len()) {
        Ok(key) => RecordName::new(&scope, &key),
        Err(_) => name.clone(),
    }
}

/// The injected retry, under a new holder, of a claim whose response was lost.
pub(super) fn again(command: &Command, response: &SubmitResult) -> Option<Command> {
    let Command::Claim(claim) = command else { return None };
    let lost = response.as_ref().is_err_and(|error| error.certainty() == Certainty::Indefinite);
    (lost && is_planted(Bug::AttemptForgotten)).then(|| {
        let holder = HolderId::of(b"another attempt", &random::draw::<u128>().to_be_bytes());
        Command::Claim(Claim { holder, ..claim.clone() })
    })
}

/// The injected stale read.
pub(super) async fn stale(
    shard: Option<Arc<ShardHandle>>,
    name: &RecordName,
) -> Option<ReadResult> {
    if !is_planted(Bug::StaleRead) {
        return None;
    }
    let found = shard?.replica().find(name.clone()).await;
    Some(found.map_err(|_| SubmitError::Stopping))
}
