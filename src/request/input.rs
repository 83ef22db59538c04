//! The content of a claim, retained until the claim is decided.
//!
//! It is needed to [`compare`](compare()) the request with a stored one.

mod binding;
mod compare;
mod escapes;
mod mismatch;
mod parts;
mod redigest;
mod surrogates;

use std::sync::Arc;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method};
use protocol::fingerprint::{self, ListedHeader, OutlineKey, RequestParts, Rules};
use protocol::{Fingerprint, RequestDigest};

pub(crate) use self::binding::{Binding, is_from_anyone};
pub(crate) use self::compare::{Compared, Conflict, compare};
use self::escapes::Escapes;
pub(crate) use self::mismatch::Mismatch;
pub(crate) use self::redigest::normalized_fingerprint;
use crate::config::{OperationSettings, Source};
use crate::net::body::decompress::Content;
use crate::net::offload;
use crate::problem::Problem;
use crate::protocols::effect::router;
use crate::protocols::{FieldSource, ParsedBody, Protocol, RequestShape};
use crate::request::context::{Differences, RequestContext};
use crate::request::details::Comparison;
use crate::request::naming::{Framework, PathVariant};
use crate::request::site::Site;
use crate::request::sub_account;

/// A claim's content and outline key.
#[derive(Clone)]
pub(crate) struct ClaimInput {
    content: ClaimContent,
    /// `None` for opaque content, which has no outline.
    key: Option<OutlineKey>,
    /// The caller that fingerprints are bound to.
    caller: Option<Binding>,
    /// `None` if it is not compared.
    context: Option<RequestContext>,
    has_derived_key: bool,
    /// Whether the key's record may be bound to a credential although this claim is not.
    may_meet_bound: bool,
    /// Whether the key's record is another caller's, and may hide this caller's own.
    meets_foreign: bool,
    /// Whether a record that was imported without its request must not be replayed.
    requires_match: bool,
    /// The protocol in which a replay will be delivered.
    protocol: Protocol,
    /// The operation, if the request will pass through the API's router.
    routed: Option<Arc<OperationSettings>>,
}

/// The content to fingerprint.
#[derive(Clone)]
pub(crate) enum ClaimContent {
    /// An HTTP request. It is boxed, because several layers of futures pass it on by value.
    Request(Box<HttpRequest>),
    /// A JSON description of the work.
    Payload(Bytes),
    /// A fingerprint computed by the caller.
    Opaque(Fingerprint),
}

/// A received HTTP request.
#[derive(Clone)]
pub(crate) struct HttpRequest {
    /// The method.
    pub(crate) method: Method,
    /// The target in origin form.
    pub(crate) target: String,
    /// The header lines, `Content-Type` and `Content-Encoding` among them.
    pub(crate) headers: HeaderMap,
    /// The body, decoded once for all readers.
    pub(crate) content: Content,
    /// The path that selects the operation's settings, if middleware reports another one than the
    /// target's. The target still gives the operation its name.
    pub(crate) route_path: Option<String>,
    /// How the application routes the request, if middleware received it.
    pub(crate) framework: Option<Arc<Framework>>,
    pub(crate) variant: PathVariant,
    /// Set while several namings read the request.
    pub(crate) parsed: Option<Arc<ParsedBody>>,
}

impl ClaimContent {
    /// The number of bytes to parse.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Request(request) => request.content.body.len(),
            Self::Payload(json) => json.len(),
            Self::Opaque(_) => 0,
        }
    }
}

impl ClaimInput {
    /// Pairs the content with its record's outline key.
    pub(crate) fn new(content: ClaimContent, key: impl FnOnce() -> OutlineKey) -> Self {
        let key = (!matches!(content, ClaimContent::Opaque(_))).then(key);
        Self {
            content,
            key,
            caller: None,
            context: None,
            has_derived_key: false,
            may_meet_bound: false,
            meets_foreign: false,
            requires_match: false,
            protocol: Protocol::Http,
            routed: None,
        }
    }

    fn key(&self) -> &OutlineKey {
        self.key.as_ref().expect("only opaque content has no key")
    }

    /// Makes the same request from any other caller count as a different request.
    pub(crate) fn bound_to(self, caller: Option<Binding>) -> Self {
        Self { caller, ..self }
    }

    /// Makes the same request count as a different one if its context does not match.
    pub(crate) fn in_context(self, context: Option<RequestContext>) -> Self {
        Self { context, ..self }
    }

