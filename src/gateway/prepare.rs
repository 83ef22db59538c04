//! The one way from a request to its claim.
//!
//! [`Request::prepare`] has the phases, and ends with "pass", "reject" or a claim that is ready to
//! submit. An entry point supplies its [`Mode`], and a [`Source`] for the body and the caller:
//!
//! | Entry point | Body | Caller |
//! |---|---|---|
//! | The gateway (`proxied`) | Streams from the client | Authenticated and rate limited |
//! | A background attempt (`proxied`) | Stored in the record | Authenticated again |
//! | Shadow mode (`shadow`) | A copy of what was forwarded | Authenticated |
//! | Middleware (`embedded`) | Part of the call | Named by the application |
//! | `policy explain` (`dry_run`) | An argument | Identified without a server |
//!
//! Two of them also stop early. `policy explain` has no cluster, and ends after the first phase.
//! Middleware runs two phases for each path that a request may have, to choose among their records.

use std::sync::Arc;
use std::time::Instant;

use http::request::Parts;
use protocol::execution::CLAIM_TIMEOUT;
use protocol::{RecordName, RequestDigest, Scope};

use super::decision::{BodyFacts, Decision, EntryPoint, Facts, Pass, Routed, decide};
use crate::auth::tenant::{Identity, Tenants};
use crate::claim::{ClaimBuilder, PreparedClaim};
use crate::config::{self, RouteMatch};
use crate::net::offload;
use crate::problem::{Problem, ServeAgain};
use crate::protocols::Extent;
use crate::recovery::journal::Proof;
use crate::request::context::ContextReader;
use crate::request::details::Origin;
use crate::request::input::HttpRequest;
use crate::request::naming::{Caller, ForwardedKey, Located, Search, Subject};
use crate::schemes::ClusterPolicy;
use crate::stats::request_log;
use crate::store::Store;

/// A request on the way to its claim.
pub(super) struct Request<'a, S> {
    pub(super) routed: Routed<'a>,
    mode: Mode,
    pub(super) source: S,
    /// What is known so far. A duplicate that has waited keeps these, and so is neither
    /// authenticated nor rate limited twice.
    pub(super) facts: Facts,
    /// Whether the request is served again, because its first claim has met a newer policy, a
    /// former record that has ended, or a stored redirect.
    pub(super) is_retry: bool,
}

