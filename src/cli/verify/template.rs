//! Makes each scenario's request, with a new ID and a key where the policy reads it.

use std::sync::Arc;

use bytes::Bytes;
use cluster::{Clock, SystemClock};
use http::header::{CONTENT_LENGTH, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request};

use super::server::Server;
use super::{VerifyArgs, failed, shell};
use crate::advice::{Subject, ignored_key};
use crate::cli::policy::explain::report;
use crate::cli::request_args::parse_header;
use crate::cli::{CliError, key_field};
use crate::config::{Field, OperationSettings, Source};
use crate::gateway::dry_run::{DryRun, Verdict};
use crate::net::rpc::RpcProtocol;
use crate::problem::Code;
use crate::request::naming::key::brings_key;
use crate::request::site::Site;
use crate::schemes::ClusterPolicy;

pub(super) struct Template<'a> {
    pub(super) settings: Arc<OperationSettings>,
    /// The operation, in words.
    pub(super) operation: String,
    args: &'a VerifyArgs,
    pub(super) policy: &'a ClusterPolicy,
    request: Request<Bytes>,
    /// `None` if the placeholders already give each request its own key.
    key: Option<Field>,
    /// The only header in which to send the key, in place of the usual ones.
    pub(super) key_header: Option<HeaderName>,
    site: Site,
}

