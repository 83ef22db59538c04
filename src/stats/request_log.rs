//! The access log line and the server span of a request.
//!
//! Handlers add what they learn through the `note_*` functions. Unless the access log or traces are
//! enabled, no middleware is installed and those functions do nothing.

use std::cell::RefCell;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use axum::extract::Request;
use axum::response::Response;
use http::{HeaderMap, Method};
use opentelemetry::trace::{TraceContextExt, TraceId};
use protocol::{Record, RecordName};
use tokio::sync::Semaphore;
use tracing::{Instrument, Span};
use tracing_opentelemetry::OpenTelemetrySpanExt;

use crate::config::RouteMatch;
use crate::net::listener::{Client, HeaderProbe, Routes};
use crate::problem::Code;
use crate::problem::instance::Instance;
use crate::protocols::REPLAYED;
use crate::request::details::Details;
use crate::store::Store;
use crate::telemetry::{logs, trace};

const REQUEST_ID: &str = "x-request-id";

/// The limit on each value that the client chooses.
const VALUE_CHARS_MAX: usize = 256;

/// The conventional status of a request whose client disconnected before the response.
const CLIENT_CLOSED: u16 = 499;

/// API paths that monitoring polls.
const UNLOGGED: [&str; 4] = ["/healthz", "/readyz", "/readyz/traffic", "/metrics"];

/// Bounds the reads that link replays, so that a retry storm does not load the shards' logs.
static LINK_READS: Semaphore = Semaphore::const_new(64);
const LINK_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listener {
    Gateway,
    Api,
}

tokio::task_local! {
    static ENTRY: RefCell<Entry>;
}

/// Written when dropped, so that cancelled requests appear too.
struct Entry {
    listener: Listener,
    started: Instant,
    span: Span,
    trace_id: Option<TraceId>,
    client: Option<IpAddr>,
    is_secure: bool,
    method: Method,
    path: String,
    notes: Notes,
}

#[derive(Default)]
struct Notes {
    request_id: Option<String>,
    route: Option<String>,
    operation: Option<String>,
    /// The record's name as it is stored.
    record: Option<RecordName>,
    /// Never logged; only compared with the request id.
    key: Option<String>,
    /// The request concerns several records, so none is named.
    is_batch: bool,
    /// The client sends its idempotency key as the request id.
    id_is_key: bool,
    status: Option<u16>,
    code: Option<Code>,
    instance: Option<Instance>,
    replayed: bool,
}

/// Adds the access log and server spans to `router`, if either is enabled.
pub(crate) fn wrap(router: Routes, listener: Listener, backend: Store) -> Routes {
    if !logs::is_access_log_enabled() && !trace::is_enabled() {
        return router;
    }
    Routes::new(move |request| Box::pin(serve(listener, backend.clone(), request, router.clone())))
}

/// Notes the operation that a gateway request matched.
pub(crate) fn note_route(matched: &RouteMatch<'_>, headers: &HeaderMap) {
    note(|notes| {
        let operation = matched.settings;
        // An internal CORS preflight matches no operation, and must not erase the request's.
        if matched.listed {
            notes.operation = Some(operation.name.clone());
            notes.route = operation.route.as_ref().map(|route| route.path().to_owned());
        }
        let mut keys = operation.key_headers().filter_map(|name| headers.get(name));
        notes.id_is_key |= keys.any(|key| Some(key) == headers.get(REQUEST_ID));
    });
}

/// Takes the handler's backend, because the stored name depends on the request's policy.
pub(crate) fn note_record(backend: &Store, name: &RecordName) {
    note(|notes| {
        notes.key = name.parts().map(|(_, key)| key);
        notes.id_is_key |= notes.key.is_some() && notes.key == notes.request_id;
        if let Ok(stored) = backend.stored_name(name) {
            notes.is_batch |= *notes.record.get_or_insert_with(|| stored.clone()) != stored;
        }
    });
}

/// Notes the operation of a claim, which the name of an account-scoped record lacks.
pub(crate) fn note_operation(name: &str) {
    note(|notes| _ = notes.operation.get_or_insert_with(|| truncate(name)));
}

pub(crate) fn note_replay() {
    note(|notes| notes.replayed = true);
}

/// Notes the request id, which may have been generated.
pub(crate) fn note_request_id(id: &str) {
    note(|notes| notes.request_id = Some(truncate(id)));
}

fn note(change: impl FnOnce(&mut Notes)) {
    // Fails if the request is not being logged.
    let _ = ENTRY.try_with(|entry| change(&mut entry.borrow_mut().notes));
}

