//! A node under a policy of the table, and what its operator does.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Mutex;

use ::http::Method;
use serde_json::{Value, json};
use toml_edit::DocumentMut;

use super::api::Api;
use super::placeholders;
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::send;
use crate::support::policy::{admin, api_key, digest};
use crate::support::until;
use crate::support::verdicts::ShadowVerdicts;

/// The tenant of the application that has the middleware.
pub(super) const MIDDLEWARE_TENANT: &str = "middleware";

pub(super) struct Node {
    cluster: Cluster,
    is_shadow: bool,
    pub(super) upstream: Api,
    pub(super) verdicts: ShadowVerdicts,
}

/// Adds the credentials of the operator and of the middleware. The lease is long, so that a request
/// can be left running without renewals.
pub(super) fn complete_policy(text: &str, is_shadow: bool) -> String {
    let middleware = format!(
        "[[tenant]]\nname = '{MIDDLEWARE_TENANT}'\n\
         credentials = [{{ name = 'app', api_key_sha256 = '{}', use = ['claims'] }}]\n",
        digest(&api_key(MIDDLEWARE_TENANT))
    );
    let text = format!("{}\n{middleware}{}", placeholders::fill(text), admin("ops", "operator"));

    let mut policy: DocumentMut = text.parse().unwrap();
    let defaults = policy.entry("defaults").or_insert(toml_edit::table());
    defaults["lease"] = toml_edit::value("60s");
    if is_shadow {
        defaults["mode"] = toml_edit::value("shadow");
    }
    policy.to_string()
}

/// The value of a series without labels.
pub(super) fn metric(metrics: &str, name: &str) -> f64 {
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.map_or(0.0, |value| value.parse().unwrap())
}

impl Node {
    pub(super) async fn start(binary: &Path, policy: &str, is_shadow: bool) -> Self {
        let upstream = Api::start().await;
        let setup = Setup::single(complete_policy(policy, is_shadow), upstream.address);
        let mut cluster = Setup { shards: Some(1), ..setup }.prepare();
        binary.clone_into(&mut cluster.binary);
        placeholders::write_key_set(cluster.folder.path());
        cluster.start(0, &[]);
        cluster.ready().await;

        let node = Self { cluster, is_shadow, upstream, verdicts: ShadowVerdicts::default() };
        node.operator().features_active().await;
        node
    }

    pub(super) fn gateway(&self) -> SocketAddr {
        self.cluster.gateway(0)
    }

    pub(super) fn api(&self) -> SocketAddr {
        self.cluster.api(0)
    }

    fn operator(&self) -> Admin {
        Admin("ops", self.api())
    }

    pub(super) async fn metric(&self, name: &str) -> f64 {
        metric(&send(self.api(), Method::GET, "/metrics", &[], "").await.unwrap().text(), name)
    }

    /// Applies a policy, and waits until the node uses it.
    pub(super) async fn apply(&self, policy: &str, abandon_old_names: bool) {
        let policy = complete_policy(policy, self.is_shadow);
        let body = json!({ "policy": policy, "abandon_old_names": abandon_old_names });
        let applied = self.operator().post("policy", &body).await;
        assert_eq!(applied.status, 200, "{}", applied.text());

        let version = applied.json()["version"].as_f64().unwrap();
        let is_used = async || self.metric("oncegate_policy_version").await >= version;
        until("the node uses the policy", is_used).await;
    }

    /// The record that the API knows by `key`, once its attempt has ended. The gateway may answer
    /// before that.
    pub(super) async fn settled_record(&self, key: &str) -> Value {
        let key = String::from_iter(form_urlencoded::byte_serialize(key.as_bytes()));
        let found = Mutex::new(Value::Null);
        until("the attempt has ended", || async {
            let record = self.operator().get(&format!("records?key={key}")).await["records"].take();
            record[0].clone_into(&mut found.lock().unwrap());
            record[0]["state"] != "claimed"
        })
        .await;
        found.into_inner().unwrap()
    }

    pub(super) async fn release(&self, record: &Value, new_key: bool) -> Result<(), String> {
        let body = json!({
            "record": record["record"], "fence": record["fence"], "verdict": "released",
            "reason": "it has not run", "force": true, "new_key": new_key,
        });
        self.operate("records/resolve", &body).await
    }

    pub(super) async fn operate(&self, path: &str, body: &Value) -> Result<(), String> {
        let response = self.operator().post(path, body).await;
        if response.status == 200 { Ok(()) } else { Err(format!("{path}: {}", response.text())) }
    }
}