/// The values of the placeholders.
pub(super) struct Ids([(&'static str, String); 2]);

impl Ids {
    /// `{id}` is valid as a string and as a 32-bit integer.
    pub(super) fn new() -> Self {
        let id = rand::random_range(1_000_000_000..i32::MAX).to_string();
        let digits = hex::encode(rand::random::<[u8; 15]>());
        let [a, b, c, d, e] = [0..8, 8..12, 12..15, 15..18, 18..30].map(|it| &digits[it]);
        Self([("{id}", id), ("{uuid}", format!("{a}-{b}-4{c}-a{d}-{e}"))])
    }

    pub(super) fn fill(&self, text: &str) -> String {
        self.0.iter().fold(text.to_owned(), |text, (name, value)| text.replace(*name, value))
    }

    /// Puts the placeholders back, as in the name of a step.
    pub(super) fn hide(&self, text: &str) -> String {
        self.0.iter().fold(text.to_owned(), |text, (name, value)| text.replace(value, name))
    }

    fn fill_bytes(&self, bytes: &[u8]) -> Bytes {
        let bytes = Bytes::copy_from_slice(bytes);
        self.0.iter().fold(bytes, |bytes, (name, value)| key_field::replace(&bytes, name, value))
    }
}

impl<'a> Template<'a> {
    /// Tries each place for a key, until the gateway would read different keys from two requests.
    pub(super) async fn new(
        args: &'a VerifyArgs,
        policy: &'a ClusterPolicy,
    ) -> Result<Self, CliError> {
        let mut request = args.request.request()?;
        if RpcProtocol::of_body(request.headers()).is_some() {
            return Err(failed("verify cannot send gRPC frames; use a JSON or Connect request"));
        }
        let host = args.upstream.authority().map_or("", |it| it.as_str());
        request.headers_mut().entry(HOST).or_insert(HeaderValue::from_str(host).map_err(failed)?);
        request.headers_mut().remove(CONTENT_LENGTH);
        let run = dry_run(policy, &request).await;
        let (settings, operation) = (Arc::clone(run.route.settings), report::operation(&run));
        let site = Site::new(&settings, run.route.service, request.method(), request.uri().path());
        let keys = &settings.keys;
        let fields =
            keys.client.iter().chain(keys.natural.iter().filter(|_| keys.natural.len() == 1));
        let headers = settings.headers.iter().cloned().map(Field::Header);
        let places = Vec::from_iter(fields.filter_map(Source::field).cloned().chain(headers));
        let mut template =
            Self { settings, operation, args, policy, request, key: None, key_header: None, site };
        for place in [None].into_iter().chain(places.into_iter().map(Some)) {
            template.key = place;
            if template.sample_key().await != template.sample_key().await {
                return Ok(template);
            }
        }
        if let Some(request) = template.render(&Ids::new()) {
            template.expect_protected(&request).await?;
        }
        let keys = &template.settings.keys;
        let fields = Vec::from_iter(keys.natural.iter().chain(&keys.client).map(Source::to_string));
        Err(failed(format!("each scenario needs a new key; put {{id}} in {}", fields.join(" or "))))
    }

    /// Makes a request, and runs `--prepare` for it.
    pub(super) async fn prepare(&self, ids: &Ids) -> Result<Request<Bytes>, CliError> {
        let mut request = self.render(ids).ok_or_else(|| failed("the request is invalid"))?;
        if let Some(command) = &self.args.prepare {
            let cannot = |error: String| failed(format!("cannot run --prepare: {error}"));
            let output = shell::run(&ids.fill(command), request.body(), self.args.timeout).await;
            let output = output.map_err(|error| cannot(error.to_string()))?;
            if !output.status.success() {
                return Err(cannot(shell::failure(&output)));
            }
            let text = String::from_utf8_lossy(&output.stdout);
            let headers: HeaderMap = text.lines().flat_map(parse_header).collect();
            request.headers_mut().extend(headers);
        }
        if let Some(header) = &self.key_header {
            let sent = request.headers_mut();
            let keys =
                Vec::from_iter(self.settings.headers.iter().filter_map(|name| sent.remove(name)));
            sent.extend(keys.first().map(|key| (header.clone(), key.clone())));
        }
        self.expect_protected(&request).await?;
        Ok(request)
    }

    /// What advice is written for.
    pub(super) fn subject(&self) -> Subject<'_> {
        Subject { policy: self.policy, settings: &self.settings, site: &self.site }
    }

    /// A request that is not meant to be sent.
    pub(super) fn sample(&self) -> Option<Request<Bytes>> {
        self.render(&Ids::new())
    }

    /// The headers that could hold this request's key, if there are several.
    pub(super) fn alternative_key_headers(&self) -> Vec<HeaderName> {
        let accepted = &self.settings.headers;
        let has_choice = accepted.len() > 1
            && self.settings.keys.natural.is_empty()
            && self.sample().is_some_and(|sample| brings_key(sample.headers(), &self.settings));
        if has_choice { accepted.clone() } else { Vec::new() }
    }

    /// A `GET` without credentials, which a proxy routes as it does the request.
    pub(super) fn probe(&self, api: &Server) -> Result<Request<Bytes>, CliError> {
        let path = Ids::new().fill(self.request.uri().path());
        let probe = Request::get(format!("{}{path}", api.base_path()));
        probe.header(HOST, &self.request.headers()[HOST]).body(Bytes::new()).map_err(failed)
    }

    /// The same request under another key, if the key is not a part of its meaning.
    pub(super) fn with_new_key(&self, request: &Request<Bytes>) -> Option<Request<Bytes>> {
        self.key.as_ref().filter(|_| self.settings.keys.natural.is_empty())?;
        self.with_key(request.clone(), &Ids::new())
    }

    /// The request with paths that many routers take for the same one.
    pub(super) fn respellings(&self, request: &Request<Bytes>) -> Vec<Request<Bytes>> {
        let (path, query) = (request.uri().path(), request.uri().query());
        let slash = path.strip_suffix('/').map_or_else(|| format!("{path}/"), str::to_owned);
        let mut paths = vec![slash, format!("/{path}")];
        if let Some((at, letter)) = path.char_indices().find(|it| it.1.is_ascii_lowercase()) {
            let letters =
                [format!("%{:02X}", u32::from(letter)), letter.to_uppercase().to_string()];
            paths.extend(letters.map(|it| format!("{}{it}{}", &path[..at], &path[at + 1..])));
        }
        let service = |path: &str| self.policy.services.select(path, request.headers());
        let respelled = |other: &String| {
            let mut request = request.clone();
            let target = query.map_or_else(|| other.clone(), |query| format!("{other}?{query}"));
            *request.uri_mut() = target.parse().ok()?;
            (service(other) == service(path)).then_some(request)
        };
        paths.iter().filter_map(respelled).collect()
    }

    fn render(&self, ids: &Ids) -> Option<Request<Bytes>> {
        let mut request = self.request.clone().map(|body| ids.fill_bytes(&body));
        *request.uri_mut() = ids.fill(request.uri().path_and_query()?.as_str()).parse().ok()?;
        for value in request.headers_mut().values_mut() {
            *value = HeaderValue::from_maybe_shared(ids.fill_bytes(value.as_bytes())).ok()?;
        }
        self.with_key(request, ids)
    }

    fn with_key(&self, mut request: Request<Bytes>, ids: &Ids) -> Option<Request<Bytes>> {
        let Some(field) = &self.key else { return Some(request) };
        let mut key =
            ids.fill(if self.settings.keys.natural.is_empty() { "{uuid}" } else { "{id}" });
        key.truncate(self.settings.key_max);
        if self.settings.quoted_keys && matches!(field, Field::Header(_)) {
            key = format!("\"{key}\"");
        }
        key_field::set(&mut request, field, &key).map(|()| request)
    }

    async fn sample_key(&self) -> Option<String> {
        let run = dry_run(self.policy, &self.render(&Ids::new())?).await;
        Some(run.record?.name.parts()?.1)
    }

    async fn expect_protected(&self, request: &Request<Bytes>) -> Result<(), CliError> {
        let run = dry_run(self.policy, request).await;
        // The run goes on to compare the gateway's refusal of a caller with the API's response.
        let is_stranger =
            run.verdict.as_ref().is_err_and(|problem| problem.code() == Code::Unauthenticated);
        if is_stranger || matches!(run.verdict, Ok(Verdict::Protect(()))) {
            return Ok(());
        }
        let reason = match *request.method() {
            Method::PUT | Method::DELETE => ignored_key(request.method().as_str()).paragraph(),
            _ => report::result(&run).1.replace(report::BELOW, ""),
        };
        Err(failed(format!("the policy does not protect this request. {}", reason.trim_end())))
    }
}

async fn dry_run<'a>(policy: &'a ClusterPolicy, request: &Request<Bytes>) -> DryRun<'a> {
    let (head, body) = request.clone().into_parts();
    DryRun::of(policy, &head, &body, SystemClock.wall()).await
}