/// Where the body and the caller of a request come from. Each is asked for only when it is needed,
/// so a request without a key is usually neither buffered nor authenticated.
pub(super) trait Source {
    /// Reads `extent` of the body. The request may still pass, and must then have all of it.
    async fn peek(&mut self, request: &Routed<'_>, extent: Extent) -> Result<BodyFacts, Problem>;

    /// Likewise reads as much as the previous key schemes do. Returns `None` if that shows no key.
    /// Only the gateway and middleware are asked for this.
    async fn peek_former(&mut self, _request: &Routed<'_>) -> Result<Option<HttpRequest>, Problem> {
        Ok(None)
    }

    /// Reads and decodes the whole body of a protected request.
    async fn read(&mut self, request: &Routed<'_>, of: &Admitted) -> Result<HttpRequest, Problem>;

    /// Authenticates the request.
    async fn identify(&mut self, request: &Routed<'_>) -> Result<Identity, Problem>;

    /// Refuses a protected request of that identity, for example by its rate limit.
    fn check_caller(&self, _request: &Routed<'_>, _identity: &Identity) -> Result<(), Problem> {
        Ok(())
    }
}

/// What the claim is for.
#[derive(Clone)]
pub(super) enum Mode {
    /// The gateway sends the request upstream.
    Gateway,
    /// It resends the request that the record `name` has stored, with this digest.
    Resend { name: RecordName, stored: Box<RequestDigest> },
    /// The request has passed, and claims a record that no protected request uses.
    Shadow,
    /// Middleware calls the application.
    Middleware {
        attempt: String,
        journal_database: Option<String>,
        /// Whether the request's path was chosen because it leads to a former record.
        needs_former: bool,
        deadline: Instant,
    },
}

/// Where the record of a request is searched.
#[derive(Clone, Copy)]
pub(super) struct Records<'a> {
    pub(super) policy: &'a Arc<ClusterPolicy>,
    pub(super) store: &'a Store,
    pub(super) owner: Owner<'a>,
}

/// Whose records those are.
#[derive(Clone, Copy)]
pub(super) enum Owner<'a> {
    /// The client, whom each previous key scheme authenticates in its own way.
    Client(&'a Tenants),
    /// The caller that middleware has named.
    Named(Caller<'a>),
}

/// What happens to a request that is not rejected.
pub(crate) enum Verdict<T> {
    Protect(T),
    Pass(Pass),
}

/// A request that a record decides.
pub(super) struct Admitted {
    pub(super) caller: Identity,
    /// Whether the active policy would pass it, so that only an existing record may decide it.
    pub(super) only_existing: bool,
}

/// A claim, and what its holder needs to run the request.
pub(crate) struct Prepared {
    pub(crate) claim: PreparedClaim,
    /// The store for every command on the record.
    pub(crate) store: Store,
    pub(crate) caller: Identity,
    pub(crate) forwarding: Forwarding,
}

/// The key and the identifiers with which a request reaches the API.
pub(crate) struct Forwarding {
    pub(super) key: ForwardedKey,
    pub(super) origin: Origin,
}

/// Why a request has no claim, and how far it has come.
pub(super) struct Rejection {
    pub(super) phase: Phase,
    pub(super) problem: Problem,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Admit,
    Locate,
    Build,
}

impl<'a, S: Source> Request<'a, S> {
    pub(super) fn new(
        mode: Mode,
        policy: &'a ClusterPolicy,
        route: &'a RouteMatch<'a>,
        head: &'a Parts,
        source: S,
    ) -> Self {
        let entry = match mode {
            Mode::Gateway | Mode::Resend { .. } => EntryPoint::Gateway,
            Mode::Shadow => EntryPoint::Shadow,
            Mode::Middleware { .. } => EntryPoint::Middleware,
        };
        let routed = Routed { entry, policy, route, head, path: head.uri.path() };
        Self { routed, mode, source, facts: Facts::default(), is_retry: false }
    }

    /// Passes or rejects the request, or builds its claim. No record is written, but the source
    /// may count the request and reserve its resources.
    pub(super) async fn prepare(
        &mut self,
        records: Records<'_>,
    ) -> Result<Verdict<Box<Prepared>>, Rejection> {
        let failed = |phase| move |problem| Rejection { phase, problem };

        let admitted = match self.admit(Some(records)).await.map_err(failed(Phase::Admit))? {
            Verdict::Protect(admitted) => admitted,
            Verdict::Pass(pass) => return Ok(Verdict::Pass(pass)),
        };

        // The rest is boxed, so that a request that passes does not carry its state.
        Box::pin(async move {
            let origin = Origin::of(&self.routed.head.headers);
            // The log of a middleware's call does not know the key yet, and so could not hide an ID
            // that equals it.
            if matches!(self.mode, Mode::Gateway) {
                request_log::note_request_id(&origin.request_id.0);
            }

            let located = self.locate(records, &admitted).await;
            let located = located.map_err(failed(Phase::Locate))?;

            let built = self.build(records, located, origin.clone(), None).await;
            let (claim, store, key) = built.map_err(failed(Phase::Build))?;

            let key = key.expect("a request with a key has an upstream key");
            let forwarding = Forwarding { key, origin };
            let prepared = Prepared { claim, store, caller: admitted.caller, forwarding };
            Ok(Verdict::Protect(Box::new(prepared)))
        })
        .await
    }

    /// The first phase: obtains each fact that [`decide`] asks for, until it has an answer.
    pub(super) async fn admit(
        &mut self,
        records: Option<Records<'_>>,
    ) -> Result<Verdict<Admitted>, Problem> {
        let request = self.routed;
        loop {
            match decide(&request, &self.facts) {
                Decision::NeedBody(extent) => {
                    self.facts.body = Some(Box::pin(self.source.peek(&request, extent)).await);
                }
                Decision::NeedFormerRecord => {
                    let found = Box::pin(self.has_former_record(records)).await?;
                    self.facts.has_former_record = Some(found);
                }
                Decision::NeedCaller => {
                    let identity = self.source.identify(&request).await?;
                    self.source.check_caller(&request, &identity)?;
                    self.facts.caller = Some(identity);
                }
                Decision::Protect { caller, is_former } => {
                    // A stored request may also have its record under the active policy's name.
                    let only_existing = is_former && !matches!(self.mode, Mode::Resend { .. });
                    return Ok(Verdict::Protect(Admitted { caller, only_existing }));
                }
                Decision::Pass(_) if self.needs_former() => return Err(ServeAgain.into()),
                Decision::Pass(pass) => return Ok(Verdict::Pass(pass)),
                Decision::Reject(problem) => return Err(problem),
            }
        }
    }

    /// Whether a request that the active policy does not protect retries one that a former policy
    /// did.
    async fn has_former_record(&mut self, records: Option<Records<'_>>) -> Result<bool, Problem> {
        let Some(records) = records else { return Ok(false) };
        match self.mode {
            // The request comes from its record, and is sent only if it leads back there.
            Mode::Resend { .. } => Ok(true),
            // Enforcement might neither authenticate nor read it, so no failure is a rejection.
            Mode::Shadow => {
                let Ok(caller) = self.source.identify(&self.routed).await else { return Ok(false) };
                Ok(self.locate(records, &Admitted { caller, only_existing: true }).await.is_ok())
            }
            Mode::Gateway | Mode::Middleware { .. } => {
                let Some(request) = self.source.peek_former(&self.routed).await? else {
                    return Ok(false);
                };
                let identity = self.source.identify(&self.routed).await;
                let search = self.search(records, identity.as_ref());
                Ok(search.locate_if(false, Subject::Request(request.into())).await?.is_some())
            }
        }
    }

    /// The second phase: reads the body, and finds the record that decides the request.
    pub(super) async fn locate(
        &mut self,
        records: Records<'_>,
        admitted: &Admitted,
    ) -> Result<Located, Problem> {
        let subject = Subject::Request(self.source.read(&self.routed, admitted).await?.into());
        let search = self.search(records, Ok(&admitted.caller));
        let located = search.locate_if(!admitted.only_existing, subject).await?;

        // The former record that has led here may have ended since.
        let located = located.filter(|it| it.is_former || !self.needs_former());
        let mut located = located.ok_or(ServeAgain)?;

        // Reading the redirects would cost every request a lookup. So they are read only once a
        // claim, or the name of a stored request, has shown that there may be one.
        let may_follow_redirect = match &self.mode {
            Mode::Resend { name, .. } => records.store.stored_name(&located.record.name)? != *name,
            Mode::Gateway | Mode::Shadow | Mode::Middleware { .. } => self.is_retry,
        };
        if may_follow_redirect {
            located = Box::pin(search.follow_redirects(located)).await?;
        }

        // The request is the record's own, also if its claim did not compare cookie pieces.
        if let Mode::Resend { stored, .. } = &self.mode
            && !located.record.is_bound_like(stored)
        {
            located.record.pieces = None;
        }
        Ok(located)
    }

    /// The third phase: collects the context and fingerprints the request. In shadow mode, a
    /// request without a key has a record too, in the scope `keyless`.
    pub(super) async fn build(
        &mut self,
        records: Records<'_>,
        Located { record, store, subject, .. }: Located,
        origin: Origin,
        keyless: Option<Scope>,
    ) -> Result<(PreparedClaim, Store, Option<ForwardedKey>), Problem> {
        let Routed { route, head, .. } = self.routed;
        let reader =
            ContextReader { policy: records.policy, route, record: &record, store: &store };
        let context = reader.of_request(&head.headers).await?;

        let policy = Arc::clone(records.policy);
        let mode = self.mode.clone();
        offload::run(subject.bytes(), move || {
            let route = subject.settings(&policy)?;
            let content = subject.into_content();
            let builder = ClaimBuilder::new(&policy, &route, &record);
            let builder = builder.context(context).origin(Some(&origin));

            let claim = match &mode {
                Mode::Gateway | Mode::Resend { .. } => {
                    builder.proof(Proof::Gateway).build(&store, content)
                }
                Mode::Shadow => builder.build_shadow(&store, content, keyless.as_ref()),
                Mode::Middleware { attempt, journal_database, .. } => {
                    let proof = Proof::declared(journal_database.as_deref());
                    builder.attempt(attempt).proof(proof).build(&store, content)
                }
            };
            Ok((claim?, store, record.upstream_key))
        })
        .await
    }

    fn search<'s>(
        &self,
        records: Records<'s>,
        identity: Result<&'s Identity, &'s Problem>,
    ) -> Search<'s>
    where
        'a: 's,
    {
        let is_shadow = matches!(self.mode, Mode::Shadow);
        Search {
            policy: records.policy,
            store: records.store,
            caller: match records.owner {
                Owner::Client(tenants) => {
                    Caller::Client { head: self.routed.head, tenants, identity }
                }
                Owner::Named(caller) => caller,
            },
            mode: if is_shadow { config::Mode::Shadow } else { config::Mode::Enforce },
            // An observed request is not served again if its former record turns out to be gone.
            is_linearizable: self.is_retry || is_shadow,
            deadline: match self.mode {
                Mode::Middleware { deadline, .. } => deadline,
                _ => Instant::now() + CLAIM_TIMEOUT.to_std(),
            },
        }
    }

    fn needs_former(&self) -> bool {
        matches!(self.mode, Mode::Middleware { needs_former: true, .. })
    }
}

impl From<Rejection> for Problem {
    fn from(rejection: Rejection) -> Self {
        rejection.problem
    }
}
