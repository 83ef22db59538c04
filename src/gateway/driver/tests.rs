use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use http_body_util::BodyExt;
use protocol::fingerprint::OutlineKey;
use protocol::policy::ResponseSource;
use protocol::record::{Record, State};
use protocol::{Fingerprint, HolderId, IdempotencyKey, Scope, Token};
use tokio::net::TcpListener;
use tokio::sync::Notify;

use super::*;
use crate::admission::{BodyMemory, ExecutionSlots};
use crate::config::{CallerKind, OperationSettings};
use crate::gateway::headers::ForwardedKey;
use crate::gateway::tests::settings;
use crate::gateway::tests::stub::{Step, Stub, TIMEOUT};
use crate::protocols::effect::EffectRules;
use crate::request::input::ClaimContent;
use crate::store::tests::{Fault, Kind, MemoryBackend};

mod faults;
mod outcomes;

const CREATED: &str = "HTTP/1.1 201 Created\r\ncontent-type: application/json\r\n\
    location: /orders/1\r\nset-cookie: a=1\r\ndate: now\r\ncontent-length: 7\r\n\r\n{\"n\":1}";

/// A fixture that runs requests for one key.
struct Bench {
    backend: MemoryBackend,
    upstream: Upstream,
    operation: OperationSettings,
    key: &'static str,
    /// Dropped to simulate a client disconnect.
    client: Option<Arc<()>>,
    waiting: ClientPresence,
}

/// A response received by the client.
struct Seen {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl Bench {
    /// Creates a fixture for the upstream at `address`, with the minimum lease.
    fn new(address: SocketAddr) -> Self {
        let backend = MemoryBackend::running();
        let clock = backend.clone();
        let uri = format!("http://{address}").parse().unwrap();
        let upstream = Upstream::new(&uri, None, Arc::new(move || clock.boot()));
        let lease = protocol::lease::LEASE_MIN;
        let operation = OperationSettings { lease, ..settings() };
        let (client, waiting) = ClientPresence::new();
        Self { backend, upstream, operation, key: "k", client: Some(client), waiting }
    }

    fn with(mut self, change: impl FnOnce(&mut OperationSettings)) -> Self {
        change(&mut self.operation);
        self
    }

    fn job(&self, body: &'static str) -> Job {
        self.job_for(self.key, body)
    }

    fn job_for(&self, key: &'static str, body: &'static str) -> Job {
        let scope = Scope {
            tenant: "acme".into(),
            home: None,
            sub_account: Vec::new(),
            credential: None,
            operation: Some("orders".into()),
        };
        let name = protocol::RecordName::new(&scope, &IdempotencyKey::from_text(key, 255).unwrap());
        let claim = Claim {
            naming: 0,
            operation: None,
            holder: HolderId::of(b"acme/web", &rand::random::<[u8; 16]>()),
            seen: self.backend.seen(&name).unwrap(),
            print: Fingerprint::opaque(body).unwrap().into(),
            search_terms: Vec::new(),
            provisional: false,
            quarantine: None,
            keeps_attempts: false,
            caller_tag_bytes: 0,
            journal: None,
            lookup_max_age: None,
            lease: self.operation.lease,
            terms: self.operation.record_policy(),
            token: Token::new(rand::random()),
            name: name.clone(),
        };
        let (policy, _) = crate::config::Policy::parse("policy.toml".as_ref(), "").unwrap();
        let policy = Arc::new(crate::schemes::ClusterPolicy::from(policy));
        let route = policy.matching(&Method::POST, "/orders");
        let advisor = crate::advice::Advisor::of_operation(&policy, &route).unwrap();
        let token = claim.token;
        Job {
            listens: false,
            watch: super::Watch::new(advisor),
            resumes: None,
            backend: self.backend.store(),
            upstream: self.upstream.clone(),
            policy: Arc::clone(&policy),
            claim,
            input: Arc::new(ClaimInput::new(
                ClaimContent::Opaque(Fingerprint::opaque(body).unwrap()),
                || OutlineKey::new(&[7; 32], &name),
            )),
            answer_within: self.operation.answer_within,
            timing: crate::gateway::tests::settings().timing,
            outgoing: UpstreamRequest {
                method: Method::POST,
                target: "/orders?a=1".parse().unwrap(),
                forwarded: Arc::new(|| {
                    let host = (http::header::HOST, HeaderValue::from_static("shop"));
                    (HeaderMap::from_iter([host]), Default::default())
                }),
                token,
                journal: None,
                key: ForwardedKey::Raw(HeaderValue::from_static(key)),
                body: Bytes::from_static(body.as_bytes()),
            },
            store_policy: StorePolicy::new(&self.operation, self.effect_rules(), memory()),
            terms: crate::gateway::pipeline::response_options(&self.operation, &Default::default()),
            waiting: self.waiting.clone(),
            reservation: None,
            claimant: None,
        }
    }

    fn effect_rules(&self) -> EffectRules {
        EffectRules::new(&self.operation, CallerKind::Verified, ResponseSource::Application)
    }

    fn start(&self, body: &'static str) -> oneshot::Receiver<Reply> {
        run(self.job(body))
    }

    async fn send_request(&self, body: &'static str) -> Seen {
        receive(self.start(body)).await
    }
}

impl Seen {
    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }

    /// The problem code.
    fn code(&self) -> String {
        self.problem()["code"].as_str().unwrap().to_owned()
    }

    /// Parses the body as a problem.
    fn problem(&self) -> serde_json::Value {
        assert_eq!(self.header("content-type"), Some("application/problem+json"));
        serde_json::from_slice(&self.body).unwrap()
    }

    fn is_replay(&self) -> bool {
        self.header("idempotent-replayed") == Some("true")
    }
}

fn memory() -> BodyMemory {
    BodyMemory::new(BodyMemory::DEFAULT)
}

fn run(job: Job) -> oneshot::Receiver<Reply> {
    let (client, response) = oneshot::channel();
    tokio::spawn(Box::new(job).run(client, ExecutionSlots::new(1).occupy(1)));
    response
}

async fn receive(client: oneshot::Receiver<Reply>) -> Seen {
    let reply = timeout(TIMEOUT, client).await.expect("an answer in time").unwrap();
    let Reply::Respond(response) = reply else { panic!("the operation does not wait") };
    let (head, body) = response.into_parts();
    let body = timeout(TIMEOUT, body.collect()).await.expect("a body in time").unwrap();
    Seen { status: head.status, headers: head.headers, body: body.to_bytes() }
}

fn is_done(record: &Record) -> bool {
    matches!(record, Record::Live(generation) if matches!(generation.state, State::Done { .. }))
}

fn is_indeterminate(record: &Record) -> bool {
    matches!(
        record,
        Record::Live(generation) if matches!(generation.state, State::Indeterminate { .. })
    )
}

/// A stub that responds when notified.
async fn waiting_stub() -> (Stub, Arc<Notify>) {
    let go = Arc::new(Notify::new());
    let script = vec![Step::Wait(go.clone()), Step::Write(CREATED.into())];
    (Stub::always(script).await, go)
}
