//! Retries and attempt IDs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::batcher::{self, Batcher};
use crate::in_flight::InFlight;
use crate::lease::{Lease, Time};
use crate::pacer::Pacer;
use crate::recovery::{Recovery, Unused};
use crate::transport::Transport;
use crate::{Error, Problem};

const REQUEST_MAX: usize = 2 << 20;
/// A try that fails this close to the deadline was probably cut short by it.
const DEADLINE_SLACK: Duration = Duration::from_millis(50);

/// A response and the time at which its request was sent.
pub(crate) type Timed = (Value, Time);

#[derive(Clone, Debug)]
pub(crate) struct Protocol {
    pub(crate) transport: Arc<Transport>,
    pub(crate) batcher: Option<Batcher>,
    pub(crate) pacer: Option<Arc<Pacer>>,
    pub(crate) prefix: &'static str,
    pub(crate) timeout: Duration,
    pub(crate) request_timeout: Duration,
    pub(crate) recovery: Arc<Recovery>,
    pub(crate) in_flight: InFlight,
}

/// What identifies a claim.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) name: Value,
    /// Equal for the claims of one key.
    pub(crate) key: String,
    /// The path by which the application routes the request, if it is not the target's.
    pub(crate) route_path: Option<String>,
    /// The host of a request that has no `Host` header, as in HTTP/2.
    pub(crate) authority: Option<String>,
}

impl Request {
    /// `tag` distinguishes requests whose key is not part of `name`.
    pub(crate) fn new(name: Value, tag: u64) -> Self {
        Self { key: format!("{name}{tag}"), name, route_path: None, authority: None }
    }

    /// The path of the claim call, with an optional query parameter.
    pub(crate) fn path(&self, parameter: Option<(&str, &str)>) -> String {
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(self.route_path.as_deref().map(|path| ("path", path)))
            .extend_pairs(self.authority.as_deref().map(|host| ("authority", host)))
            .extend_pairs(parameter)
            .finish();
        if query.is_empty() { query } else { format!("?{query}") }
    }
}

pub(crate) enum Claimed {
    /// A lease with time left to work, and the response that granted it.
    Granted(Box<Lease>, Value),
    /// The response that makes work unnecessary.
    Answered(Value),
}

impl Protocol {
    /// Resends a call unchanged until it is decided or `timeout` has passed.
    pub(crate) async fn call(
        &self,
        path: &str,
        body: &Value,
        timeout: Duration,
    ) -> Result<Timed, Error> {
        self.resend(path, body.to_string().into(), timeout).await
    }

    async fn resend(&self, path: &str, body: Bytes, timeout: Duration) -> Result<Timed, Error> {
        if body.len() > REQUEST_MAX {
            let problem = json!({"code": "body-too-large", "detail": "the request exceeds 2 MiB"});
            return Err(Error::from_document(problem, None));
        }
        let (started, mut backoff, mut explained) =
            (Instant::now(), Duration::from_millis(50), None::<Problem>);
        loop {
            let (sent, left) = (Time::now(), timeout.saturating_sub(started.elapsed()));
            let problem = match self.send(path, body.clone(), self.request_timeout.min(left)).await
            {
                Err(Error::Unavailable(problem)) => problem,
                decided => return decided.map(|body| (body, sent)),
            };
            let required = problem.retry_after.filter(|_| problem.document["status"] == 429);
            let wait = backoff
                .mul_f64(rand::random_range(0.5..1.0))
                .saturating_add(required.unwrap_or_default());
            let left = timeout.saturating_sub(started.elapsed());
            let says_more = |earlier: &Problem| {
                problem.document.is_null() && (!earlier.document.is_null() || left < DEADLINE_SLACK)
            };
            let problem = explained.filter(says_more).unwrap_or(problem);
            if wait >= left {
                return Err(Error::Unavailable(problem));
            }
            explained = Some(problem);
            sleep(wait).await;
            backoff = Duration::from_secs(1).min(2 * backoff);
        }
    }

    async fn send(&self, path: &str, body: Bytes, timeout: Duration) -> Result<Value, Error> {
        let reply =
            match self.batcher.as_ref().zip(batcher::PATHS.into_iter().find(|it| *it == path)) {
                Some((batcher, path)) => batcher.send(&self.transport, path, body, timeout).await,
                None => self.transport.send(&format!("{}{path}", self.prefix), body, timeout).await,
            };
        match reply.map_err(Error::Unavailable)? {
            reply if reply.status < 300 => Ok(reply.body),
            reply => Err(Error::from_document(reply.body, reply.retry_after)),
        }
    }

    /// Waits for the batch requests that are in flight.
    pub(crate) async fn idle(&self) {
        if let Some(batcher) = &self.batcher {
            let _elapsed = tokio::time::timeout(self.request_timeout, batcher.idle()).await;
        }
    }

    /// Claims a key. A lease that ends before the work can start is released and replaced.
    ///
    /// The caller must start the work without awaiting anything else.
    pub(crate) async fn claim(&self, request: Request, content: Value) -> Result<Claimed, Error> {
        let (mut content, request) = (merged(&request.name, content), Arc::new(request));
        loop {
            let mut claimed = self.acquire(&request, &mut content).await?;
            let Claimed::Granted(lease, _) = &mut claimed else { return Ok(claimed) };
            if let Some(pacer) = &self.pacer {
                pacer.turn(self).await;
            }
            if lease.start() {
                return Ok(claimed);
            }
        }
    }

    async fn acquire(&self, request: &Arc<Request>, content: &mut Value) -> Result<Claimed, Error> {
        let (started, path) = (Instant::now(), request.path(None));
        let left = || self.timeout.saturating_sub(started.elapsed());
        while !left().is_zero() {
            self.released(Some(&request.key), left()).await?;
            content["attempt"] = format!("{:032x}", rand::random::<u128>()).into();
            let body = Bytes::from(content.to_string());
            let mut pending = PendingAttempt { protocol: self, request, body: Some(body.clone()) };
            let reply = self.attempt(&path, body, left()).await;
            pending.body.take_if(|_| !matches!(reply, Err(Error::Unavailable(_))));
            let (body, sent) = reply?;
            if body["fence"].is_null() {
                return Ok(Claimed::Answered(body));
            }
            let lease = Lease::new(self.clone(), request, &body, sent);
            if lease.is_live() {
                return Ok(Claimed::Granted(Box::new(lease), body));
            }
        }
        let detail = "every grant arrived too late to use; request a longer lease";
        Err(Error::Unavailable(Problem::local(detail)))
    }

    pub(crate) async fn attempt(
        &self,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Timed, Error> {
        match self.resend(path, body, timeout).await {
            // This attempt's own grant has expired.
            Err(Error::Indeterminate(problem)) if problem.document["token"].is_string() => {
                Ok((*problem.document, Time::now()))
            }
            other => other,
        }
    }
}

/// Abandons an attempt whose claim timed out or was cancelled.
struct PendingAttempt<'a> {
    protocol: &'a Protocol,
    request: &'a Arc<Request>,
    /// `None` once the claim is answered.
    body: Option<Bytes>,
}

impl Drop for PendingAttempt<'_> {
    fn drop(&mut self) {
        if let Some(body) = self.body.take() {
            let unused = Unused::Unanswered(Arc::clone(self.request), body);
            self.protocol.abandon(&self.request.key, unused);
        }
    }
}

/// The members of both objects.
pub(crate) fn merged(small: &Value, mut large: Value) -> Value {
    for (name, value) in small.as_object().into_iter().flatten() {
        large[name] = value.clone();
    }
    large
}
