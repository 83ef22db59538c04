//! Retries whose queries have other escapes, where other features read their fingerprints.

use serde_json::{Value, json};

use crate::access::encryption::{ENCRYPTION, KEY_ID, write_keys};
use crate::recovery::quarantine::lookup_api;
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::{HttpResponse, Order, claims};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

/// The second one is the usual spelling, which needs no second digest.
const SPELLINGS: [&str; 3] = ["ids=1,2", "ids=1%2C2", "ids=1%2c2"];

/// A node that encrypts details and hides keys.
struct Fixture {
    cluster: Cluster,
    upstream: Upstream,
}

fn rules(settings: &str) -> String {
    let rest = format!(
        "[encryption]\ndigest_key = '{KEY_ID}'\n[defaults]\nlease = '2s'\nmax_execution = '2s'\n\
         [[operation]]\nname = 'orders'\nmatch = 'POST /orders'\n{settings}\n"
    );
    policy(&["a"], &(admin("ops", "operator") + &rest))
}

impl Fixture {
    async fn start(settings: &str) -> Self {
        let upstream = Upstream::start().await;
        let setup = Setup::single(rules(settings), upstream.address);
        let mut cluster = Setup { gateway: ENCRYPTION.into(), ..setup }.prepare();
        write_keys(&cluster, &["ab"]);
        cluster.start(0, &[]);

        let mut fixture = Self { cluster, upstream };
        fixture.ready().await;
        fixture
    }

    async fn ready(&mut self) {
        self.cluster.ready().await;
        self.ops().features_active().await;
    }

    fn ops(&self) -> Admin {
        Admin("ops", self.cluster.api(0))
    }

    async fn post(&self, key: &str, query: &str) -> HttpResponse {
        Order::new(key).path(&format!("/orders?{query}")).deliver(self.cluster.gateway(0)).await
    }

    /// Sends a request until it runs, and returns the key that the API got. Its response is lost.
    async fn lose(&self, key: &str, query: &str) -> String {
        let before = self.upstream.ledger().len();
        until("the request runs", async || {
            let response = self.post(key, &format!("drop=after&{query}")).await;
            assert_ne!(response.code(), "key-reused", "{key}: {query}");
            self.upstream.ledger().len() > before
        })
        .await;
        self.upstream.ledger().pop().unwrap().key
    }

    async fn release(&self, key: &str) {
        let record = self.ops().get(&format!("records?key={key}")).await["records"][0].take();
        let (api, fence) = (self.cluster.api(0), &record["fence"]);
        let id = record["record"].as_str().unwrap();
        let target = format!("--api {api} --record {id} --fence {fence}");
        let command = format!("records resolve {target} --released --force --reason checked");
        self.cluster.cli(&command).await.unwrap();
    }

    async fn erase(&self) {
        let command = format!("records erase --tenant a --reason asked --api {}", self.ops().1);
        self.cluster.cli(&command).await.unwrap();
    }

    async fn import(&self, key: &str, query: &str) -> HttpResponse {
        let import = json!({
            "tenant": "a", "operation": "orders", "key": key, "request": request(query),
            "response": { "status": 201 },
        });
        self.ops().post("records/import", &import).await
    }
}

/// An [`Order`], as the APIs describe it.
fn request(query: &str) -> Value {
    json!({
        "method": "POST", "target": format!("/orders?{query}"),
        "content_type": "application/json", "body": Order::new("").body,
    })
}

#[test]
fn retry_of_a_key_that_the_reconciler_has_released_gets_the_same_derived_key() {
    run(async {
        let forgetful = lookup_api(Upstream::start().await).await;
        let fixture = Fixture::start(&format!(
            "forward.key = 'derived'\n[operation.reconcile]\n\
             url = 'http://{forgetful}/{{upstream_key}}'\nfound.'/state' = 'paid'\n\
             not_found.'/state' = 'none'\nrelease_after = '1s'\nconfirmations = 2"
        ))
        .await;

        let first = fixture.lose("k", "ids=1,2").await;
        assert_eq!(fixture.lose("k", "ids=1%2C2").await, first);
    });
}

