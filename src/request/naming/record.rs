//! The one function from a policy, a caller and a request to a record.

use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue};
use protocol::{Fingerprint, RecordName, RequestDigest, Scope};

use super::call::Call;
use super::key::{client_key, header_key};
use crate::auth::tenant::{Identity, unnamed_pieces};
use crate::config::{FALLBACK_KEY_HEADER, OperationSettings, RouteMatch};
use crate::problem::Problem;
use crate::request::input::{Binding, ClaimContent, HttpRequest};
use crate::request::record_key::RecordKey;
use crate::schemes::ClusterPolicy;

/// What an entry point knows about a request.
#[derive(Clone)]
pub(crate) enum Subject {
    /// The request as the gateway or middleware received it.
    Request(Box<HttpRequest>),
    /// A call of the claims or admin API.
    Call(Box<Call>),
}

/// A caller as one policy identifies it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identified {
    pub(crate) identity: Identity,
    /// Whether `caller:NAME` is a user of middleware, who never shares keys.
    pub(crate) is_application_user: bool,
    /// The digest of the cookie pieces that the identity leaves out.
    pub(crate) pieces: Option<[u8; 32]>,
}

/// A request's record under one naming.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamedRecord {
    pub(crate) name: RecordName,
    /// The operation, if the name omits it.
    pub(crate) operation: Option<String>,
    pub(crate) identity: Identity,
    /// Whether the fingerprint covers the credential, because unverified callers share the name.
    pub(crate) is_bound: bool,
    /// Whether it is another caller's, which a new API key has found as a passthrough credential.
    /// It may hide a record of the API key's owner.
    pub(crate) is_foreign: bool,
    /// The digest of the cookie pieces that the fingerprint covers, whether or not it `is_bound`.
    pub(crate) pieces: Option<[u8; 32]>,
    /// `None` for a call, whose caller does the work itself.
    pub(crate) upstream_key: Option<ForwardedKey>,
}

/// The key sent to the upstream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ForwardedKey {
    /// The client's key.
    Raw(HeaderValue),
    /// A key derived per record generation. It replaces the client's key in every key header.
    Derived {
        /// The record.
        name: RecordName,
        /// The headers in which the client may have sent its key.
        headers: Vec<HeaderName>,
    },
    /// Like `Derived`, but the same for every generation and shard set.
    Scoped { name: RecordName, headers: Vec<HeaderName> },
}

impl Subject {
    /// The operation whose settings apply to its record.
    ///
    /// # Errors
    ///
    /// As for [`Call::settings`].
    pub(crate) fn settings<'a>(
        &self,
        policy: &'a ClusterPolicy,
    ) -> Result<RouteMatch<'a>, Problem> {
        match self {
            Self::Request(request) => Ok(request.matched(policy)),
            Self::Call(call) => call.settings(policy),
        }
    }

    pub(super) fn request(&self) -> Option<&HttpRequest> {
        match self {
            Self::Request(request) => Some(request),
            Self::Call(call) => call.request(),
        }
    }

    pub(super) fn request_mut(&mut self) -> Option<&mut HttpRequest> {
        match self {
            Self::Request(request) => Some(request),
            Self::Call(call) => match &mut call.content {
                Some(ClaimContent::Request(request)) => Some(request),
                _ => None,
            },
        }
    }

    /// Gives its request the canonical path of `route`, its operation in `policy`.
    pub(super) fn spell(&mut self, policy: &ClusterPolicy, route: &RouteMatch<'_>) {
        match self {
            Self::Request(request) => request.spell(route),
            call => call.request_mut().into_iter().for_each(|it| it.spell_in_call(policy, route)),
        }
    }

    /// A copy whose JSON is parsed at most once, and kept until the copy is dropped.
    pub(super) fn parsing_once(&self) -> Self {
        let mut copy = self.clone();
        if let Some(request) = copy.request_mut() {
            request.parsed = Some(Arc::default());
        }
        copy
    }

    /// The content to fingerprint.
    pub(crate) fn into_content(self) -> ClaimContent {
        match self {
            Self::Request(request) => ClaimContent::Request(request),
            Self::Call(call) => call.content.unwrap_or(ClaimContent::Opaque(Fingerprint::UNKNOWN)),
        }
    }

    /// The number of bytes that naming may have to parse.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Request(request) => request.content.body.len(),
            Self::Call(call) => call.content.as_ref().map_or(0, ClaimContent::bytes),
        }
    }
}

impl Identified {
    /// A client of the gateway, whose request has these headers.
    pub(super) fn client(identity: &Identity, route: &RouteMatch<'_>, headers: &HeaderMap) -> Self {
        let pieces = unnamed_pieces(headers, route, &identity.credential);
        Self { identity: identity.clone(), is_application_user: false, pieces }
    }

    /// The scope of this caller's keys for an operation.
    pub(crate) fn scope(&self, route: &RouteMatch<'_>, sub_account: Vec<String>) -> Scope {
        let Identity { tenant, credential } = &self.identity;
        match self.is_application_user {
            true => route.caller_scope(tenant, credential, sub_account),
            false => route.scope(tenant, credential, sub_account),
        }
    }
}

/// The part of a record's name that does not depend on the caller.
#[derive(Clone)]
pub(super) struct RequestKey {
    key: RecordKey,
    sub_account: Vec<String>,
    /// For a request: its key as the upstream receives it, unless that is derived.
    raw: Option<Option<HeaderValue>>,
    /// Whether the client has sent it in the fallback header.
    is_fallback: bool,
}

impl RequestKey {
    /// # Errors
    ///
    /// If the operation finds no valid key or sub-account in the request.
    pub(super) fn of(route: &RouteMatch<'_>, subject: &Subject) -> Result<Self, Problem> {
        match subject {
            Subject::Request(request) => Self::of_request(route, request),
            Subject::Call(call) => Self::of_call(route, call),
        }
    }

