//! What the CLI writes to a terminal: escaped text, progress bars and completions.

use std::fs;
use std::process::Command;

use http::Response;
use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::Order;
use crate::support::policy::{admin, policy};
use crate::support::upstream::{Upstream, whole};
use crate::support::{run, tools, until};

const BINARY: &str = env!("CARGO_BIN_EXE_oncegate");
const TEXT: &str = "<b>\u{1b}[2J\u{9b}\u{202e}\nforged";

fn assert_escaped(output: &str) {
    assert!(output.contains("202e"), "{output}");
    assert!(!output.contains(['\u{1b}', '\u{9b}', '\u{202e}']), "{output:?}");
    assert!(!output.contains("\nforged"), "{output}");
}

#[test]
fn control_characters_are_escaped_in_tables_json_errors_and_logs() {
    run(async {
        let upstream = Upstream::start().await;
        let name = "<b>\u{9b}\u{202e}";
        let operation = format!(
            "[[operation]]\nname = '<b>'\nmatch = 'POST /orders'\nnatural_key = ['/{name}']\n"
        );
        let policy = policy(&["a"], &(admin("ops", "operator") + &operation));
        let mut cluster = Setup::single(policy.clone(), upstream.address).prepare();
        let file = cluster.folder.path().join("1.toml");
        let config = fs::read_to_string(&file).unwrap();
        fs::write(&file, config.replace("eu-west", "eu\u{202e}")).unwrap();
        fs::write(file.with_file_name("bad.toml"), format!("{} = 1\n{policy}", json!(TEXT)))
            .unwrap();
        for format in ["text", "json"] {
            cluster.start(0, &["--log", format, "--access-log"]);
            cluster.ready().await;
            let body = json!({ name: format!("{name}{format}") }).to_string();
            Order::new("k").path("/orders?drop=after").body(&body).post(cluster.gateway(0)).await;
            assert_eq!(cluster.stop(0).await, Some(0));
            assert_escaped(&cluster.log(0));
        }
        cluster.start(0, &[]);
        cluster.ready().await;
        let call =
            async |it: &str| cluster.cli(&format!("{it} --api {}", cluster.api(0))).await.unwrap();
        until("a record is listed", async || call("records list").await.contains("202e")).await;
        for command in ["cluster status", "records list", "policy show"] {
            assert_escaped(&call(command).await);
            assert_escaped(&call(&format!("{command} --json")).await);
        }
        let status: Value = call("cluster status --json").await.parse().unwrap();
        assert_eq!(status["nodes"][0]["region"], "eu\u{202e}");
        let shown: toml::Table = call("policy show").await.parse().unwrap();
        assert_eq!(shown, policy.parse().unwrap());
        for format in ["markdown", "json", "openapi"] {
            assert_escaped(&cluster.cli(&format!("terms policy.toml --{format}")).await.unwrap());
        }
        assert!(cluster.cli("terms policy.toml").await.unwrap().contains("`/<b>"));
        for failing in ["config check bad.toml", &format!("terms {TEXT}"), name] {
            assert_escaped(&cluster.cli(failing).await.unwrap_err());
        }
    });
}

#[test]
fn probe_escapes_the_responses_that_it_quotes() {
    run(async {
        let upstream = Upstream::start().await;
        let ledger = upstream.clone();
        upstream.on("/orders", move |number, request| {
            let (status, body) = match ledger.executions(&request.key) {
                1 => (201, json!({ "n": number })),
                _ => (409, json!({ "code": TEXT })),
            };
            Response::builder().status(status).body(whole(body.to_string())).unwrap()
        });
        let cluster = Setup::single(String::new(), upstream.address).prepare();
        for format in ["", " --json"] {
            let probe =
                format!("probe http://{}/orders --accept-effects{format}", upstream.address);
            assert_escaped(&cluster.cli(&probe).await.unwrap_or_else(|output| output));
        }
    });
}

