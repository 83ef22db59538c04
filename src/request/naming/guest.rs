//! Recognizes the retry of a guest who has received a session cookie since the first attempt.
//!
//! Under forward auth, and under some stored passthrough policies, that cookie leads to another
//! record name. The retry would find nothing there and run again, so it also looks among the
//! guests' keys.

use protocol::Record;

use super::{Caller, Located, Search};
use crate::auth::tenant::{Credentials, Identity};
use crate::config::CallerKind;
use crate::config::policy::reserved::ANONYMOUS_CREDENTIAL;
use crate::problem::{Code, Problem};

impl Search<'_> {
    /// The guest that the client would be without its cookies, if that guest has other keys.
    pub(super) fn guest_without_cookie(&self, located: &Located) -> Option<Identity> {
        let Caller::Client { head, identity: Ok(own), .. } = self.caller else { return None };
        let sources = self.policy.auth.delegated_sources();
        if located.is_former || !Credentials::find(&head.headers, sources)?.are_only_cookies() {
            return None;
        }

        let route = located.subject.settings(self.policy).ok()?;
        let guests = route.settings.callers.anonymous_tenant()?;
        let shares_keys = *own.tenant == *guests
            && route.key_space(&own.credential) == route.key_space(ANONYMOUS_CREDENTIAL);
        let is_verified = route.caller_kind(&own.credential) == CallerKind::Verified;
        (!shares_keys && !is_verified)
            .then(|| Identity { tenant: guests.into(), credential: ANONYMOUS_CREDENTIAL.into() })
    }

    /// Refuses a key that is new to its caller if `guest` has used it.
    pub(super) async fn refuse_key_of(
        &self,
        guest: &Identity,
        own: &Located,
    ) -> Result<(), Problem> {
        let Caller::Client { head, tenants, .. } = self.caller else { return Ok(()) };
        let search =
            Search { caller: Caller::Client { head, tenants, identity: Ok(guest) }, ..*self };
        let of_guest = search.locate_own(own.subject.clone()).await?;
        if !self.is_used(&of_guest).await? || self.is_used(own).await? {
            return Ok(());
        }
        let detail = "this key was used without a session cookie, so its response is withheld; if \
                      this is a retry, the request may have been executed";
        Err(Problem::new(Code::KeyReused, detail).may_have_executed())
    }

    async fn is_used(&self, Located { record, is_former, .. }: &Located) -> Result<bool, Problem> {
        if *is_former {
            return Ok(true);
        }
        let name = self.name_in(record, record.name.home());
        let stored = self.store.read(&name, self.deadline).await?;
        Ok(stored.record.as_ref().and_then(Record::occupant).is_some())
    }
}
