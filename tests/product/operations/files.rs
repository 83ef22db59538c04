//! Input files as editors, shells and databases save them.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::json;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::Order;
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, tools};

fn rules() -> String {
    policy(&["a"], &admin("ops", "operator"))
}

/// `text` as Notepad and PowerShell save it.
fn windows_forms(text: &str) -> [Vec<u8>; 2] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [text.encode_utf16().flat_map(u16::to_le_bytes).collect(), text.into_bytes()]
}

fn write(cluster: &Cluster, name: &str, bytes: impl AsRef<[u8]>) {
    fs::write(cluster.folder.path().join(name), bytes).unwrap();
}

#[test]
fn files_with_a_byte_order_mark_work_like_clean_ones() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(format!("\u{feff}{}", rules()), upstream.address).start().await;
        let api = format!("--api {} --token-file token", cluster.api(0));
        for (form, expires_at) in
            [(0, json!("2127-01-31T12:00:00+02:00")), (1, json!(4957063200u64))]
        {
            let order = Order::new(&format!("imported-{form}"));
            let line = json!({
                "tenant": "a", "operation": format!("POST {}", order.path), "key": order.key,
                "any_request": true, "expires_at": expires_at,
                "response": { "status": 201, "json": "café" },
            });
            write(&cluster, "token", &windows_forms("ops\n")[form]);
            // Two exports that were joined, each with its mark.
            let exports = ["\n".to_owned(), format!("{line}\n\n")];
            let exports = exports.map(|export| windows_forms(&export)[form].clone());
            write(&cluster, "keys", exports.concat());
            write(&cluster, "next.toml", &windows_forms(&rules())[form]);
            cluster.cli(&format!("records import keys {api}")).await.unwrap();
            cluster.cli(&format!("policy apply next.toml {api}")).await.unwrap();
            assert_eq!(order.post(cluster.gateway(0)).await.json(), "café");
        }
        // An earlier release, or another client, may have stored the mark with the policy.
        assert_eq!(cluster.apply(0, &format!("\u{feff}{}", rules()), false).await.status, 200);
        write(&cluster, "shown.toml", cluster.cli(&format!("policy show {api}")).await.unwrap());
        cluster.cli("config check shown.toml").await.unwrap();

        write(&cluster, "keys", b"{\"key\":\"caf\xe9\"}\n");
        let error = cluster.cli(&format!("records import keys {api}")).await.unwrap_err();
        assert!(error.contains("line 1: it is not valid UTF-8"), "{error}");
        for (file, text, cause) in [
            ("keys", "[\n{}\n]", "JSON array"),
            ("keys", "PK\x03\x04\x14\0\n\0\n", "is a workbook"),
            ("keys", "{\0}\0\n\0{\0}\0\n\0", "another encoding"),
            ("token", "\n", "is empty"),
        ] {
            write(&cluster, file, text);
            let error = cluster.cli(&format!("records import keys {api}")).await.unwrap_err();
            assert!(error.contains(cause) && !error.contains("line 2"), "{error}");
        }
    });
}

#[test]
fn damaged_files_are_refused_before_any_row_applies() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(rules(), upstream.address).start().await;
        let api = format!("--api {}", cluster.api(0));
        let resolve = format!("records resolve --file rows --dry-run {api}");
        let refusal = async |command: &str, bytes: &[u8]| {
            write(&cluster, "rows", bytes);
            cluster.cli(command).await.unwrap_err()
        };

        let table = "record,fence,verdict,reason\nAQ,1,,ask \u{fffd}\nAg,2,,paid 💳";
        let [utf16, utf8] = windows_forms(table);
        for valid in [&utf16, &utf8] {
            // This complaint comes after every row has been read.
            let error = refusal(&resolve, valid).await;
            assert!(error.contains("no row has a \"verdict\""), "{error}");
        }

        let reason = utf16.windows(4).position(|bytes| bytes == b"a\0s\0").unwrap();
        let (before, after) = utf16.split_at(reason);
        for damaged in [
            &utf16[..utf16.len() - 1],
            &utf16[..utf16.len() - 2],
            &[before, &after[1..]].concat(),
            &[before, b"\x3d\xd8", after].concat(),
            &[before, b"\xb3\xdc", after].concat(),
        ] {
            for command in [&resolve, &format!("records import rows {api}"), "config check rows"] {
                let error = refusal(command, damaged).await;
                assert!(error.contains("UTF-16 text is damaged"), "{command}: {error}");
            }
        }

        let error = refusal(&resolve, table.replace("ask", "\"ask").as_bytes()).await;
        assert!(error.contains("line 2: a quote is never closed"), "{error}");
    });
}

