//! Certificate expiry in the metrics, the status, the log and `config check`.

use std::fs;

use rcgen::{CertificateParams, KeyPair, date_time_ymd};

use super::*;
use crate::support::cluster::Setup;
use crate::support::policy::{admin, policy};
use crate::support::run;

const FILES: [&str; 7] =
    ["leaf", "clients", "upstream-ca", "upstream", "peer", "peer-ca", "reconciler"];

const SETTINGS: &str = r#"upstream = "https://127.0.0.1:9"
upstream_ca_file = "upstream-ca.pem"
upstream_cert_file = "upstream.pem"
upstream_key_file = "upstream.key"
tls = { cert_file = "leaf.pem", key_file = "leaf.key", client_ca_file = "clients.pem" }
[peer_tls]
cert_file = "peer.pem"
key_file = "peer.key"
ca_file = "peer-ca.pem"
[reconciler]
ca_file = "reconciler.pem"
"#;

/// Writes `NAME.pem` and `NAME.key`, which expire when `year` begins. Returns that Unix time.
pub(super) fn issue(cluster: &Cluster, name: &str, year: i32) -> i64 {
    let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
    params.not_after = date_time_ymd(year, 1, 1);
    let file = cluster.folder.path().join(name);
    fs::write(file.with_extension("key"), key.serialize_pem()).unwrap();
    fs::write(file.with_extension("pem"), params.self_signed(&key).unwrap().pem()).unwrap();
    params.not_after.unix_timestamp()
}

async fn reports(cluster: &Cluster, name: &str, expires: i64) -> bool {
    scrape(cluster.api(0)).await.contains(&format!("/{name}.pem\"}} {expires}\n"))
}

#[test]
fn expiry_follows_the_certificates_in_use() {
    run(async {
        let operators = policy(&["a"], &admin("ops", "operator"));
        let mut cluster = Setup::single(operators, ([127, 0, 0, 1], 9).into()).prepare();
        let [old, ..] = FILES.map(|name| issue(&cluster, name, 2001));
        cluster.start_with_upstreams(0, SETTINGS);
        cluster.ready().await;
        issue(&cluster, "issuer", 2001);
        let auth = "[auth.forward]\nurl = 'https://127.0.0.1:9'\nca_file = 'issuer.pem'\n\
                    tenant = 'a'\ncaller_header = 'X-User'\n";
        fs::write(cluster.folder.path().join("auth.toml"), policy(&["a"], auth)).unwrap();
        let checked = cluster.cli("config check 1.toml auth.toml").await.unwrap_err();
        assert!(checked.contains("peer.pem is not signed by a CA"), "{checked}");
        let warning = |name| format!("a certificate in {name}.pem expired at 2001-01-01 00:00:00");
        assert!(checked.contains(&warning("issuer")), "{checked}");
        for name in FILES {
            assert!(reports(&cluster, name, old).await, "{name}");
            assert!(checked.contains(&warning(name)), "{checked}");
        }

        let command = format!("cluster status --api {}", cluster.api(0));
        let status_names = async |name: &str| {
            let line = format!("/{name}.pem of node 1 is valid until 2001-01-01");
            cluster.cli(&command).await.unwrap().contains(&line)
        };
        cluster.logged(0, "a certificate expires soon or has expired").await;
        until("the status warns", async || status_names("leaf").await).await;

        // A certificate with the wrong key is not loaded.
        let new = issue(&cluster, "other", 4000);
        let file = |name: &str| cluster.folder.path().join(name);
        fs::rename(file("other.pem"), file("leaf.pem")).unwrap();
        until("the reload fails", async || cluster.log(0).contains("cannot load")).await;
        assert!(reports(&cluster, "leaf", old).await);

        assert_eq!(FILES.map(|name| issue(&cluster, name, 4000)), [new; 7]);
        for name in ["leaf", "clients", "upstream", "peer", "peer-ca"] {
            until(name, async || reports(&cluster, name, new).await).await;
        }
        until("the warning ends", async || !status_names("leaf").await).await;
        assert!(reports(&cluster, "upstream-ca", old).await, "this file needs a restart");
        let checked = cluster.cli("config check 1.toml").await.unwrap_err();
        assert!(!checked.contains("certificate-expiry"), "{checked}");
    });
}
