//! A new job reaches an old and a new worker after a policy change. It runs once, or the change has
//! warned of it.

use serde_json::{Value, json};

use super::{apply, call, start, with};
use crate::support::cluster::Cluster;
use crate::support::http::HttpResponse;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

const SERVICE: &str = "[[service]]\nname = 'eu'\npath = '/eu'\n";

pub(super) fn operation(name: &str, path: &str, lines: &str) -> String {
    format!("[[operation]]\nname = '{name}'\nmatch = 'POST {path}'\n{lines}\n")
}

/// A job as one worker describes it.
#[derive(Clone)]
pub(super) struct Job(Value);

impl Job {
    pub(super) fn new(operation: &str, key: &str) -> Self {
        Self(json!({ "operation": operation, "key": key }))
    }

    pub(super) fn with(mut self, field: &str, value: Value) -> Self {
        self.0[field] = value;
        self
    }

    pub(super) async fn claim(&self, cluster: &Cluster) -> HttpResponse {
        let claim = self.clone().with("attempt", fresh_key().into()).with("payload", json!(1));
        call(cluster, "", &claim.with("lease", json!("60s")).0).await
    }

    /// The body of a call that refers to `grant`.
    pub(super) fn holding(&self, grant: &Value) -> Value {
        self.clone().with("fence", grant["fence"].clone()).with("token", grant["token"].clone()).0
    }

    pub(super) async fn complete(&self, cluster: &Cluster, grant: &Value) -> HttpResponse {
        call(cluster, "/complete", &Self(self.holding(grant)).with("json", json!("paid")).0).await
    }

    /// Returns whether the worker has executed the job.
    pub(super) async fn run(&self, cluster: &Cluster) -> bool {
        let claimed = self.claim(cluster).await;
        if claimed.status == 201 {
            assert_eq!(self.complete(cluster, &claimed.json()).await.status, 200);
        }
        claimed.status == 201
    }
}

/// Applies both policies, and gives a new job to both workers, in both orders. Returns the most
/// executions of a job, and the rules of the second policy's warnings.
async fn executions(cluster: &Cluster, policies: [&str; 2], workers: [Job; 2]) -> (usize, String) {
    let mut rules = String::new();
    for policy in policies {
        // A comment makes it a change, even if the policy is active.
        let applied = apply(cluster, &format!("{policy}# {}", fresh_key())).await;
        let warnings = applied["warnings"].as_array().unwrap().iter();
        rules = warnings.map(|warning| warning["rule"].as_str().unwrap()).collect();
    }

    let mut most = 0;
    for order in [[0, 1], [1, 0]] {
        let (key, mut count) = (fresh_key(), 0);
        for worker in order.map(|index| workers[index].clone().with("key", json!(key))) {
            count += usize::from(worker.run(cluster).await);
        }
        most = most.max(count);
    }
    (most, rules)
}

#[test]
fn job_runs_once_if_both_workers_send_the_same() {
    run(async {
        let upstream = Upstream::start().await;
        let payouts = |lines| with(&operation("payouts", "/eu/pay", lines));
        let cluster = start(1, &payouts(""), &upstream).await;
        let home = "homes = [{ name = 'h', shards = 1, prefer = 'eu-west' }]\n";
        let at_home = payouts("").replace("name = \"a\"", "name = \"a\"\nhome = 'h'");

        for (before, after) in [
            (payouts(""), payouts("scope = 'account'")),
            (payouts(""), payouts("isolate = 'credential'")),
            (payouts(""), with("")),
            (with(""), payouts("money = true")),
            (payouts(""), payouts("").replace("name = \"a\"", "name = \"renamed\"")),
            (payouts(""), home.to_owned() + &at_home),
        ] {
            let workers = ["payouts"; 2].map(|name| Job::new(name, ""));
            let found = executions(&cluster, [&before, &after], workers).await;
            assert_eq!(found, (1, String::new()), "{after}");
        }
    });
}

#[test]
fn job_under_two_names_is_warned_of_until_they_are_declared() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with(""), &upstream).await;
        let payouts = operation("payouts", "/eu/pay", "");
        let transfers = operation("transfers", "/b", "");
        let in_service = format!("{SERVICE}{payouts}service = 'eu'\n");

        for (before, after, names) in [
            (payouts.clone(), operation("transfers", "/eu/pay", ""), ["payouts", "transfers"]),
            (
                payouts.clone() + &transfers,
                transfers.clone() + "aliases = ['POST /eu/pay']\n",
                ["payouts", "transfers"],
            ),
            (payouts.clone(), in_service.clone(), ["payouts", "eu:payouts"]),
            (in_service.clone(), in_service.replace("'eu'", "'us'"), ["eu:payouts", "us:payouts"]),
        ] {
            let declared = format!("{after}former_names = ['{}']\n", names[0]);
            for (after, expected) in [(after, (2, "operation-renamed")), (declared, (1, ""))] {
                let workers = names.map(|name| Job::new(name, ""));
                let (count, rules) =
                    executions(&cluster, [&with(&before), &with(&after)], workers).await;
                assert_eq!((count, &*rules), expected, "{after}");
            }

            // Only 16 previous key schemes can drain at once.
            let abandoned = cluster.apply(0, &with(""), true).await;
            assert_eq!(abandoned.status, 200);
            assert_eq!(cluster.apply(0, &with(""), true).await.status, 200);
        }
    });
}

#[test]
fn job_that_no_declaration_can_join_is_refused_or_warned_of() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with(""), &upstream).await;
        let payouts = |lines| with(&operation("payouts", "/pay/{kind}", lines));
        let job = Job::new("payouts", "");
        let of = |values: &[&str]| job.clone().with("sub_account", json!(values));

        for (before, after, workers, expected) in [
            (payouts(""), payouts("scope_by = ['host']"), [job.clone(), of(&["x"])], (1, "")),
            (payouts("scope_by = ['host']"), payouts(""), [of(&["x"]), job.clone()], (1, "")),
            (
                payouts("scope_by = ['host', 'path:kind']"),
                payouts("scope_by = ['path:kind', 'host']"),
                [of(&["x", "y"]), of(&["y", "x"])],
                (2, "key-fields-changed"),
            ),
            (
                payouts(""),
                payouts("") + &operation("payouts-eu", "/pay/eu", ""),
                [job.clone(), Job::new("payouts-eu", "")],
                (2, "operation-split"),
            ),
        ] {
            let (count, rules) = executions(&cluster, [&before, &after], workers).await;
            assert_eq!((count, &*rules), expected, "{after}");
        }
    });
}