async fn serve(listener: Listener, backend: Store, mut request: Request, next: Routes) -> Response {
    let is_polled = listener == Listener::Api && UNLOGGED.contains(&request.uri().path());
    if is_polled || HeaderProbe::reply(&request).is_some() {
        return next.call(request).await;
    }
    let (span, trace_id) = trace::server(request.headers_mut());
    let entry = Entry {
        listener,
        started: Instant::now(),
        span: span.clone(),
        trace_id,
        client: request.extensions().get::<Client>().map(|client| client.address.ip()),
        is_secure: request.extensions().get::<Client>().is_some_and(|client| client.secure),
        method: request.method().clone(),
        path: truncate(request.uri().path()),
        notes: Notes::default(),
    };
    let respond = async move {
        if let Some(Ok(id)) = request.headers().get(REQUEST_ID).map(|id| id.to_str()) {
            note_request_id(id);
        }
        let response = next.call(request).await;
        note(|notes| {
            notes.status = Some(response.status().as_u16());
            notes.code = response.extensions().get().copied();
            notes.instance = response.extensions().get().cloned();
            notes.replayed |= response.headers().contains_key(REPLAYED);
            if let Some(name) = notes.only_record().filter(|_| notes.replayed)
                && let Some(span) = trace::sampled()
            {
                tokio::spawn(link_first_execution(backend, name.clone(), span));
            }
        });
        response
    };
    ENTRY.scope(RefCell::new(entry), respond).instrument(span).await
}

/// Holding `span` delays its export, but does not extend it.
async fn link_first_execution(backend: Store, name: RecordName, span: Span) {
    let Ok(_permit) = LINK_READS.try_acquire() else { return };
    if let Ok(found) = backend.read(&name, Instant::now() + LINK_TIMEOUT).await
        && let Some(Record::Live(generation)) = found.record
        && let Some(first) = Details::of(&name, &generation).trace
    {
        trace::link(&span, first.trace_id, first.span_id);
    }
}

fn truncate(text: &str) -> String {
    text.chars().take(VALUE_CHARS_MAX).collect()
}

impl Notes {
    fn tenant(&self) -> Option<&str> {
        self.record.as_ref()?.tenant()
    }

    fn only_record(&self) -> Option<&RecordName> {
        self.record.as_ref().filter(|_| !self.is_batch)
    }

    /// API calls match no route, so their operation comes from the record.
    fn operation(&self) -> Option<String> {
        self.operation.clone().or_else(|| self.only_record()?.parts()?.0.operation)
    }

    fn request_id(&self) -> Option<&str> {
        self.request_id.as_deref().filter(|_| !self.id_is_key && self.key != self.request_id)
    }
}

impl Entry {
    fn log_id(&self) -> Option<String> {
        self.notes.only_record().map(RecordName::log_id)
    }

    fn log(&self) {
        let notes = &self.notes;
        tracing::info!(
            target: logs::ACCESS,
            listener = if self.listener == Listener::Api { "api" } else { "gateway" },
            client = self.client.map(display),
            method = truncate(self.method.as_str()),
            path = self.path,
            status = notes.status.unwrap_or(CLIENT_CLOSED),
            duration_ms = self.started.elapsed().as_micros() as f64 / 1000.0,
            code = notes.code.map(Code::name),
            instance = notes.instance.as_ref().map(|instance| instance.0.as_str()),
            replayed = notes.replayed,
            tenant = notes.tenant(),
            operation = notes.operation(),
            log_id = self.log_id(),
            request_id = notes.request_id(),
            trace_id = self.trace_id.map(display),
            "request"
        );
    }

    fn describe_span(&self) {
        let (span, notes, method) = (&self.span, &self.notes, trace::method_name(&self.method));
        let is_other = method == trace::OTHER_METHOD;
        let verb = if is_other { "HTTP" } else { method };
        // Span names must have a low cardinality. API paths have no parameters.
        let is_api_route = self.listener == Listener::Api && notes.code != Some(Code::NotFound);
        let route = if is_api_route { Some(&self.path) } else { notes.route.as_ref() };
        let name = route.map_or_else(|| verb.to_owned(), |route| format!("{verb} {route}"));
        span.context().span().update_name(name);
        let attributes = [
            ("http.request.method", Some(method.to_owned())),
            ("http.request.method_original", is_other.then(|| truncate(self.method.as_str()))),
            ("url.scheme", Some(if self.is_secure { "https" } else { "http" }.to_owned())),
            ("http.route", route.cloned()),
            ("url.path", Some(self.path.clone())),
            ("client.address", self.client.map(|ip| ip.to_string())),
            ("oncegate.code", notes.code.map(|code| code.name().to_owned())),
            ("oncegate.tenant", notes.tenant().map(str::to_owned)),
            ("oncegate.operation", notes.operation()),
            ("oncegate.log_id", self.log_id()),
            ("oncegate.request_id", notes.request_id().map(str::to_owned)),
        ];
        for (key, value) in attributes.into_iter().filter_map(|(key, value)| Some((key, value?))) {
            span.set_attribute(key, value);
        }
        span.set_attribute("oncegate.replayed", notes.replayed);
        if let Some(status) = notes.status {
            trace::set_status(span, status, 500);
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.log();
        if trace::is_enabled() {
            self.describe_span();
        }
    }
}
