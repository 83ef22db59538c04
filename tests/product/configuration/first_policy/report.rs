//! Every route with a second effect, a lost effect or a failed client stands out in the report.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http::Response;
use serde_json::{Value, json};

use super::findings::{AS_LIVE, line, verify};
use super::*;
use crate::configuration::namings::apply;
use crate::replication::standalone_gateways::Gateway;
use crate::support::console::Admin;
use crate::support::upstream::{Reply, Upstream, whole};
use crate::support::{run, until};

const OPERATIONS: &str = "
[[operation]]
match = ['POST /pay', 'POST /refund']    # these move money
money = true
references = []

[[operation]]
match = 'POST /basket'
tenant = 'app'

[[operation]]
match = 'POST /search'
protect = false
";

fn reply(status: u16, headers: &[Header<'_>], body: &'static str) -> Reply {
    let response = Response::builder().status(status);
    let response = headers.iter().fold(response, |head, (name, value)| head.header(*name, *value));
    response.body(whole(body)).unwrap()
}

async fn write(gateway: SocketAddr, target: &str, headers: &[Header<'_>]) -> HttpResponse {
    send(gateway, Method::POST, target, headers, "{}").await.unwrap()
}

/// Sends a request, and retries it as if its response were lost. The target is its key too.
async fn twice(gateways: [SocketAddr; 2], target: &str, headers: &[Header<'_>]) {
    for gateway in gateways {
        write(gateway, target, &[headers, &[("idempotency-key", target)]].concat()).await;
    }
}

async fn cluster_for(api: &Upstream, policy: &str) -> Cluster {
    Setup::single(with_admin(policy), api.address).start().await
}

async fn report(cluster: &Cluster) -> Value {
    Admin("ops", cluster.api(0)).get("policy/advice").await
}

/// Each route that needs attention, in order, with the codes of its findings and its advice.
fn attention(report: &Value) -> Vec<String> {
    let all = |list: &Value| list.as_array().unwrap().clone();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let routes = all(&report["routes"]).into_iter().filter(|row| row["needs_attention"] == true);
    let lines = routes.map(|row| {
        let advice = all(&report["advice"]).into_iter().filter(|it| it["route"] == row["route"]);
        let codes = all(&row["findings"]).into_iter().chain(advice).map(|it| text(&it["code"]));
        format!("{}: {}", text(&row["route"]), Vec::from_iter(codes).join(", "))
    });
    lines.collect()
}

/// Runs a shell script with `oncegate` on its path.
async fn shell(cluster: &Cluster, script: &str) {
    let binaries = Path::new(env!("CARGO_BIN_EXE_oncegate")).parent().unwrap();
    let mut command = Command::new("sh");
    command.args(["-ec", &format!("PATH=$0:$PATH\n{script}")]).arg(binaries);
    command.current_dir(&cluster.folder);
    command.env("ONCEGATE_TOKEN", "ops").env("ONCEGATE_API", cluster.api(0).to_string());
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    assert!(output.status.success(), "{script}\n{output:?}");
}

#[test]
fn failures_stand_out_even_if_the_retry_reaches_another_gateway() {
    run(async {
        let api = Upstream::start().await;
        api.on("/basket", |_, _| reply(200, &[("set-cookie", "basket=hunter2")], "{}"));
        api.on("/uploads", |_, _| reply(201, &[("upload-url", "hunter2")], "{}"));
        let cluster = cluster_for(&api, &(first_policy(OPERATIONS) + &listed_api_key())).await;
        let other = Gateway::start_with(&cluster, &api, "other", "").await;
        let gateways = [cluster.gateway(0), other.listen];

        for gateway in gateways {
            write(gateway, "/pay", &[LIVE, ("x-payment-id", "hunter2")]).await;
            write(gateway, "/users/7/notes", &[LIVE]).await;
        }
        twice(gateways, "/basket", &[("cookie", "_ga=hunter2")]).await;
        let with_api_key = [("x-api-key", "hunter2"), ("cookie", "a=1"), ("idempotency-key", "k")];
        assert_eq!(write(gateways[0], "/basket", &with_api_key).await.status, 401);
        for target in ["/uploads", "/broken?status=500", "/crashed?drop=after"] {
            twice(gateways, target, &[LIVE]).await;
        }
        for (gateway, credential) in gateways.into_iter().zip([LIVE, REFRESHED]) {
            write(gateway, "/signed", &[credential, ("idempotency-key", "hunter2")]).await;
        }

        // The last request has reached the other gateway.
        until("both gateways have reported", async || {
            report(&cluster).await.to_string().contains("other-credential")
        })
        .await;
        let report = report(&cluster).await;
        let expected = [
            "POST /pay: unprotected, keyless-payment",
            "POST /basket: refused, incomplete-replay, unlisted-credential, lost-cookie",
            "POST /broken: replayed-error",
            "POST /crashed: refused, unknown-outcome",
            "POST /signed: refused, other-credential",
            "POST /uploads: incomplete-replay",
            "POST /users/{id}/notes: unprotected",
        ];
        assert_eq!(attention(&report), expected);
        assert!(!report.to_string().contains("hunter2"), "{report:#}");

        let printed =
            cluster.cli(&format!("policy advice --api {}", cluster.api(0))).await.unwrap();
        let words = Vec::from_iter(printed.split_whitespace()).join(" ");
        for text in [
            "! POST /pay (money) 2 requests, 0% with a key, 2 executions, 0 replays. - keyless-",
            "Refused: unauthenticated (1). Left out of replays: set-cookie. - unlisted-credential",
            "! POST /broken 2 requests, 100% with a key, 1 execution, 1 replay. Stored errors: 500",
            "POST /basket",
            "had the header x-payment-id",
            r#"but had ["header:x-api-key"]"#,
            "A retry without a key runs again",
        ] {
            assert_eq!(words.matches(text).count(), 1, "{text}\n{printed}");
        }
        for finding in printed.split("\n  - ").skip(1).filter(|it| !it.contains("above.")) {
            let counts = ["? ", "?\n", "docs/"].map(|text| finding.matches(text).count());
            assert_eq!(counts, [0, 1, 1], "{finding}");
        }
        assert!(!printed.contains("protect = false"), "{printed}");
    });
}

#[test]
fn traffic_that_fits_is_counted_and_needs_no_attention() {
    run(async {
        let api = Upstream::start().await;
        let routine = [("x-request-id", "1"), ("x-runtime", "1"), ("set-cookie", "PHPSESSID=1")];
        api.on("/orders/7/ship", move |_, _| reply(200, &routine, "{}"));
        api.on("/refund", |_, _| reply(404, &[("content-type", "application/json")], "{}"));
        let cluster = cluster_for(&api, &first_policy(OPERATIONS)).await;
        let gateway = cluster.gateway(0);

        for target in ["/pay", "/pay?status=402", "/pay?status=422", "/orders/7/ship"] {
            twice([gateway; 2], target, &[LIVE]).await;
        }
        twice([gateway; 2], "/basket", &[("cookie", "_ga=1; seen=1")]).await;
        write(gateway, "/refund", &[LIVE, ("idempotency-key", "k")]).await;
        write(gateway, "/search", &[]).await;
        write(gateway, "/wp-login.php?status=404", &[]).await;
        for method in [Method::GET, Method::PUT] {
            send(gateway, method, "/profile", &[LIVE], "").await.unwrap();
        }

        let report = report(&cluster).await;
        assert!(attention(&report).is_empty() && report["advice"] == json!([]), "{report:#}");
        assert_eq!(report["routes"][0]["stored_errors"], json!({ "402": 1, "422": 1 }));
        let printed =
            cluster.cli(&format!("policy advice --api {}", cluster.api(0))).await.unwrap();
        assert!(
            printed.contains("14 requests to 7 routes") && !printed.contains("fits"),
            "{printed}"
        );

        let of_record = "policy/advice?operation=POST+/orders/8/ship";
        let report = Admin("ops", cluster.api(0)).get(of_record).await;
        assert_eq!(report["routes"][0]["usual_status"], 200);
    });
}

#[test]
fn shadow_mode_claims_no_replay_and_healthy_paths_hide_nothing() {
    run(async {
        let api = Upstream::start().await;
        let shadow = first_policy("mode = 'shadow'\n");
        let cluster = cluster_for(&api, &shadow).await;
        let gateway = cluster.gateway(0);
        let advice =
            async || cluster.cli(&format!("policy advice --api {}", cluster.api(0))).await.unwrap();
        let words = async || Vec::from_iter(advice().await.split_whitespace()).join(" ");

        for number in 0..300 {
            post(&cluster, &format!("/healthy/v{number}"), &format!("k{number}"), &[LIVE]).await;
        }
        write(gateway, "/keyless", &[LIVE]).await;
        post(&cluster, "/v1/payments?status=404", "retried", &[LIVE]).await;
        until("it is stored", async || words().await.contains("would have stored: 404")).await;
        post(&cluster, "/v1/payments?status=404", "retried", &[LIVE]).await;

        let counts = "2 executions, 0 replays. Enforcement would have replayed: 1 request";
        until("the retry is counted", async || words().await.contains(counts)).await;
        let printed = advice().await;
        for text in [
            "! POST /keyless (shadow)",
            "predicted for enforcement: retries got a stored 404",
            "more routes. --json lists them",
        ] {
            assert!(words().await.contains(text), "{text}\n{printed}");
        }
        assert!(printed.lines().count() < 80, "{printed}");

        apply(&cluster, &with_admin(&first_policy(""))).await;
        assert!(words().await.contains(counts));
    });
}

#[test]
fn retry_that_runs_again_under_a_new_credential_stands_out() {
    run(async {
        let api = Upstream::start().await;
        let policy = "[auth.passthrough]\ntenant = 'app'\ncredentials = 'stable'\n";
        let cluster = cluster_for(&api, policy).await;
        for (target, credential) in [
            ("/signed", LIVE),
            ("/signed", REFRESHED),
            // Two customers have chosen one key for different orders.
            ("/orders?item=1", LIVE),
            ("/orders?item=2", TEST),
        ] {
            post(&cluster, target, "k", &[credential]).await;
        }
        assert_eq!(attention(&report(&cluster).await), ["POST /signed: repeated"]);
    });
}

#[test]
fn only_the_rows_that_a_user_marks_are_freed() {
    run(async {
        let api = Upstream::start().await;
        let is_routed = Arc::new(AtomicBool::new(false));
        let routed = Arc::clone(&is_routed);
        api.on("/pay", move |_, _| match routed.load(Ordering::SeqCst) {
            true => reply(201, &[], "{}"),
            false => reply(404, &[("content-type", "text/plain")], "404 page not found\n"),
        });
        let cluster = cluster_for(&api, &first_policy(OPERATIONS)).await;
        Admin("ops", cluster.api(0)).features_active().await;

        for key in ["stuck", "has-run", "stuck"] {
            assert_eq!(post(&cluster, "/pay", key, &[LIVE]).await.status, 404);
        }
        is_routed.store(true, Ordering::SeqCst);
        let report = report(&cluster).await;
        assert_eq!(attention(&report), ["POST /pay: replayed-error, stored-no-route"]);

        let commands = report["advice"][0]["commands"].as_str().unwrap();
        shell(&cluster, &format!("{commands} || true")).await;
        let marking = "sed -i '/stuck/s/^/forgotten/' stuck.csv\n#";
        shell(&cluster, &commands.replace('#', marking)).await;
        until("it is paid", async || post(&cluster, "/pay", "stuck", &[LIVE]).await.status == 201)
            .await;
        assert!(post(&cluster, "/pay", "has-run", &[LIVE]).await.is_replay());
    });
}

#[test]
fn diff_after_stray_requests_only_raises_a_timeout() {
    run(async {
        let api = Upstream::start().await;
        api.on("/wp1", |_, _| {
            reply(404, &[("content-type", "text/plain")], "404 page not found\n")
        });
        let slow = OPERATIONS.replace("references = []", "answer_within = '2s'");
        let text = with_admin(&first_policy(&slow));
        let cluster = Setup::single(text.clone(), api.address).start().await;

        post(&cluster, "/wp1", "stray", &[LIVE]).await;
        post(&cluster, "/7", "guest", &[]).await;
        post(&cluster, "/pay?payment_number=1&delay=2100", "slow", &[LIVE]).await;
        until("the slow response has come", async || {
            report(&cluster).await.to_string().contains("slow-response")
        })
        .await;

        // The advice is not about the operations of another policy.
        let file = cluster.folder.path().join("mine.toml");
        fs::write(&file, text.replace("header:Authorization", "header:X-Token")).unwrap();
        let command = format!("policy advice mine.toml --api {}", cluster.api(0));
        assert!(cluster.cli(&command).await.unwrap_err().contains("auth.passthrough.from"));

        fs::write(&file, first_policy(&slow)).unwrap();
        assert!(cluster.cli(&command).await.unwrap().contains("- admin[\"ops\"].role"));

        let saved = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        fs::write(&file, &saved).unwrap();
        let printed = cluster.cli(&command).await.unwrap();
        assert!(printed.contains("+++ b/mine.toml") && !printed.contains("warning"), "{printed}");
        assert_eq!(fs::read_to_string(&file).unwrap(), saved);

        shell(&cluster, "oncegate policy advice mine.toml --diff | git apply").await;
        assert_eq!(fs::read_to_string(&file).unwrap(), saved.replace("'2s'", "\"10s\""));
    });
}

#[test]
fn request_lost_on_a_reused_connection_is_told_from_one_lost_on_a_new_one() {
    run(async {
        let api = Upstream::start().await;
        let mut setup = Setup::single(with_admin(&first_policy("")), api.address);
        setup.gateway = "upstream_idle_timeout = '60s'\n".to_owned();
        let cluster = setup.start().await;
        post(&cluster, "/new?drop=after", "first", &[LIVE]).await;
        post(&cluster, "/fine", "second", &[LIVE]).await;
        post(&cluster, "/reused?drop=before", "third", &[LIVE]).await;

        let expected = [
            "POST /new: refused, unknown-outcome",
            "POST /reused: refused, unknown-outcome, lost-on-reuse",
        ];
        until("both stand out", async || attention(&report(&cluster).await) == expected).await;
        assert!(report(&cluster).await.to_string().contains("upstream_idle_timeout"));
    });
}

#[test]
fn report_proposes_no_setting_for_a_put() {
    run(async {
        let api = Upstream::start().await;
        let cluster = cluster_for(&api, &first_policy("")).await;
        let keyed = [LIVE, ("idempotency-key", "k")];
        send(cluster.gateway(0), Method::PUT, &"/organizers".repeat(6), &keyed, "").await.unwrap();

        let printed =
            cluster.cli(&format!("policy advice --api {}", cluster.api(0))).await.unwrap();
        assert!(printed.contains("ignored-key") && !printed.contains(" = "), "{printed}");
    });
}

#[test]
fn money_route_without_requests_and_reference_that_never_matched_stand_out() {
    run(async {
        let api = Upstream::start().await;
        let money = |route: &str, reference: &str| {
            format!("[[operation]]\nmatch = '{route}'\nmoney = true\nreferences = [{reference}]\n")
        };
        let auth = "[auth.passthrough]\ntenant = 'app'\ncredentials = 'rotating'\n";
        let refunds = money("POST /refunds", "'/order', 'query:order'");
        let wrong = [auth, &money("POST /payments", "'query:order'"), &refunds].concat();
        let cluster = cluster_for(&api, &wrong).await;
        Admin("ops", cluster.api(0)).features_active().await;
        for target in ["/api/payments?order=1", "/refunds", "/refunds?order=1"] {
            post(&cluster, target, target, &[LIVE]).await;
        }

        let command = format!("policy advice --api {}", cluster.api(0));
        let printed = cluster.cli(&command).await.unwrap();
        let words = Vec::from_iter(printed.split_whitespace()).join(" ");
        for text in [
            "2 routes need attention",
            "unmatched-reference: no request had /order (2 checked)",
            "! POST /payments (money) 0 requests. - idle-money-route: no request has matched this \
             route, but some went to POST /api/payments.",
        ] {
            assert!(words.contains(text), "{text}\n{printed}");
        }

        let routes = ["POST /api/payments", "POST /refunds"].map(|it| money(it, "'query:order'"));
        apply(&cluster, &with_admin(&(auth.to_owned() + &routes.concat()))).await;
        for target in ["/api/payments?order=2", "/refunds?order=2"] {
            assert_eq!(post(&cluster, target, target, &[LIVE]).await.status, 201);
        }
        let printed = cluster.cli(&command).await.unwrap();
        assert!(printed.contains("Nothing in these requests needs attention"), "{printed}");
    });
}

#[test]
fn verify_says_that_a_key_waits_for_an_operator_only_if_it_never_expires() {
    run(async {
        let api = Upstream::start().await;
        let policy = first_policy(OPERATIONS);
        let check = |path| verify(api.address, &policy, path, &[AS_LIVE]);
        let (payment, note) = tokio::join!(check("/pay"), check("/notes"));
        line(&payment, "gateway dies", "would wait for an operator");
        line(&note, "gateway dies", "would be blocked until its key expires");
        assert!(!note.to_string().contains("an operator"), "{note:#}");
    });
}
