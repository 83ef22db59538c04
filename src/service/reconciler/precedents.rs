//! The policies under which a lost cluster may have sent a request.
//!
//! A lookup is written for the active policy. It finds such a request only if the API received it
//! in the same way, and only once it has drained under its own settings.

use cluster::Client;
use cluster::meta::POLICY_VERSIONS_MAX;
use protocol::lease::DRAIN_MARGIN;
use protocol::reconcile::ReleasePolicy;

use super::targets::Target;
use crate::config::Policy;
use crate::config::reconcile::KeyKind;
use crate::net::offload;
use crate::service::details::Details;
use crate::service::policy::read_rules;

/// Every policy that this cluster has had, among them its backup's. `None` if one is not known.
pub(super) struct Precedents(Option<Vec<Policy>>);

impl Precedents {
    pub(super) async fn load(client: Option<&Client>, active: &Policy) -> Result<Self, String> {
        let Some(client) = client else { return Ok(Self(None)) };
        let (history, mut policies) = (client.policy_history(), Vec::new());
        if history.len() >= POLICY_VERSIONS_MAX {
            return Ok(Self(None));
        }
        for listed in history {
            let document = client.earlier_policy(listed.version).await;
            let document = document.map_err(|error| format!("cannot read a policy: {error}"))?;
            let Some(document) = document else { return Ok(Self(None)) };
            let (bytes, folder) = (document.text.len(), active.folder().to_owned());
            match offload::run_unqueued(bytes, move || read_rules(&document, &[], &folder)).await {
                Ok(policy) => policies.push(policy),
                Err(_) => return Ok(Self(None)),
            }
        }
        Ok(Self(Some(policies)))
    }

    /// When a miss releases a request that the lost cluster may have sent; `None` if it never does.
    pub(super) fn release(
        &self,
        (active, target): (&Policy, &Target),
        details: &Details<'_>,
    ) -> Option<ReleasePolicy> {
        let (mut release, former) = (target.settings.release?, active.former.policies());
        let request = details.method.and_then(|it| it.parse().ok()).zip(details.path);
        for policy in
            self.0.as_ref()?.iter().chain(former.iter().map(|it| &*it.policy)).chain([active])
        {
            let by_route = request.as_ref().map(|(method, path)| policy.matching(method, path));
            for route in by_route.into_iter().chain([policy.of_stored(&target.operation)]) {
                let operation = route.settings;
                if target.settings.sends_key() && KeyKind::of(operation) != KeyKind::Client {
                    return None;
                }
                let drain = operation.lease.plus(operation.max_execution).plus(DRAIN_MARGIN);
                release.after = release.after.max(drain);
            }
        }
        Some(release)
    }
}
