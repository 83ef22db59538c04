//! Answers the claims API from a map, for unit tests.

use std::collections::HashMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::key::is_printable;
use crate::transport::Reply;

const KEY_MAX: usize = 255;
const SNAPSHOT_MAX: usize = 64 << 10;
const LEASE_MS: u64 = 86_400_000;

#[derive(Debug, Default)]
pub(crate) struct Records {
    by_name: HashMap<String, Record>,
    last_fence: u64,
}

#[derive(Debug)]
struct Record {
    payload: Value,
    fence: u64,
    state: State,
}

#[derive(Debug)]
enum State {
    Claimed,
    Indeterminate,
    Completed(Option<Vec<u8>>),
}

impl Records {
    pub(crate) fn serve(&mut self, path: &str, call: &Value) -> Reply {
        if path.starts_with("/http") {
            let detail = "middleware needs a server; run `oncegate dev`";
            return problem(400, "invalid-request", detail);
        }
        if let (Some(path), Some(items)) = (path.strip_prefix("/batch"), call["items"].as_array()) {
            let results = Vec::from_iter(items.iter().map(|item| self.serve(path, item)));
            return success(json!({ "results": results }));
        }
        let key = call["key"].as_str().unwrap_or_default();
        if !is_printable(key) || key.trim().is_empty() {
            return problem(400, "key-malformed", "the key is blank or not text");
        }
        if key.len() > KEY_MAX {
            return problem(400, "key-too-long", "the key is longer than 255 bytes");
        }
        let name = json!([call["operation"], call["sub_account"], key]).to_string();
        if path.is_empty() {
            self.claim(name, &call["payload"])
        } else {
            self.act(&name, path, call)
        }
    }

    fn claim(&mut self, name: String, payload: &Value) -> Reply {
        let Some(record) = self.by_name.get(&name) else {
            self.last_fence += 1;
            let (fence, payload) = (self.last_fence, payload.clone());
            self.by_name.insert(name, Record { payload, fence, state: State::Claimed });
            return success(
                json!({ "fence": fence, "attempt_no": 1, "lease_expires_in_ms": LEASE_MS }),
            );
        };
        match &record.state {
            _ if !is_same(&record.payload, payload) => {
                problem(422, "key-reused", "the key was used with a different payload")
            }
            State::Claimed => Reply {
                retry_after: Some(1),
                ..problem(409, "key-in-progress", "the work is running")
            },
            State::Indeterminate => {
                problem(409, "outcome-indeterminate", "an earlier attempt may have run")
            }
            State::Completed(None) => {
                problem(409, "response-not-replayable", "the result was not stored")
            }
            State::Completed(Some(body)) => {
                success(json!({ "response": { "body_base64": BASE64_STANDARD.encode(body) } }))
            }
        }
    }

    /// Applies a call of a grant's holder.
    fn act(&mut self, name: &str, path: &str, call: &Value) -> Reply {
        let is_held = |it: &&mut Record| {
            call["fence"] == it.fence && !matches!(it.state, State::Completed(_))
        };
        let Some(record) = self.by_name.get_mut(name).filter(is_held) else {
            return problem(409, "stale-fence", "the grant has ended");
        };
        match path {
            "/complete" => {
                let encoded = call["response"]["body_base64"].as_str();
                let json = call.get("json").map(|json| json.to_string().into_bytes());
                let body = json.or_else(|| BASE64_STANDARD.decode(encoded?).ok());
                if body.as_ref().is_some_and(|body| body.len() > SNAPSHOT_MAX) {
                    return problem(413, "body-too-large", "the result exceeds 64 KiB");
                }
                record.state = State::Completed(body);
            }
            "/unknown" => record.state = State::Indeterminate,
            "/release" => drop(self.by_name.remove(name)),
            _ => {}
        }
        success(json!({ "lease_expires_in_ms": LEASE_MS }))
    }
}

/// Compares as the cluster does: `1.0` equals `1`.
fn is_same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b))
        }
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len()
                && a.iter().all(|(name, a)| b.get(name).is_some_and(|b| is_same(a, b)))
        }
        (Value::Number(a), Value::Number(b)) if a.is_f64() || b.is_f64() => {
            a.as_f64() == b.as_f64()
        }
        _ => a == b,
    }
}

fn success(body: Value) -> Reply {
    Reply { status: 200, body, retry_after: None }
}

fn problem(status: u16, code: &str, detail: &str) -> Reply {
    let retryable = code == "key-in-progress";
    let body = json!({ "status": status, "code": code, "detail": detail, "retryable": retryable });
    Reply { status, body, retry_after: None }
}