    /// Whether two operations find the same key in every request. This compares each setting that
    /// [`Self::of`] reads.
    pub(super) fn is_read_alike(one: &OperationSettings, other: &OperationSettings) -> bool {
        fn inputs(it: &OperationSettings) -> impl PartialEq {
            let header = (&it.headers, it.has_fallback_header, it.key_max, it.quoted_keys);
            let fields =
                (&it.keys.client, &it.keys.natural, &it.scope_by, it.protocol().nests_json());
            (header, fields, it.forward.derives_key(), it.idempotent_downstream, &it.fingerprint)
        }
        inputs(one) == inputs(other)
    }

    pub(super) fn of_call(route: &RouteMatch<'_>, call: &Call) -> Result<Self, Problem> {
        let key = call.key(route)?;
        Ok(Self { key, sub_account: call.sub_account(route)?, raw: None, is_fallback: false })
    }

    pub(super) fn of_request(
        route: &RouteMatch<'_>,
        request: &HttpRequest,
    ) -> Result<Self, Problem> {
        let (operation, natural) = (route.settings, &route.settings.keys.natural);
        let sent = header_key(&request.headers, route)?;
        let sub_account = request.sub_account(route.settings)?;
        if !natural.is_empty() {
            let key = RecordKey::Natural(request.natural_key(route.settings)?);
            return Ok(Self { key, sub_account, raw: Some(None), is_fallback: false });
        }
        let sent = client_key(sent, request, route)?;
        let (key, is_fallback) = (RecordKey::Sent(sent.key.clone()), sent.is_fallback);
        let raw = (!operation.forward.derives_key()).then(|| sent.raw(operation));
        Ok(Self { key, sub_account, raw: Some(raw), is_fallback })
    }

    /// Names the record of `caller`, in the shard set `home`.
    pub(super) fn record(
        &self,
        route: &RouteMatch<'_>,
        caller: &Identified,
        home: Option<&str>,
    ) -> NamedRecord {
        let scope = caller.scope(route, self.sub_account.clone());
        let name = self.key.name(&Scope { home: home.map(str::to_owned), ..scope });
        let derived = || {
            let (name, mut headers) = (name.clone(), route.settings.headers.clone());
            headers.extend(self.is_fallback.then(|| FALLBACK_KEY_HEADER.clone()));
            match route.settings.is_key_scoped() {
                true => ForwardedKey::Scoped { name, headers },
                false => ForwardedKey::Derived { name, headers },
            }
        };
        let upstream_key = self.raw.clone().map(|it| it.map_or_else(derived, ForwardedKey::Raw));
        NamedRecord { upstream_key, ..NamedRecord::new(name, route, caller) }
    }
}

impl NamedRecord {
    /// The record of a gateway request, without regard to previous key schemes and shard sets.
    ///
    /// # Errors
    ///
    /// If the request has no valid key or sub-account.
    pub(crate) fn current(
        route: &RouteMatch<'_>,
        identity: &Identity,
        request: &HttpRequest,
    ) -> Result<Self, Problem> {
        let caller = Identified::client(identity, route, &request.headers);
        let mut request = request.clone();
        request.spell(route);
        Ok(RequestKey::of_request(route, &request)?.record(route, &caller, None))
    }

    /// The record of a request without a key, which only shadow mode keeps, and its scope in the
    /// shard `set`. Its name is left empty, because it depends on the fingerprint.
    ///
    /// # Errors
    ///
    /// If the request has no valid sub-account.
    pub(crate) fn keyless(
        route: &RouteMatch<'_>,
        identity: &Identity,
        request: &HttpRequest,
        set: Option<&str>,
    ) -> Result<(Self, Scope), Problem> {
        let caller = Identified::client(identity, route, &request.headers);
        let mut request = request.clone();
        request.spell(route);
        let scope = caller.scope(route, request.sub_account(route.settings)?);
        let scope = Scope { home: set.map(str::to_owned), ..scope };
        Ok((Self::new(RecordName::from_bytes(Vec::new()), route, &caller), scope))
    }

    fn new(name: RecordName, route: &RouteMatch<'_>, caller: &Identified) -> Self {
        Self {
            name,
            operation: route.unnamed_operation(),
            is_bound: route.binding(&caller.identity.credential).is_some(),
            is_foreign: false,
            pieces: caller.pieces,
            identity: caller.identity.clone(),
            upstream_key: None,
        }
    }

    /// The same request's record in another shard set.
    pub(super) fn in_set(&self, set: Option<&str>) -> Self {
        let mut record = Self { name: self.name.with_home(set), ..self.clone() };
        if let Some(ForwardedKey::Derived { name, .. }) = &mut record.upstream_key {
            name.clone_from(&record.name);
        }
        record
    }

    /// Whether the API gets another key than the client's.
    pub(crate) fn has_derived_key(&self) -> bool {
        matches!(
            self.upstream_key,
            Some(ForwardedKey::Derived { .. } | ForwardedKey::Scoped { .. })
        )
    }

    /// The caller that the fingerprint is bound to.
    pub(crate) fn binding(&self) -> Option<Binding> {
        let credential = &self.identity.credential;
        match &self.pieces {
            Some(pieces) => Some(Binding::to_pieces(credential, pieces, self.is_bound)),
            None => self.is_bound.then(|| Binding::to_credential(credential)),
        }
    }

    /// Whether this record has a binding, and a stored request has the same.
    pub(crate) fn is_bound_like(&self, stored: &RequestDigest) -> bool {
        self.binding().is_some_and(|binding| binding.is_of(stored))
    }
}
