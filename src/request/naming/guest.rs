//! Recognizes the retry of a guest who has signed in, or received a session cookie, since the first
//! attempt.
//!
//! The new credential may lead to another record name. The retry would find nothing there and run
//! again, so it also looks among the guests' keys. It never gets a guest's response.

use std::sync::Arc;

use cluster::RecordLookup;
use protocol::Record;
use protocol::fingerprint::OutlineKey;
use protocol::next::Operation;
use protocol::record::{Generation, State};

use super::{Caller, GRANT, Located, Search};
use crate::auth::tenant::{Credentials, Identity};
use crate::config::policy::reserved::{ANONYMOUS_CREDENTIAL, is_user};
use crate::config::{CallerKind, RouteMatch};
use crate::net::offload;
use crate::problem::{Code, OTHER_CREDENTIAL, Problem};
use crate::request::input::ClaimInput;
use crate::request::other_sender::{Access, KeyState, with_new_key_cure};

/// The guest that a caller may have been.
pub(super) struct Guest {
    identity: Identity,
    /// Whether the caller has only cookies, which a browser gains without its page knowing. The
    /// holder of a token has keys of its own, and a guest may have used any of them by chance.
    has_only_cookies: bool,
}

impl Search<'_> {
    /// That guest, if the route admits guests and they have other keys than the caller.
    pub(super) fn former_guest(&self, located: &Located, route: &RouteMatch<'_>) -> Option<Guest> {
        if located.is_former {
            return None;
        }
        let guests = route.settings.callers.anonymous_tenant()?;
        let own = &located.record.identity;
        // Any two callers may have one natural key, and the policy gives each a record for it.
        let may_be_user = route.settings.keys.natural.is_empty();

        let head = match self.caller {
            Caller::Client { head, identity: Ok(_), .. } => head,
            Caller::Application { user: Some(_), .. }
                if may_be_user
                    && !route.settings.callers.needs_credential
                    // A gateway in front has compared the request, and may hold it as a guest's.
                    && !located.subject.request()?.headers.contains_key(GRANT) =>
            {
                let identity = Identity { credential: ANONYMOUS_CREDENTIAL.into(), ..own.clone() };
                return Some(Guest { identity, has_only_cookies: false });
            }
            _ => return None,
        };
        let credentials = Credentials::find(&head.headers, self.policy.auth.delegated_sources());
        let has_only_cookies = credentials.is_some_and(|it| it.are_only_cookies())
            && route.caller_kind(&own.credential) != CallerKind::Verified;
        let shares_keys = *own.tenant == *guests
            && route.key_space(&own.credential) == route.key_space(ANONYMOUS_CREDENTIAL);

        let identity = Identity { tenant: guests.into(), credential: ANONYMOUS_CREDENTIAL.into() };
        (((may_be_user && is_user(&own.credential)) || has_only_cookies) && !shares_keys)
            .then_some(Guest { identity, has_only_cookies })
    }

    /// Refuses a key that is new to its caller if `guest` has used it.
    pub(super) async fn refuse_key_of(&self, guest: &Guest, own: &Located) -> Result<(), Problem> {
        let caller = match self.caller {
            Caller::Client { head, tenants, .. } => {
                Caller::Client { head, tenants, identity: Ok(&guest.identity) }
            }
            Caller::Application { service, .. } => Caller::Application { service, user: None },
            Caller::Worker(_) | Caller::Selected(_) => return Ok(()),
        };
        let search = Search { caller, ..*self };
        let of_guest = search.locate_own(own.subject.clone()).await?;

        let found = self.read_record(&of_guest).await?;
        let Some(stored) = found.record.as_ref().and_then(Record::occupant) else { return Ok(()) };
        let log_id = of_guest.store.log_id(&of_guest.record.name);
        let may_be_retry = guest.has_only_cookies
            || (!is_rejected(stored) && self.repeats(of_guest, stored).await?);
        if !may_be_retry {
            return Ok(());
        }

        let settings = own.subject.settings(self.policy)?.settings;
        let operation = Operation {
            lease: settings.lease,
            lookup_max_age: settings.reconcile.as_ref().map(|lookup| lookup.max_age),
            epoch: found.basis.epoch,
            ..Operation::default()
        };
        let refusal = match KeyState::of(&found, &operation) {
            KeyState::Unused => return Ok(()),
            KeyState::Pending(left) => Problem::in_progress(left),
            KeyState::Taken => withheld(),
            KeyState::Released(released) => {
                let operation = released.operation.as_deref();
                let is_derived = own.record.has_derived_key();
                match Access::to(released, &released.print, operation, is_derived) {
                    Access::Free => return Ok(()),
                    Access::NeedsNewKey => with_new_key_cure(withheld(), &log_id),
                    Access::Refused => withheld(),
                }
            }
        };

        let own_record = self.read_record(own).await?.record;
        if own_record.as_ref().and_then(Record::occupant).is_some() { Ok(()) } else { Err(refusal) }
    }

    async fn read_record(&self, located: &Located) -> Result<RecordLookup, Problem> {
        let name = self.name_in(&located.record, located.record.name.home());
        Ok(located.store.read(&name, self.deadline).await?)
    }

    /// Whether the guest's record has the request that the guest would send now.
    async fn repeats(&self, of_guest: Located, stored: &Generation) -> Result<bool, Problem> {
        let Located { record, store, subject, .. } = of_guest;
        if record.operation != stored.operation {
            return Ok(false);
        }
        let settings = Arc::clone(subject.settings(self.policy)?.settings);
        let key = OutlineKey::new(&store.outline_secret(), &record.name);
        let stored = stored.print.clone();
        let repeats = offload::run(subject.bytes(), move || {
            let input = ClaimInput::new(subject.into_content(), || key).bound_to(record.binding());
            input.with_protocol(settings.protocol()).repeats(&stored, &settings)
        });
        Ok(repeats.await)
    }
}

/// Whether the API has refused the guest, perhaps by asking them to sign in.
fn is_rejected(generation: &Generation) -> bool {
    let State::Done { revisions, .. } = &generation.state else { return false };
    revisions.last().is_some_and(|latest| latest.response.status / 100 == 4)
}

fn withheld() -> Problem {
    let detail = "this key was used without a credential, so its response is withheld; if this is \
                  a retry, the request may have been executed";
    Problem::new(Code::KeyReused, detail).caused_by(OTHER_CREDENTIAL).may_have_executed()
}
