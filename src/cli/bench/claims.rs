//! Claims of fresh keys.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::StatusCode;
use serde_json::{Value, json};

use super::{ClaimsArgs, Latency, fresh_key, latency, print, record, summary};
use crate::net::client::Client;

pub(super) async fn run(args: &ClaimsArgs) -> Result<(), String> {
    let begin = Instant::now() + Duration::from_secs(args.load.warm_up);
    let end = begin + Duration::from_secs(args.load.seconds);
    let mut clients = tokio::task::JoinSet::new();
    for number in 0..usize::from(args.load.connections) {
        let address = args.api[number % args.api.len()];
        let client = Client::connect(address).await?;
        clients.spawn(claim_until(client, args.api_key.clone(), args.complete, begin, end));
    }
    let mut all = Measured::default();
    while let Some(measured) = clients.join_next().await {
        all.add(measured.map_err(|error| error.to_string())??)?;
    }
    let name = format!("claims, {} connections", args.load.connections);
    print(args.json, &summary(&name, &all.latency, args.load.seconds as f64));
    if args.by_second {
        let longest: Vec<_> = all.longest.iter().map(Duration::as_millis).collect();
        print(args.json, &json!({ "what": "longest wait by second", "ms": longest }));
    }
    Ok(())
}

struct Measured {
    latency: Latency,
    /// The maximum latency of the claims sent in each second.
    longest: Vec<Duration>,
}

impl Default for Measured {
    fn default() -> Self {
        Self { latency: latency(), longest: Vec::new() }
    }
}

impl Measured {
    fn record(&mut self, second: usize, took: Duration) {
        record(&mut self.latency, took);
        self.waited(second, took);
    }

    fn waited(&mut self, second: usize, took: Duration) {
        if self.longest.len() <= second {
            self.longest.resize(second + 1, Duration::ZERO);
        }
        self.longest[second] = self.longest[second].max(took);
    }

    fn add(&mut self, other: Self) -> Result<(), String> {
        for (second, took) in other.longest.into_iter().enumerate() {
            self.waited(second, took);
        }
        self.latency.add(other.latency).map_err(|error| error.to_string())
    }
}

/// Builds a claim with the longest lease allowed by default, so that lease expiry does not affect
/// runs shorter than a minute.
pub(super) fn claim_body(key: &str, attempt: &str) -> Bytes {
    let claim = format!(r#""operation":"bench","key":"{key}","attempt":"{attempt}""#);
    format!(r#"{{{claim},"lease":"60s","fingerprint":"bench"}}"#).into()
}

async fn claim_until(
    mut client: Client,
    api_key: String,
    completes: bool,
    begin: Instant,
    end: Instant,
) -> Result<Measured, String> {
    let authorization = format!("Bearer {api_key}");
    let headers = [("authorization", authorization.as_str()), ("content-type", "application/json")];
    let mut measured = Measured::default();
    loop {
        let sent = Instant::now();
        if sent >= end {
            return Ok(measured);
        }
        let key = fresh_key();
        let claim = claim_body(&key, &fresh_key());
        let grant = client.post("/v1/claims", &headers, claim.clone()).await?;
        let grant = expect("claim", StatusCode::CREATED, grant)?;
        if sent >= begin {
            measured.record(sent.duration_since(begin).as_secs() as usize, sent.elapsed());
        }
        if completes {
            let completed = client.post("/v1/claims/complete", &headers, completion(&key, &grant)?);
            expect("complete", StatusCode::OK, completed.await?)?;
            expect("replay", StatusCode::OK, client.post("/v1/claims", &headers, claim).await?)?;
        }
    }
}

fn completion(key: &str, grant: &[u8]) -> Result<Bytes, String> {
    let grant: Value = serde_json::from_slice(grant).map_err(|error| format!("claim: {error}"))?;
    let (fence, token) = (&grant["fence"], &grant["token"]);
    let response = json!({ "status": 201, "json": { "order": key } });
    let body = json!({
        "operation": "bench", "key": key, "fence": fence, "token": token, "response": response
    });
    Ok(body.to_string().into())
}

fn expect(call: &str, expected: StatusCode, reply: (StatusCode, Bytes)) -> Result<Bytes, String> {
    match reply {
        (status, body) if status == expected => Ok(body),
        (status, body) => Err(format!("{call}: {status}: {}", String::from_utf8_lossy(&body))),
    }
}