/// Runs a command in the cluster's folder, and returns all of its output.
fn output(cluster: &Cluster, command: &mut Command) -> String {
    command.current_dir(&cluster.folder).env("TERM", "xterm").env("ONCEGATE_TOKEN", "ops");
    let output = command.env_remove("NO_COLOR").output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
#[ignore = "needs script(1)"]
fn progress_is_drawn_only_on_a_terminal() {
    let script = tools::program("script");
    let assert_draws = |cluster: &Cluster, arguments: &str, bar: &str, result: &str| {
        let line = format!("'{BINARY}' {arguments}");
        let text = output(cluster, Command::new(&script).args(["-qec", &line, "/dev/null"]));
        // The result follows the last erasure of the bar.
        let (bars, rest) = text.rsplit_once("\x1b[2K").unwrap_or_default();
        assert!(bars.contains(bar) && rest.contains(result), "{text:?}");
    };
    run(async {
        let upstream = Upstream::start().await;
        let setup = || Setup::single(policy(&["a"], &admin("ops", "operator")), upstream.address);
        let (mut old, new) = tokio::join!(setup().start(), setup().start());
        let line = json!({
            "tenant": "a", "operation": "job", "key": "k", "response": { "status": 200 },
            "expires_at": "2000-01-01T00:00:00Z",
        });
        fs::write(old.folder.path().join("keys"), line.to_string()).unwrap();
        let api = old.api(0);
        assert_draws(&old, &format!("records import keys --api {api}"), "importing [", "imported");
        let backup = "cluster backup copy --config 1.toml";
        assert_draws(&old, backup, "/3 shards", "copied: ");
        let piped = output(&old, Command::new(BINARY).args(backup.split(' ')));
        assert!(piped.starts_with("copied: ") && !piped.contains(['\x1b', '\r']), "{piped:?}");
        let copy = old.folder.path().join("copy");
        let restore = format!("cluster restore '{}' --config 1.toml", copy.display());
        assert_draws(&new, &restore, "restoring [", "restored: ");
        let joining = old.add_slot();
        let peer = old.nodes[joining].peer;
        let add = format!("cluster add-node --id 2 --addr {peer} --region r --wait 1s --api {api}");
        assert_draws(&old, &add, "shards moved", "node 2");
    });
}

#[test]
#[ignore = "needs script(1)"]
fn records_get_prints_json_even_on_a_terminal() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &admin("ops", "operator"));
        let cluster = Setup::single(policy, upstream.address).start().await;
        Order::new("k").post(cluster.gateway(0)).await;

        let line = format!(
            "'{BINARY}' records get --tenant a --operation 'POST /orders' --key k --api {}",
            cluster.api(0)
        );
        let mut script = Command::new(tools::program("script"));
        let text = output(&cluster, script.args(["-qec", &line, "/dev/null"]));
        assert!(text.parse::<Value>().is_ok_and(|record| record["key"] == "k"), "{text}");
    });
}

#[test]
fn removing_the_last_admin_warns_a_script() {
    run(async {
        let upstream = Upstream::start().await;
        let with_admin = policy(&["a"], &admin("ops", "operator"));
        let cluster = Setup::single(with_admin.clone(), upstream.address).start().await;
        fs::write(cluster.folder.path().join("with.toml"), with_admin).unwrap();
        fs::write(cluster.folder.path().join("without.toml"), policy(&["a"], "")).unwrap();

        let api = format!("--api {}", cluster.api(0));
        for (command, warns) in [
            (format!("check with.toml {api}"), false),
            (format!("check without.toml {api}"), true),
            (format!("apply without.toml {api}"), true),
            ("apply with.toml --config 1.toml --revive-credentials".to_owned(), false),
        ] {
            let printed = cluster.cli(&format!("policy {command} --json")).await.unwrap();
            assert_eq!(printed.contains("last-admin"), warns, "{command}: {printed}");
            assert_eq!(printed.contains("--config oncegate.toml"), warns, "{printed}");
        }
    });
}

#[test]
#[ignore = "needs script(1)"]
fn removing_the_last_admin_on_a_terminal_needs_a_yes() {
    let script = tools::program("script");
    run(async {
        let upstream = Upstream::start().await;
        let with_admin = policy(&["a"], &admin("ops", "operator"));
        let cluster = Setup::single(with_admin, upstream.address).start().await;
        fs::write(cluster.folder.path().join("without.toml"), policy(&["a"], "")).unwrap();

        let api = format!("--api {}", cluster.api(0));
        for (access, answer, is_applied) in
            [(&*api, "", false), ("--config 1.toml", "no", false), (&api, "y", true)]
        {
            let line = format!("'{BINARY}' policy apply without.toml {access}");
            let mut shell = Command::new("sh");
            shell.args(["-c", r#"echo "$1" | "$0" -qc "$2" /dev/null"#]).arg(&script);
            let text = output(&cluster, shell.args([answer, &line]));
            assert!(text.contains("Apply it anyway?"), "{text}");
            assert_eq!(cluster.cli(&format!("policy show {api}")).await.is_err(), is_applied);
        }
    });
}

#[test]
fn record_is_read_by_a_value_that_no_other_has() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &admin("ops", "operator"));
        let cluster = Setup::single(policy, upstream.address).start().await;
        for (key, path) in [("one", "/orders"), ("two", "/orders"), ("two", "/refunds")] {
            Order::new(key).path(path).post(cluster.gateway(0)).await;
        }
        let records =
            async |it: &str| cluster.cli(&format!("records {it} --api {}", cluster.api(0))).await;

        let summary = records("show one").await.unwrap();
        assert!(summary.starts_with("key            one\n"), "{summary}");
        for command in ["get one", "show one --json"] {
            assert_eq!(records(command).await.unwrap().parse::<Value>().unwrap()["key"], "one");
        }
        assert!(records("show two").await.unwrap_err().contains("several records match"));
        let absent = records("get three").await.unwrap_err();
        assert!(absent.contains("no record has") && absent.contains("may still have run"));
        assert!(records("get one --record r").await.unwrap_err().contains("cannot be used with"));
    });
}

#[test]
fn bash_completes_commands_and_flags() {
    for (words, expected) in [("cluster back", "backup\n"), ("serve --acc", "--access-log\n")] {
        let script = format!(
            "source <(\"$0\" completions bash); COMP_WORDS=(oncegate {words}); COMP_CWORD=2; \
             _oncegate oncegate ${{COMP_WORDS[2]}} ${{COMP_WORDS[1]}}; echo \"${{COMPREPLY[@]}}\""
        );
        let output = Command::new("bash").args(["-c", &script, BINARY]).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{output:?}");
    }
}