#[test]
fn released_requests_keep_their_own_derived_keys_in_every_spelling() {
    run(async {
        let fixture = Fixture::start("forward.key = 'derived'").await;
        for (key, first) in ["k0", "k1", "k2"].into_iter().zip(SPELLINGS) {
            let derived = fixture.lose(key, first).await;
            fixture.release(key).await;
            let other = fixture.lose(key, "ids=1,3").await;
            assert_ne!(other, derived);

            for retry in SPELLINGS {
                fixture.release(key).await;
                assert_eq!(fixture.lose(key, retry).await, derived, "{first}, then {retry}");
            }
            fixture.release(key).await;
            assert_eq!(fixture.lose(key, "ids=1%2C3").await, other);
        }
    });
}

#[test]
fn derived_key_outlasts_new_rules_a_new_name_and_an_erasure() {
    run(async {
        let fixture = Fixture::start("forward.key = 'derived'").await;
        let derived = fixture.lose("k", "ids=1,2").await;
        fixture.release("k").await;

        let changed =
            "forward.key = 'derived'\nisolate = 'credential'\nfingerprint.ignore = ['/trace']";
        assert_eq!(fixture.cluster.apply(0, &rules(changed), false).await.status, 200);
        assert_eq!(fixture.lose("k", "ids=1%2C2").await, derived);

        fixture.release("k").await;
        fixture.erase().await;
        assert_eq!(fixture.lose("k", "ids=1%2c2").await, derived);
    });
}

#[test]
fn released_key_is_free_for_a_workers_other_request_which_matches_every_spelling() {
    run(async {
        let fixture = Fixture::start("").await;
        let claim = async |attempt: &str, request: Value| {
            let body = json!({
                "operation": "orders", "key": "k", "attempt": attempt, "request": request,
            });
            claims(fixture.cluster.api(0), "a", "/v1/claims", &body).await.unwrap()
        };
        let plain = json!({ "method": "POST", "target": "/orders" });
        assert_eq!(claim("1", plain).await.status, 201);
        until("the lease ends", async || {
            fixture.ops().get("records?key=k").await["records"][0]["state"] == "indeterminate"
        })
        .await;
        fixture.release("k").await;

        assert_eq!(claim("2", request("ids=1,2")).await.status, 201);
        assert_eq!(claim("3", request("ids=1%2C2")).await.code(), "key-in-progress");
        assert_eq!(claim("4", request("ids=1,3")).await.code(), "key-reused");
    });
}

#[test]
fn imported_and_erased_outcomes_match_every_spelling() {
    run(async {
        let fixture = Fixture::start("").await;
        assert_eq!(fixture.import("imported", "ids=1,2").await.status, 200);
        assert_eq!(fixture.post("erased", "ids=1,2").await.status, 201);
        for retry in SPELLINGS {
            assert!(fixture.post("imported", retry).await.is_replay(), "{retry}");
        }
        assert_eq!(fixture.post("imported", "ids=1,3").await.code(), "key-reused");

        fixture.erase().await;
        for retry in SPELLINGS {
            assert_eq!(fixture.post("erased", retry).await.code(), "response-not-replayable");
        }
        assert_eq!(fixture.post("erased", "ids=1,3").await.code(), "key-reused");
    });
}

#[test]
fn restored_and_held_keys_match_every_spelling() {
    run(async {
        let mut fixture = Fixture::start("").await;
        assert_eq!(fixture.post("done", "ids=1,2").await.status, 201);
        fixture.lose("open", "ids=1,2").await;
        fixture.cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
        fixture.cluster.kill(0);
        std::fs::remove_dir_all(fixture.cluster.folder.path().join("data")).unwrap();
        fixture.cluster.start(0, &[]);
        fixture.ready().await;
        fixture.cluster.cli("cluster restore backup --config 1.toml").await.unwrap();
        assert!(fixture.post("done", "ids=1%2C2").await.is_replay());

        assert_eq!(fixture.import("open", "drop=after&ids=1,3").await.status, 409);
        assert_eq!(fixture.import("open", "drop=after&ids=1%2C2").await.status, 200);
        assert!(fixture.post("open", "drop=after&ids=1%2c2").await.is_replay());

        // The release frees the key only for the request that was checked.
        for retry in SPELLINGS {
            assert_eq!(fixture.post("held", retry).await.code(), "outcome-indeterminate");
        }
        fixture.release("held").await;
        assert_eq!(fixture.post("held", "ids=1%2C2").await.status, 201);
    });
}
