//! Shows one request to the gateway, middleware, shadow mode or `policy explain`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;

use ::http::{HeaderName, Method, StatusCode};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::http::{HttpResponse, send};
use super::{fresh_key, until};

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Request {
    pub(crate) method: Method,
    pub(crate) target: String,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: String,
}

impl Request {
    pub(crate) async fn send(&self, gateway: SocketAddr) -> Result<HttpResponse, String> {
        let headers = Vec::from_iter(self.headers.iter().map(|(name, it)| (&**name, &**it)));
        send(gateway, self.method.clone(), &self.target, &headers, self.body.clone()).await
    }

    /// The body of `POST /v1/claims/http`. Middleware omits a body that exceeds its limit.
    pub(crate) fn claim(&self, caller: Option<&str>, body_bytes_max: usize) -> Value {
        let body = Some(&self.body).filter(|it| it.len() <= body_bytes_max);
        json!({
            "caller": caller, "attempt": fresh_key(), "method": self.method.as_str(),
            "target": self.target, "headers": self.headers,
            "body_base64": body.map(|it| BASE64_STANDARD.encode(it)),
        })
    }

    /// The report of `policy explain`, or its error message.
    pub(crate) fn explain(&self, binary: &Path, policy: &Path) -> Result<Value, String> {
        let mut command = Command::new(binary);
        command.args(["policy", "explain", "--json"]).arg(policy);
        command.args([self.method.as_str(), &self.target, &format!("--body={}", self.body)]);
        command.args(self.headers.iter().map(|(name, value)| format!("-H{name}: {value}")));
        let output = command.output().unwrap();
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        Ok(serde_json::from_slice(&output.stdout).unwrap())
    }
}

/// The code of an error from oncegate, in any format of its body.
pub(crate) fn problem_code(response: &HttpResponse) -> Option<String> {
    response.header("idempotency-problem")?.split(';').next().map(str::to_owned)
}

/// The response that a decision tells middleware to send.
pub(crate) fn response_in(decision: &Value) -> HttpResponse {
    let response = &decision["response"];
    let status = serde_json::from_value(response["status"].clone()).unwrap();
    let lines: Vec<(String, String)> = serde_json::from_value(response["headers"].clone()).unwrap();
    let headers = lines
        .into_iter()
        .map(|(name, value)| (HeaderName::try_from(name).unwrap(), value.parse().unwrap()));
    let body = BASE64_STANDARD.decode(response["body_base64"].as_str().unwrap_or_default());
    HttpResponse {
        status: StatusCode::from_u16(status).unwrap(),
        headers: headers.collect(),
        body: body.unwrap().into(),
    }
}

/// The verdicts that shadow mode has counted on one node. Its requests must come one at a time.
#[derive(Default)]
pub(crate) struct ShadowVerdicts(Mutex<BTreeMap<String, String>>);

impl ShadowVerdicts {
    /// Waits until a counter changes. Returns its verdict, and the metrics that showed it.
    pub(crate) async fn next(&self, api: SocketAddr) -> (String, String) {
        let found = Mutex::new(None);
        until("a verdict is counted", || async {
            let metrics = send(api, Method::GET, "/metrics", &[], "").await.unwrap().text();
            let Some(verdict) = self.changed_in(&metrics) else { return false };
            *found.lock().unwrap() = Some((verdict, metrics));
            true
        })
        .await;
        found.into_inner().unwrap().unwrap()
    }

    fn changed_in(&self, metrics: &str) -> Option<String> {
        let mut counted = self.0.lock().unwrap();
        let lines = metrics.lines().filter(|it| it.starts_with("oncegate_gateway_shadow_total"));
        let (series, _) = lines.filter_map(|it| it.rsplit_once(' ')).find(|&(series, count)| {
            counted.insert(series.into(), count.into()).as_deref().unwrap_or("0") != count
        })?;
        series.rsplit('"').nth(1).map(String::from)
    }
}
