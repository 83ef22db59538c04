//! Claims keys through the services that every entry point uses, without HTTP.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::meta::PolicyDocument;
use protocol::{Command, Outcome};

use super::MemoryBackend;
use crate::auth::tenant::Identity;
use crate::claim::ClaimBuilder;
use crate::config::{Mode, Policy};
use crate::problem::Problem;
use crate::recovery::journal::Proof;
use crate::request::input::ClaimContent;
use crate::request::naming::{Call, Caller, Located, Search, Subject};
use crate::schemes::ClusterPolicy;
use crate::schemes::{PolicyChange, Precedents, SchemeHistory};

const FILE: &str = "policy.toml";

/// A caller of one cluster, whose policy can change.
pub(crate) struct Worker {
    pub(crate) backend: MemoryBackend,
    pub(crate) policy: Arc<ClusterPolicy>,
    pub(crate) identity: Identity,
    document: PolicyDocument,
    history: SchemeHistory,
}

fn parse(text: &str) -> ClusterPolicy {
    let mut policy = ClusterPolicy::from(Policy::parse(Path::new(FILE), text).unwrap().0);
    policy.precedents = Precedents::new(&policy);
    policy
}

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

impl Worker {
    pub(crate) fn new(policy: &str) -> Self {
        Self {
            backend: MemoryBackend::default(),
            policy: parse(policy).into(),
            identity: Identity { tenant: "a".into(), credential: "one".into() },
            document: PolicyDocument { text: policy.into(), version: 1, ..Default::default() },
            history: SchemeHistory::default(),
        }
    }

    /// Activates a policy, and keeps the previous key scheme as a cluster would.
    pub(crate) fn apply(&mut self, text: &str) {
        let new = parse(text);
        PolicyChange { old: &self.policy, new: &new }.record(&self.document, &mut self.history);
        self.history.seal(self.backend.with_shard(|it| it.machine.last_fence()));
        self.policy = new.with_previous_schemes(&self.history.encode(), Path::new(FILE)).into();
        self.document.text = text.into();
        self.document.version += 1;
    }

    pub(crate) async fn locate(&self, operation: &str, key: &str) -> Result<Located, Problem> {
        let search = Search {
            policy: &self.policy,
            store: &self.backend.store(),
            caller: Caller::Worker(&self.identity),
            mode: Mode::Enforce,
            is_linearizable: false,
            deadline: soon(),
        };
        let content = Some(ClaimContent::Payload("1".into()));
        search
            .locate(Subject::Call(Call { content, ..Call::reference(operation, key, None) }.into()))
            .await
    }

    pub(crate) async fn claim(&self, operation: &str, key: &str) -> Outcome {
        self.submit(self.locate(operation, key).await.unwrap()).await.unwrap()
    }

    /// Claims a record that was located earlier.
    pub(crate) async fn submit(&self, located: Located) -> Result<Outcome, Problem> {
        let Located { record, store, subject, .. } = located;
        let route = subject.settings(&self.policy)?;
        let builder = ClaimBuilder::new(&self.policy, &route, &record);
        let claim =
            builder.proof(Proof::Declaration("a")).build(&store, subject.into_content())?.claim;
        Ok(store.submit(Command::Claim(claim), soon()).await?.outcome)
    }
}
