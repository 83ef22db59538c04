//! Finds a request's record, for every entry point.
//!
//! A request has one current name, and a name under each [former naming](crate::schemes). If one of
//! those still has a record, that record decides the request. Otherwise it never will, and the
//! current name is used. Each name is also looked up in the draining shard sets of its home.
//! `protocol/src/naming.rs` has the rules.

mod call;
mod caller;
mod candidates;
mod framework;
mod guest;
mod import;
pub(crate) mod key;
mod path_variant;
mod readings;
mod record;
mod search;
#[cfg(test)]
mod tests;
mod unprotected;

use std::sync::Arc;
use std::time::Instant;

use http::HeaderName;

pub(crate) use call::Call;
pub(crate) use caller::Caller;
use candidates::FormerKeys;
pub(crate) use framework::{Framework, PathVariants};
pub(crate) use path_variant::PathVariant;
pub(crate) use record::{ForwardedKey, NamedRecord, Subject};
use record::{Identified, RequestKey};
pub(crate) use unprotected::{
    FormerHeader, FormerInput, former_header, former_input, has_former_key,
};

use crate::config::{Mode, RouteMatch};
use crate::net::offload;
use crate::problem::{Code, Problem};
use crate::schemes::ClusterPolicy;
use crate::store::Store;

/// Carries the proof that a gateway holds the key of a request that it sends.
pub(crate) const GRANT: HeaderName = HeaderName::from_static("idempotency-grant");

/// A search for one request's record.
#[derive(Clone, Copy)]
pub(crate) struct Search<'a> {
    /// The active policy.
    pub(crate) policy: &'a Arc<ClusterPolicy>,
    pub(crate) store: &'a Store,
    pub(crate) caller: Caller<'a>,
    /// Selects real records, or those of shadow mode.
    pub(crate) mode: Mode,
    /// Whether a former record is confirmed through the log. A claim needs that only when it is
    /// retried, because the shard rejects it if the record is gone.
    pub(crate) is_linearizable: bool,
    pub(crate) deadline: Instant,
}

/// A request's record.
pub(crate) struct Located {
    pub(crate) record: NamedRecord,
    /// The store for every command on the record.
    pub(crate) store: Store,
    pub(crate) subject: Subject,
    /// Whether a previous key scheme or a draining shard set gave the name. The record then exists.
    pub(crate) is_former: bool,
}

impl Search<'_> {
    /// Finds the record that decides the request: a former one, or else the current one.
    ///
    /// # Errors
    ///
    /// If the active policy rejects the request and it has no former record, or if a former name
    /// cannot be computed or looked up. Also if the caller may have used the key as a guest.
    pub(crate) async fn locate(&self, subject: Subject) -> Result<Located, Problem> {
        let located = self.locate_own(subject).await?;
        let Ok(route) = located.subject.settings(self.policy) else { return Ok(located) };
        if let Some(guest) = self.former_guest(&located, &route) {
            Box::pin(self.refuse_key_of(&guest, &located)).await?;
        }
        if self.may_outlive_redirect(&located, route.settings.retention) {
            return Box::pin(self.find_follower(located)).await;
        }
        Ok(located)
    }

    async fn locate_own(&self, subject: Subject) -> Result<Located, Problem> {
        let route = route(self.policy, &subject, self.is_admin());
        let caller = match route {
            Ok(route) => self.caller.identify_fully(&route).await,
            Err(problem) => Err(problem),
        };
        let (current, keys, subject) = self.read(caller, subject).await;
        let has_one_set = |it: &NamedRecord| self.policy.sets.draining(it.name.home()).is_empty();
        if self.policy.previous.is_empty() && current.as_ref().map_or(true, has_one_set) {
            let (record, store) = (current?, self.store.clone());
            return Ok(Located { record, store, subject, is_former: false });
        }
        Box::pin(self.search(current, keys, subject)).await?
    }

    /// Like [`Self::locate`], for a request that the active policy may not protect.
    ///
    /// # Errors
    ///
    /// As for [`Self::locate`].
    pub(crate) async fn locate_if(
        &self,
        is_protected: bool,
        subject: Subject,
    ) -> Result<Option<Located>, Problem> {
        if is_protected {
            return self.locate(subject).await.map(Some);
        }
        let unprotected = Problem::new(Code::KeyMissing, "the request is not protected");
        let (current, keys, subject) = self.read(Err(unprotected), subject).await;
        Ok(Box::pin(self.search(current, keys, subject)).await?.ok())
    }

    /// Names the record of `caller` under the active policy, and reads the keys of the former
    /// namings in the same pass over the body.
    async fn read(
        &self,
        caller: Result<Identified, Problem>,
        mut subject: Subject,
    ) -> (Result<NamedRecord, Problem>, FormerKeys, Subject) {
        let (policy, is_admin) = (Arc::clone(self.policy), self.is_admin());
        offload::run(subject.bytes(), move || {
            let route = route(&policy, &subject, is_admin);
            route.iter().for_each(|route| subject.spell(&policy, route));
            let shared = (!policy.previous.is_empty()).then(|| subject.parsing_once());
            let record = caller.and_then(|caller| {
                let route = route?;
                let home = policy.set_of(&caller.identity.tenant);
                let key = RequestKey::of(&route, shared.as_ref().unwrap_or(&subject))?;
                Ok(key.record(&route, &caller, home))
            });
            let keys = shared.map(|it| FormerKeys::of(&policy, &it)).unwrap_or_default();
            (record, keys, subject)
        })
        .await
    }

    fn is_admin(&self) -> bool {
        matches!(self.caller, Caller::Selected(_))
    }
}

/// The request's operation in the active policy. An admin may refer to the record of an operation
/// that is no longer protected.
fn route<'a>(
    policy: &'a ClusterPolicy,
    subject: &Subject,
    is_admin: bool,
) -> Result<RouteMatch<'a>, Problem> {
    match subject {
        Subject::Call(call) if is_admin && call.content.is_none() => {
            policy.disabled.check_operation(&call.operation)?;
            Ok(policy.of_record(&call.operation))
        }
        Subject::Call(call) => call.route(policy),
        Subject::Request(request) => Ok(request.route(policy)),
    }
}
