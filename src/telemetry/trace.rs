//! OpenTelemetry traces. Only the spans defined here are exported, and no log events, so this file
//! and `stats::request_log` list everything that a collector receives.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use opentelemetry::trace::{
    SpanContext, SpanId, Status, TraceContextExt, TraceFlags, TraceId, TraceState, TracerProvider,
};
use opentelemetry::{Context, Key, KeyValue};
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;
use protocol::Command;
use tracing::{Level, Span, Subscriber, info_span};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::registry::LookupSpan;

use super::trace_parent::{RANDOM, SAMPLED, TRACEPARENT, TraceParent};

const TRACESTATE: &str = "tracestate";

pub(crate) const OTHER_METHOD: &str = "_OTHER";

/// The target of exported spans. The log filter disables it, so they cost nothing without traces.
const TARGET: &str = "otel";

/// How long an exiting process waits for the collector.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

static ENABLED: AtomicBool = AtomicBool::new(false);

/// The export pipeline. Dropping it sends the remaining spans.
pub(crate) struct Traces(SdkTracerProvider);

impl Traces {
    /// The SDK reads the sampler, batch limits and resource from the `OTEL_*` variables.
    pub(crate) fn start(exporter: SpanExporter) -> Self {
        let name = Resource::builder().build().get(&Key::new("service.name"));
        let name = name.filter(|name| !name.as_str().starts_with("unknown_service"));
        let resource = Resource::builder()
            .with_service_name(name.unwrap_or_else(|| "oncegate".into()))
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")));
        ENABLED.store(true, Ordering::Relaxed);
        let provider = SdkTracerProvider::builder().with_resource(resource.build());
        Self(provider.with_batch_exporter(exporter).build())
    }

    pub(super) fn layer<S>(&self) -> impl Layer<S> + use<S>
    where
        S: Subscriber + for<'a> LookupSpan<'a>,
    {
        tracing_opentelemetry::layer::<S>()
            .with_tracer(self.0.tracer("oncegate"))
            .with_location(false)
            .with_target(false)
            .with_threads(false)
            .with_tracked_inactivity(false)
            .with_filter(Targets::new().with_target(TARGET, Level::INFO))
    }
}

impl Drop for Traces {
    fn drop(&mut self) {
        if let Err(error) = self.0.shutdown_with_timeout(FLUSH_TIMEOUT) {
            tracing::warn!(%error, "some spans were not exported");
        }
    }
}

pub(crate) fn is_enabled() -> bool {
    ENABLED.load(Ordering::Relaxed)
}

/// Starts the span of a received request as a child of its `traceparent`, then replaces that header
/// so that the record and the upstream refer to the new span. Also returns the trace id, if any.
pub(crate) fn server(headers: &mut HeaderMap) -> (Span, Option<TraceId>) {
    let mut context = remote_parent(headers).unwrap_or_default();
    let span = info_span!(target: TARGET, parent: None, "request", otel.kind = "server");
    if span.set_parent(context.clone()).is_ok() {
        context = span.context();
        propagate(&span, headers);
    }
    let id = context.span().span_context().trace_id();
    (span, (id != TraceId::INVALID).then_some(id))
}

/// The span from a gateway's claim until the outcome is stored, which can outlive the request.
pub(crate) fn protect() -> Span {
    info_span!(target: TARGET, "protect")
}

/// The span of a command's round trip to its shard.
pub(crate) fn command(command: &Command) -> Span {
    match command {
        Command::Claim(_) => info_span!(target: TARGET, "claim"),
        Command::Renew { .. } => info_span!(target: TARGET, "renew"),
        _ => info_span!(target: TARGET, "commit"),
    }
}

/// Starts the span of an upstream request, and names it in the request's `traceparent`.
pub(crate) fn upstream<B>(request: &mut Request<B>) -> Span {
    let span = info_span!(target: TARGET, "upstream", otel.kind = "client");
    if is_enabled() {
        span.set_attribute("http.request.method", method_name(request.method()));
        propagate(&span, request.headers_mut());
    }
    span
}

/// Ends the current upstream span with the response's status, or with why there is none.
pub(crate) fn upstream_result(result: Result<StatusCode, &'static str>) {
    let Some(span) = sampled() else { return };
    match result {
        Ok(status) => set_status(&span, status.as_u16(), 400),
        Err(cause) => set_error(&span, cause.to_owned()),
    }
}

/// Records a response status. Statuses from `first_error` on fail the span.
pub(crate) fn set_status(span: &Span, status: u16, first_error: u16) {
    span.set_attribute("http.response.status_code", i64::from(status));
    if status >= first_error {
        set_error(span, status.to_string());
    }
}

fn set_error(span: &Span, kind: String) {
    span.set_attribute("error.type", kind);
    span.set_status(Status::error(""));
}

/// The value of `http.request.method`, which the semantic conventions limit to known methods.
pub(crate) fn method_name(method: &Method) -> &'static str {
    const KNOWN: [&str; 9] =
        ["CONNECT", "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT", "TRACE"];
    KNOWN.into_iter().find(|known| *known == method.as_str()).unwrap_or(OTHER_METHOD)
}

/// The current span, if it will be exported.
pub(crate) fn sampled() -> Option<Span> {
    is_enabled().then(Span::current).filter(|it| it.context().span().span_context().is_sampled())
}

/// Links a replay's span to that of the first execution.
pub(crate) fn link(span: &Span, trace_id: [u8; 16], span_id: [u8; 8]) {
    let (trace_id, span_id) = (TraceId::from_bytes(trace_id), SpanId::from_bytes(span_id));
    let first = SpanContext::new(trace_id, span_id, TraceFlags::default(), true, TraceState::NONE);
    span.add_link_with_attributes(first, vec![KeyValue::new("oncegate.link", "first_execution")]);
}

fn remote_parent(headers: &HeaderMap) -> Option<Context> {
    let TraceParent { trace_id, span_id, flags } = TraceParent::of(headers)?;
    let lines = headers.get_all(TRACESTATE).iter().filter_map(|line| line.to_str().ok());
    let state = Vec::from_iter(lines).join(",").parse().unwrap_or_default();
    let (trace_id, span_id) = (TraceId::from_bytes(trace_id), SpanId::from_bytes(span_id));
    let parent = SpanContext::new(trace_id, span_id, TraceFlags::new(flags), true, state);
    Some(Context::new().with_remote_span_context(parent))
}

/// Makes `span` the parent. The caller's `tracestate` is kept only if its trace continues.
fn propagate(span: &Span, headers: &mut HeaderMap) {
    let own = span.context().span().span_context().clone();
    if !own.is_valid() {
        return;
    }
    let (trace_id, span_id) = (own.trace_id().to_bytes(), own.span_id().to_bytes());
    let continued = TraceParent::of(headers).filter(|parent| parent.trace_id == trace_id);
    if continued.is_none() {
        headers.remove(TRACESTATE);
    }
    let sampled = if own.is_sampled() { SAMPLED } else { 0 };
    let flags = continued.map_or(0, |parent| parent.flags & RANDOM) | sampled;
    let line = TraceParent { trace_id, span_id, flags }.to_string();
    headers.insert(TRACEPARENT, HeaderValue::try_from(line).expect("it is digits and hyphens"));
}