    /// Notes whether the API gets another key than the client's.
    pub(crate) fn with_derived_key(self, has_derived_key: bool) -> Self {
        Self { has_derived_key, ..self }
    }

    /// Notes whether callers whose fingerprints are bound share this claim's key space.
    pub(crate) fn sharing_with_bound(self, may_meet_bound: bool) -> Self {
        Self { may_meet_bound, ..self }
    }

    /// Notes whether the key's record is another caller's, and may hide this caller's own.
    pub(crate) fn meeting_foreign(self, meets_foreign: bool) -> Self {
        Self { meets_foreign, ..self }
    }

    /// Notes whether only a matching fingerprint entitles the caller to a stored response.
    pub(crate) fn requiring_match(self, requires_match: bool) -> Self {
        Self { requires_match, ..self }
    }

    pub(crate) fn with_protocol(self, protocol: Protocol) -> Self {
        Self { protocol, ..self }
    }

    pub(crate) fn routed_as(self, routed: Option<Arc<OperationSettings>>) -> Self {
        Self { routed, ..self }
    }

    /// The operation and the path that was sent, if a router will see it.
    pub(crate) fn routed(&self) -> Option<(&OperationSettings, &str)> {
        let ClaimContent::Request(request) = &self.content else { return None };
        Some((self.routed.as_ref()?, request.path()))
    }

    pub(crate) fn has_derived_key(&self) -> bool {
        self.has_derived_key
    }

    pub(crate) fn requires_match(&self) -> bool {
        self.requires_match
    }

    pub(crate) fn request(&self) -> Option<&HttpRequest> {
        let ClaimContent::Request(request) = &self.content else { return None };
        Some(request)
    }

    /// Whether the stored request came with another credential.
    pub(crate) fn is_other_caller(&self, stored: &RequestDigest) -> bool {
        match self.caller {
            Some(caller) => !caller.is_of(stored),
            None => is_from_anyone(stored),
        }
    }

    /// What matters among the differences from the stored request's context, if anything does.
    fn context_differences(&self, stored: &RequestDigest) -> Option<Differences> {
        self.context.as_ref()?.differences(&self.request()?.headers, stored.context())
    }

    /// The route of an HTTP request, for the log.
    fn route(&self) -> Option<String> {
        let (settings, path) = self.routed()?;
        Some(Site::new(settings, None, &self.request()?.method, path).route())
    }

    /// The number of bytes to fingerprint.
    pub(crate) fn bytes(&self) -> usize {
        self.content.bytes()
    }

    /// What the meaning of a response depends on in the request.
    pub(crate) async fn shape(self: &Arc<Self>) -> RequestShape {
        let input = Arc::clone(self);
        let read = move || match &input.content {
            ClaimContent::Request(request) => {
                let mut shape = input.protocol.shape(&request.fields());
                shape.respelled =
                    request.variant.is_respelled.then(|| router::path_hash(request.path()));
                shape
            }
            ClaimContent::Payload(_) | ClaimContent::Opaque(_) => RequestShape::default(),
        };
        offload::run(if self.protocol == Protocol::Http { 0 } else { self.bytes() }, read).await
    }

    /// Computes the digest under an operation's settings.
    pub(crate) fn request_digest(&self, settings: &OperationSettings) -> RequestDigest {
        let mut digest = self.digest(&settings.fingerprint, settings.protocol(), Escapes::AsSent);
        if let Some(context) = &self.context {
            digest.set_context(context.encode());
        }
        digest
    }

    /// What the details keep beside that `digest`, to compare later requests.
    pub(crate) fn comparison(
        &self,
        settings: &OperationSettings,
        digest: &RequestDigest,
    ) -> Comparison {
        let rules = &settings.fingerprint;
        let request = self.request().filter(|_| digest.normalized().is_none());
        let respelled = request.and_then(|it| escapes::normalized(it.compared_target()));
        let normalized = || self.digest(rules, settings.protocol(), Escapes::Normalized);
        Comparison {
            normalized_digest: respelled.map(|_| normalized().fingerprint.digest),
            parts: self.part_hashes(rules),
        }
    }

    fn digest(&self, rules: &Rules, protocol: Protocol, escapes: Escapes) -> RequestDigest {
        let mut request_digest = self.unbound_digest(rules, protocol, escapes);
        if let Some(caller) =
            self.caller.filter(|_| request_digest.fingerprint != Fingerprint::UNKNOWN)
        {
            caller.apply(&mut request_digest.fingerprint.digest);
        }
        request_digest
    }

