//! Connects this client to the shared tests. `sdk/tests/README.md` describes the protocol.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a test driver")]

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use axum::{Router, body};
use futures_util::future::BoxFuture;
use oncegate_client::{
    BoxError, Client, Error, FinalError, Grant, IdempotencyLayer, NothingSent, Outcome,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};

static CLIENT: OnceLock<Client> = OnceLock::new();
static CLOSED_CLIENT: OnceLock<Client> = OnceLock::new();

/// A result. The action "unrecordable" stands for one with a member that cannot be encoded.
#[derive(Deserialize)]
struct Returned(Value);

impl Serialize for Returned {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0 != "unrecordable" {
            return self.0.serialize(serializer);
        }
        let charge = BTreeMap::from([((1, 2), "JSON has no such key")]);
        BTreeMap::from([("items", [BTreeMap::from([("charge", charge)])])]).serialize(serializer)
    }
}

fn client_for(command: &Value) -> &'static Client {
    if command["closed"] == true { &CLOSED_CLIENT } else { &CLIENT }.get().unwrap()
}

async fn read() -> Value {
    let line = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await.unwrap();
    let Some(line) = line else { std::process::exit(0) };
    serde_json::from_str(&line.unwrap()).unwrap()
}

fn emit(event: Value) {
    println!("{event}");
}

async fn act(action: Value) -> Result<Value, BoxError> {
    if let Some(error) = action.get("final") {
        let text = |name: &str| error[name].as_str().unwrap();
        return Err(FinalError::new(text("type"), text("message"))
            .with_data(&error["data"])
            .into());
    }
    if let Some(command) = action.get("nested") {
        return Ok(run(command.clone()).await?["result"].take());
    }
    match action.as_str() {
        Some("fail") => Err("failed".into()),
        Some("nothing sent") => Err(NothingSent("refused".into()).into()),
        _ => Ok(action),
    }
}

async fn work(grant: Grant) -> Result<Returned, BoxError> {
    loop {
        emit(json!({ "fence": grant.fence, "lost": grant.is_lease_lost() }));
        let action = read().await;
        match action.as_str() {
            Some("report") => {}
            Some("await loss") => grant.lease_lost().await,
            _ => return act(action).await.map(Returned),
        }
    }
}

async fn item_work(grant: Grant, payload: Value) -> Result<Returned, BoxError> {
    let result = if let Some(millis) = payload["block_ms"].as_u64() {
        let result = json!({ "lost": grant.is_lease_lost() });
        #[allow(clippy::disallowed_methods, reason = "the work must block its thread")]
        std::thread::sleep(Duration::from_millis(millis));
        result
    } else if payload == "ask" {
        work(grant).await?.0
    } else {
        act(payload).await?
    };
    emit(json!("executed"));
    Ok(Returned(result))
}

fn key_text(key: &Value) -> String {
    let uuid = key["uuid"].as_str().map(str::to_lowercase);
    uuid.or(key.as_str().map(str::to_owned)).unwrap_or_else(|| key.to_string())
}

fn plain(result: Returned) -> Value {
    json!({ "result": result.0 })
}

fn detailed(outcome: Outcome<Returned>) -> Value {
    json!({ "result": outcome.value.0, "replayed": outcome.replayed })
}

fn failure(error: &Error, command: &Value) -> Value {
    let kind = json!(format!("{error:?}").split(['(', ' ']).next());
    match error {
        _ if command["detailed"] != true => json!({ "error": kind }),
        Error::Final(it) => json!({
            "error": kind, "type": it.kind, "message": it.message, "data": it.data,
            "replayed": it.replayed,
        }),
        _ => json!({ "error": kind, "message": error.to_string() }),
    }
}

/// Boxed, because the work can call it again.
fn run(command: Value) -> BoxFuture<'static, Result<Value, Error>> {
    Box::pin(async move {
        let client = client_for(&command);
        let operation = command["operation"].as_str().unwrap();
        let (key, payload) = (key_text(&command["key"]), &command["payload"]);
        if command["detailed"] == true {
            client.execute(operation, key, payload, work).await.map(detailed)
        } else {
            client.run(operation, &key, payload, work).await.map(plain)
        }
    })
}

async fn run_batch(command: &Value) -> Vec<Result<Value, Error>> {
    let (client, operation) = (client_for(command), command["operation"].as_str().unwrap());
    let items = command["items"].as_array().unwrap();
    let items = Vec::from_iter(items.iter().map(|it| (key_text(&it[0]), it[1].clone())));
    if command["detailed"] == true {
        let outcomes = client.execute_batch(operation, items, item_work).await;
        outcomes.into_iter().map(|it| it.map(detailed)).collect()
    } else {
        let results = client.run_batch(operation, items, item_work).await;
        results.into_iter().map(|it| it.map(plain)).collect()
    }
}

async fn handle(request: Request) -> Result<Response, NothingSent> {
    let fenced = request.headers().contains_key("idempotency-fence");
    assert_eq!(fenced, request.extensions().get::<Grant>().is_some());
    let received = body::to_bytes(request.into_body(), usize::MAX).await.unwrap();
    emit(json!({ "body": str::from_utf8(&received).unwrap(), "fenced": fenced }));
    let action =
        act(read().await).await.map_err(|error| *error.downcast::<NothingSent>().unwrap())?;
    let (status, headers, body): (u16, Vec<(String, String)>, String) =
        serde_json::from_value(action).unwrap();
    let mut response = Response::builder().status(status);
    for (name, value) in headers {
        response = response.header(name, value);
    }
    Ok(response.body(body.into()).unwrap())
}

async fn serve() -> Value {
    let layer = IdempotencyLayer::new(CLIENT.get().unwrap().clone(), |request| {
        Some(request.headers.get("authorization")?.to_str().ok()?.to_owned())
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    emit(json!({ "port": listener.local_addr().unwrap().port() }));
    let app = Router::new().fallback(handle).layer(layer);
    axum::serve(listener, app.clone().nest_service("/nested", app)).await.unwrap();
    Value::Null
}

async fn execute(command: Value) -> Value {
    let describe = |it: Result<Value, Error>| it.unwrap_or_else(|error| failure(&error, &command));
    if command["operation"].is_null() {
        serve().await
    } else if command["items"].is_null() {
        describe(run(command.clone()).await)
    } else {
        run_batch(&command).await.into_iter().map(describe).collect()
    }
}

fn connect(endpoints: Vec<String>, api_key: &str) -> Client {
    let Some(ca) = std::env::var_os("DRIVER_CA") else {
        return Client::new(endpoints, api_key).unwrap();
    };
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca).unwrap()).unwrap();
    let provider = rustls::crypto::ring::default_provider().into();
    let tls = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap();
    Client::with_tls(endpoints, api_key, tls.with_root_certificates(roots).with_no_client_auth())
        .unwrap()
}

#[tokio::main]
async fn main() {
    let (endpoints, api_key, timeout): (Option<Vec<String>>, String, u64) =
        serde_json::from_value(read().await).unwrap();
    let new = || endpoints.clone().map_or_else(Client::in_memory, |it| connect(it, &api_key));
    CLOSED_CLIENT.get_or_init(new).close().await;
    CLIENT.set(new().timeout(Duration::from_secs(timeout))).unwrap();
    loop {
        // Spawning checks that the client's futures are `Send`.
        emit(tokio::spawn(execute(read().await)).await.unwrap());
    }
}
