//! A mock upstream with a durable ledger of executions.
//!
//! Each execution is synced to disk before the response is sent. A request header that is not
//! fingerprinted selects the behavior: delay, hang, reset, error status or a proxy's error.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rand::distr::{Alphanumeric, SampleString};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::net::TcpListener;

use crate::history::Recorder;
use crate::operation::{Behavior, Name, Proxy};
use crate::policy::may_be_taken_over;

/// How long a hanging request is held.
const HANG: Duration = Duration::from_secs(30);

/// Lookups of keys with this prefix fail.
pub(crate) const LOOKUP_OUTAGE: &str = "outage-";

/// One ledger entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Execution {
    /// History time, in microseconds.
    pub at: u64,
    /// The record, as forwarded by oncegate.
    pub name: Name,
    /// The request's fence.
    pub fence: u64,
    /// The request's attempt number, from 1.
    pub attempt: u32,
    /// A unique identifier of this execution.
    pub nonce: String,
    /// ID of the call that caused it.
    pub call: u64,
    /// The requested upstream behavior.
    pub how: Behavior,
    /// Whether it was rejected for a stale fence and therefore not executed.
    pub refused: bool,
}

/// A durable log of executions. Clones share state.
#[derive(Clone)]
pub struct Ledger {
    recorder: Arc<Recorder>,
    written: Arc<Mutex<Inner>>,
    /// Whether a write failed, which invalidates the run.
    broken: Arc<AtomicBool>,
}

struct Inner {
    file: File,
    executions: Vec<Execution>,
    fences: BTreeMap<Name, u64>,
}

impl Ledger {
    /// Creates a ledger file.
    ///
    /// # Errors
    /// Fails if the file exists or cannot be created.
    pub fn create(path: &Path, recorder: Arc<Recorder>) -> io::Result<Self> {
        let file = File::create_new(path)?;
        let written = Inner { file, executions: Vec::new(), fences: BTreeMap::new() };
        Ok(Self { recorder, written: Arc::new(Mutex::new(written)), broken: Arc::default() })
    }

    /// Records an execution and returns once it is synced. For operations that allow takeover, it
    /// rejects stale fences, as an idempotent upstream must.
    pub async fn execute(&self, mut execution: Execution) -> Execution {
        let ledger = self.clone();
        let written = tokio::task::spawn_blocking(move || {
            let mut written = ledger.lock();
            let Inner { file, executions, fences } = &mut *written;
            let newest = fences.entry(execution.name.clone()).or_default();
            execution.at = ledger.recorder.now();
            execution.refused =
                may_be_taken_over(&execution.name.operation) && execution.fence < *newest;
            *newest = execution.fence.max(*newest);
            let done = append(file, &execution);
            executions.push(execution.clone());
            done.map(|()| execution)
        });
        match written.await {
            Ok(Ok(execution)) => execution,
            _ => {
                self.broken.store(true, Ordering::Relaxed);
                std::future::pending().await
            }
        }
    }

    /// All entries so far.
    ///
    /// # Errors
    /// Fails if an entry could not be written.
    pub fn executions(&self) -> io::Result<Vec<Execution>> {
        if self.broken.load(Ordering::Relaxed) {
            return Err(io::Error::other("a ledger entry could not be written"));
        }
        Ok(self.lock().executions.clone())
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.written.lock().expect("mutex poisoned")
    }
}

fn append(file: &mut File, execution: &Execution) -> io::Result<()> {
    let mut line = serde_json::to_vec(execution)?;
    line.push(b'\n');
    file.write_all(&line)?;
    file.sync_data()
}

/// The mock upstream server. Clones share the ledger.
#[derive(Clone)]
pub struct Upstream {
    ledger: Ledger,
    /// The padding of each response, which makes the Raft log grow.
    padding: Arc<str>,
}

impl Upstream {
    /// Creates an upstream that adds `padding` bytes to each compressed response.
    pub fn new(ledger: Ledger, padding: usize) -> Self {
        // A random letter or digit compresses to six bits.
        let padding = Alphanumeric.sample_string(&mut rand::rng(), padding * 8 / 6);
        Self { ledger, padding: padding.into() }
    }