    fn unbound_digest(&self, rules: &Rules, protocol: Protocol, escapes: Escapes) -> RequestDigest {
        let named = match escapes {
            Escapes::AsSent | Escapes::NormalizedInQuery => None,
            Escapes::Normalized => self.content.with_named_surrogates(protocol),
        };
        match named.as_ref().unwrap_or(&self.content) {
            ClaimContent::Opaque(fingerprint) => (*fingerprint).into(),
            ClaimContent::Payload(json) => {
                RequestDigest::of(&fingerprint::FingerprintInput::Payload(json), rules, self.key())
            }
            ClaimContent::Request(request) => request.with_parts(rules, protocol, |parts| {
                let respelled = match escapes {
                    Escapes::AsSent => None,
                    Escapes::Normalized | Escapes::NormalizedInQuery => {
                        escapes::normalized(parts.target)
                    }
                };
                let target = respelled.as_deref().unwrap_or(parts.target);
                let input =
                    fingerprint::FingerprintInput::Request(RequestParts { target, ..parts });
                let mut digest = RequestDigest::of(&input, rules, self.key());
                if let Some(version) = protocol.fingerprint_version() {
                    digest.fingerprint.version = version;
                }
                digest
            }),
        }
    }

    /// Pointers to the fields known to differ from the stored request.
    pub(crate) fn differences(&self, stored: &RequestDigest) -> Vec<String> {
        match &self.content {
            ClaimContent::Opaque(_) => Vec::new(),
            ClaimContent::Payload(json) => {
                stored.differences(&fingerprint::FingerprintInput::Payload(json), self.key())
            }
            ClaimContent::Request(request) => {
                let protocol = Protocol::of_fingerprint(&stored.fingerprint);
                request.with_parts(stored.rules(), protocol, |parts| {
                    stored.differences(&fingerprint::FingerprintInput::Request(parts), self.key())
                })
            }
        }
    }
}

impl HttpRequest {
    pub(crate) fn new(
        method: Method,
        target: String,
        headers: HeaderMap,
        content: Content,
    ) -> Self {
        Self {
            method,
            target,
            headers,
            content,
            route_path: None,
            framework: None,
            variant: PathVariant::default(),
            parsed: None,
        }
    }

    /// A request as far as its head describes it. Its body is empty.
    pub(crate) fn of_head(head: &http::request::Parts) -> Self {
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str()).to_owned();
        let content = Content { body: Bytes::new(), encoding: None };
        Self::new(head.method.clone(), target, head.headers.clone(), content)
    }

    /// The path of the target.
    pub(crate) fn path(&self) -> &str {
        self.target.split('?').next().unwrap_or_default()
    }

    /// Extracts the sub-account from the `scope_by` fields.
    ///
    /// # Errors
    ///
    /// If a field is invalid.
    pub(crate) fn sub_account(&self, settings: &OperationSettings) -> Result<Vec<String>, Problem> {
        let fields = &settings.scope_by;
        if fields.is_empty() {
            return Ok(Vec::new());
        }
        if let Some(encoding) = &self.content.encoding {
            sub_account::reject_compressed(fields, encoding)?;
        }
        let json = self.json(settings, fields.iter().filter_map(Source::field))?;
        self.fields()
            .values_in(json.as_ref().map(|it| (&it.text[..], it.document.as_deref())), fields)
    }

    /// The parts that fields are read from.
    pub(super) fn fields(&self) -> FieldSource<'_> {
        FieldSource {
            headers: &self.headers,
            target: self.canonical_target(),
            content_type: self.headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes),
            body: &self.content.body,
        }
    }

    /// Calls `take` with the parts that are compared by these rules.
    fn with_parts<T>(
        &self,
        rules: &Rules,
        protocol: Protocol,
        take: impl FnOnce(RequestParts<'_>) -> T,
    ) -> T {
        let source @ FieldSource { content_type, body, .. } = self.fields();
        let normalized = protocol.normalized(&source, rules);
        let headers: Vec<_> = rules
            .headers()
            .map(|name| ListedHeader {
                name,
                values: self.headers.get_all(name).iter().map(HeaderValue::as_bytes).collect(),
            })
            .collect();
        let target = normalized.as_ref().and_then(|it| it.target.as_deref());
        take(RequestParts {
            method: self.method.as_str(),
            target: target.unwrap_or_else(|| self.compared_target()),
            content_type,
            headers: &headers,
            body: normalized.as_ref().map_or(body, |it| &it.body),
            encoding: self.content.encoding.as_deref().map(str::as_bytes),
        })
    }
}
