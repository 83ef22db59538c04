//! The certificates of `cluster init` and `certificate.sh`, and renewals that go wrong.

use std::fs;
use std::path::Path;
use std::process::Command;

use http::Method;
use rcgen::{CertificateParams, KeyPair, date_time_ymd};

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::send;
use crate::support::policy::{admin, policy};
use crate::support::{run, until};

/// Runs a shell command in `folder`. The error is its diagnostics.
fn shell(folder: &Path, command: &str) -> Result<(), String> {
    let output = Command::new("sh").args(["-ec", command]).current_dir(folder).output().unwrap();
    let diagnostics = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() { Ok(()) } else { Err(diagnostics) }
}

/// A single node that uses the certificate which `cluster init` has written to "init".
async fn prepare() -> Cluster {
    let rules = policy(&["a"], &admin("ops", "operator"));
    let gateway = "tls = { cert_file = 'node-1.pem', key_file = 'node-1.key' }\n[peer_tls]\n\
                   cert_file = 'node-1.pem'\nkey_file = 'node-1.key'\nca_file = 'ca.pem'\n";
    let setup = Setup::single(rules, ([127, 0, 0, 1], 9).into());
    let cluster = Setup { gateway: gateway.to_owned(), ..setup }.prepare();
    let init = format!("cluster init a --folders --dir init --node {}=eu", cluster.nodes[0].peer);
    cluster.cli(&init).await.unwrap();
    shell(cluster.folder.path(), "cp init/node-1/node-1.* init/ca.pem .").unwrap();
    cluster
}

async fn await_refusal(cluster: &Cluster, expected: u8) {
    until("the metric shows whether the file is refused", async || {
        let metrics = send(cluster.api(0), Method::GET, "/metrics", &[], "").await.unwrap();
        metrics.text().contains(&format!("node-1.pem\"}} {expected}\n"))
            && !metrics.text().contains(&format!("node-1.pem\"}} {}\n", 1 - expected))
    })
    .await;
}

#[test]
#[ignore = "needs OpenSSL"]
fn node_keeps_its_certificate_until_a_replacement_can_work() {
    run(async {
        let mut cluster = prepare().await;
        assert!(cluster.cli("config check 1.toml").await.unwrap().contains("fine"));
        cluster.start(0, &[]);
        cluster.ready().await;

        let host = cluster.nodes[0].peer.ip();
        let elsewhere = "mkdir other; cd other; ../init/certificate.sh --new-ca";
        for (issue, flaw) in [
            ("cd init; ./certificate.sh node-1 wrong.example".to_owned(), "does not name the host"),
            (format!("{elsewhere} node-1 {host}"), "is not signed by a CA"),
        ] {
            shell(cluster.folder.path(), &format!("{issue}; mv node-1.* ..")).unwrap();
            let checked = cluster.cli("config check 1.toml").await.unwrap_err();
            assert!(checked.contains(flaw), "{checked}");
            until("both the peer port and the gateway refuse it", async || {
                cluster.log(0).matches(flaw).count() == 2
            })
            .await;
            await_refusal(&cluster, 1).await;
        }

        let renew = format!("cd init; ./certificate.sh node-1 {host}; mv node-1.* ..");
        shell(cluster.folder.path(), &renew).unwrap();
        await_refusal(&cluster, 0).await;
        cluster.cli("cluster backup copy --config 1.toml").await.unwrap();
    });
}

#[test]
#[ignore = "needs OpenSSL"]
fn certificates_last_twenty_years_and_the_script_guards_their_ca() {
    run(async {
        let cluster = prepare().await;
        let folder = cluster.folder.path().join("init");
        let verifies_at = |file: &str, offset: i64| {
            let time = format!("-attime $(($(date +%s) + {offset}))");
            shell(&folder, &format!("openssl verify -CAfile ca.pem {time} {file}")).unwrap();
        };
        shell(&folder, "./certificate.sh new new.example; ./certificate.sh --extend-ca").unwrap();
        for file in ["node-1/node-1.pem", "new.pem"] {
            verifies_at(file, -3600);
            verifies_at(file, 21 * 365 * 86_400);
        }

        for (command, expected) in [
            ("mkdir empty; cd empty; ../certificate.sh a a.example", "--new-ca"),
            ("./certificate.sh --new-ca", "already has"),
        ] {
            let error = shell(&folder, command).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        assert_eq!(fs::read_dir(folder.join("empty")).unwrap().count(), 0);

        let key = KeyPair::generate().unwrap();
        let mut expired = CertificateParams::default();
        expired.not_after = date_time_ymd(2001, 1, 1);
        fs::write(folder.join("ca.pem"), expired.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(folder.join("ca.key"), key.serialize_pem()).unwrap();
        let error = shell(&folder, "./certificate.sh late late.example").unwrap_err();
        assert!(error.contains("has expired") && !folder.join("late.pem").exists(), "{error}");
    });
}