    /// Serves on a free port of `ip` until the runtime shuts down.
    ///
    /// # Errors
    /// Fails if no port can be bound.
    pub async fn start(self, ip: IpAddr) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind((ip, 0)).await?;
        let address = listener.local_addr()?;
        tokio::spawn(async move {
            loop {
                let Ok((stream, _)) = listener.accept().await else { continue };
                drop(stream.set_nodelay(true));
                let upstream = self.clone();
                tokio::spawn(async move {
                    let service = service_fn(move |request| {
                        let upstream = upstream.clone();
                        async move { upstream.handle(request).await }
                    });
                    // Some behaviors break the connection on purpose.
                    drop(
                        http1::Builder::new().serve_connection(TokioIo::new(stream), service).await,
                    );
                });
            }
        });
        Ok(address)
    }

    /// Tells the reconciler whether `KEY` or `TENANT/KEY` has executed.
    fn look_up(&self, path: &str) -> Response<Full<Bytes>> {
        let (tenant, key) = path.split_once('/').map_or((None, path), |(it, key)| (Some(it), key));
        let is_wanted = |name: &Name| name.key == key && tenant.is_none_or(|it| it == name.tenant);
        match self.ledger.lock().executions.iter().find(|it| is_wanted(&it.name)) {
            _ if key.starts_with(LOOKUP_OUTAGE) => plain(StatusCode::SERVICE_UNAVAILABLE, "outage"),
            Some(found) => Response::new(json!({ "nonce": found.nonce }).to_string().into()),
            None => plain(StatusCode::NOT_FOUND, "never executed"),
        }
    }

    /// Handles a request. An error closes the connection without a response.
    async fn handle(
        &self,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, &'static str> {
        let (head, body) = request.into_parts();
        body.collect().await.map_err(|_| "incomplete request body")?;
        if let Some(path) = head.uri.path().strip_prefix("/lookup/") {
            return Ok(self.look_up(path));
        }
        if head.method == Method::GET {
            return Ok(plain(StatusCode::NOT_FOUND, "no such route"));
        }
        let Some(execution) = parse_execution(head.uri.path(), &head.headers) else {
            return Ok(plain(StatusCode::BAD_REQUEST, "missing or invalid harness headers"));
        };
        let how = execution.how;
        match how {
            Behavior::ResetBefore => return Err("closed before the execution"),
            Behavior::ProxyUnsent(proxy) => return proxy_error(proxy, false),
            _ => {}
        }
        let done = self.ledger.execute(execution).await;
        if done.refused {
            return Ok(plain(StatusCode::CONFLICT, "a later fence was seen"));
        }
        match how {
            Behavior::ResetAfter => return Err("closed after the execution"),
            Behavior::Hang => {
                tokio::time::sleep(HANG).await;
                return Err("never answered");
            }
            Behavior::After(millis) => tokio::time::sleep(Duration::from_millis(millis)).await,
            Behavior::ProxyLost(proxy) => return proxy_error(proxy, true),
            Behavior::Status(_) | Behavior::ResetBefore | Behavior::ProxyUnsent(_) => {}
        }
        let status = match how {
            Behavior::Status(status) => {
                StatusCode::from_u16(status).map_err(|_| "no such status")?
            }
            _ => StatusCode::CREATED,
        };
        let body = json!({ "nonce": done.nonce, "filling": *self.padding });
        let response = Response::builder()
            .status(status)
            .header("location", format!("/{}/{}", done.name.operation, done.nonce))
            .header("content-type", "application/json")
            .header("x-not-kept", done.nonce)
            .body(Full::new(Bytes::from(body.to_string())));
        response.map_err(|_| "invalid response")
    }
}

fn plain(status: StatusCode, text: &'static str) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    response
}

/// The error that a proxy generates for a request that it has or has not sent.
fn proxy_error(proxy: Proxy, was_sent: bool) -> Result<Response<Full<Bytes>>, &'static str> {
    let envoy = |reason| {
        let text = "upstream connect error or disconnect/reset before headers. reset reason";
        (503, ("server", "envoy"), format!("{text}: {reason}"))
    };
    let linkerd = |status, error| (status, ("l5d-proxy-error", error), String::new());
    let (status, (name, value), body) = match (proxy, was_sent) {
        (Proxy::Envoy, true) => envoy("connection termination"),
        (Proxy::Envoy, false) => envoy("remote connection failure"),
        (Proxy::Linkerd, true) => linkerd(500, "unexpected error"),
        (Proxy::Linkerd, false) => linkerd(502, "client error (Connect)"),
    };
    let response = Response::builder().status(status).header(name, value);
    response.body(body.into()).map_err(|_| "invalid response")
}

/// Parses a request into a ledger entry.
fn parse_execution(path: &str, headers: &HeaderMap) -> Option<Execution> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let tenant = text("x-ledger-tenant")?.to_owned();
    let nonce = format!("{tenant}-{:032x}", rand::random::<u128>());
    Some(Execution {
        at: 0,
        name: Name {
            tenant,
            account: text("x-account").unwrap_or_default().to_owned(),
            operation: path.trim_start_matches('/').to_owned(),
            key: text("idempotency-key")?.to_owned(),
        },
        fence: text("idempotency-fence")?.parse().ok()?,
        attempt: text("idempotency-attempt")?.parse().ok()?,
        nonce,
        call: text("x-call")?.parse().ok()?,
        how: text("x-how")?.parse().ok()?,
        refused: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::read_lines;

    fn execution(operation: &str, fence: u64) -> Execution {
        let name = Name { operation: operation.to_owned(), ..Name::default() };
        let (nonce, how) = (format!("n{fence}"), Behavior::After(0));
        Execution { at: 0, name, fence, attempt: 1, nonce, call: 1, how, refused: false }
    }

    #[tokio::test]
    async fn stale_fences_are_rejected_only_for_takeover_operations() {
        let folder = tempfile::tempdir().unwrap();
        let recorder = Arc::new(Recorder::create(&folder.path().join("history")).unwrap());
        let path = folder.path().join("ledger");
        let ledger = Ledger::create(&path, recorder).unwrap();
        for operation in ["again", "orders"] {
            for (fence, refused) in [(2, false), (1, operation == "again"), (3, false)] {
                let done = ledger.execute(execution(operation, fence)).await;
                assert_eq!(done.refused, refused, "{operation} {fence}");
            }
        }
        let executions = ledger.executions().unwrap();
        assert_eq!(executions.len(), 6);
        assert_eq!(read_lines::<Execution>(&path).unwrap(), executions);
    }
}