#[test]
fn a_backup_can_use_the_root_of_a_file_system() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(rules(), upstream.address).start().await;
        let lost_and_found = cluster.folder.path().join("volume/lost+found");
        fs::create_dir_all(&lost_and_found).unwrap();
        cluster.cli("cluster backup volume --config 1.toml").await.unwrap();
        assert!(lost_and_found.exists());
    });
}

/// A PostgreSQL server that listens on a Unix socket in its own directory.
struct Postgres {
    programs: PathBuf,
    directory: tempfile::TempDir,
}

impl Postgres {
    fn start() -> Self {
        // Debian keeps the server's programs off the search path.
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten();
        let initdb =
            versions.map(|it| it.unwrap().path().join("bin/initdb")).find(|it| it.exists());
        let programs =
            initdb.unwrap_or_else(|| tools::program("initdb")).parent().unwrap().to_owned();
        let server = Self { programs, directory: tempfile::tempdir().unwrap() };
        fs::set_permissions(&server.directory, fs::Permissions::from_mode(0o777)).unwrap();
        server.run("initdb", &["--no-sync", "--no-locale", "-E", "UTF8", "-U", "postgres"], "");
        let options = format!("-h '' -k {}", server.directory.path().display());
        server.run("pg_ctl", &["start", "--log", "log", "-o", &options], "");
        server
    }

    fn run(&self, program: &str, arguments: &[&str], input: &str) -> Vec<u8> {
        let directory = self.directory.path();
        let mut command = Command::new(self.programs.join(program));
        command.args(arguments).current_dir(directory).env("PGHOST", directory);
        command.envs([("PGDATA", "data"), ("PGUSER", "postgres"), ("PGTZ", "Asia/Kolkata")]);
        if directory.metadata().unwrap().uid() == 0 {
            // PostgreSQL refuses to run as root.
            command.uid(65534).gid(65534);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success() || std::thread::panicking(), "{output:?}");
        output.stdout
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.run("pg_ctl", &["stop", "--mode", "immediate"], "");
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_postgresql_export_of_the_migration_guide_is_replayed() {
    let postgres = Postgres::start();
    let guide = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/guides/migration.md");
    let guide = fs::read_to_string(guide).unwrap();
    let sql: Vec<_> =
        guide.split("```sql").skip(1).map(|it| it.split("```").next().unwrap()).collect();
    let response = json!({ "note": "a \"quoted\" \\ line\nand café ".repeat(10) }).to_string();
    let rows = format!(
        "INSERT INTO idempotency_keys VALUES
         ('a', 'done', 'POST', '/orders', '{{\"b\":1,\"a\":2}}', 201, '{response}', now()),
         ('a', 'old', 'POST', '/orders', '{{}}', 201, '{{}}', now() - interval '2 days'),
         ('a', 'running', 'POST', '/orders', '{{}}', NULL, NULL, now());"
    );
    let flags = "-XqAt -v ON_ERROR_STOP=1 -v FETCH_COUNT=1000";
    assert!(guide.contains(flags));
    let flags: Vec<_> = flags.split(' ').collect();
    let export = postgres.run("psql", &flags, &[sql[0], &rows, sql[1]].concat());
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(rules(), upstream.address).start().await;
        write(&cluster, "keys.ndjson", export);
        let import = format!("records import keys.ndjson --api {}", cluster.api(0));
        let summary = cluster.cli(&import).await.unwrap();
        assert_eq!(summary.trim(), "1 imported, 1 already expired, 0 rejected");
        let order = Order::new("done").path("/orders").body(r#"{"b":1,"a":2}"#);
        assert_eq!(order.post(cluster.gateway(0)).await.text(), response);
        assert_eq!(order.body("{}").post(cluster.gateway(0)).await.status, 422);
        assert_eq!(upstream.executions("done"), 0);
    });
}
