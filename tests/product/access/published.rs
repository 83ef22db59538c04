//! The credentials that the manual prints work only under `oncegate dev`.

use http::Method;

use crate::support::cluster::Setup;
use crate::support::http::send;
use crate::support::run;
use crate::support::upstream::Upstream;

const DEV_POLICY: &str = include_str!("../../../src/cli/dev/dev.toml");
const PASSTHROUGH: &str = include_str!("../../../src/cli/dev/passthrough.toml");

#[test]
fn serve_rejects_them_and_does_not_pass_them_through() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = [DEV_POLICY, PASSTHROUGH].concat();
        let cluster = Setup::single(policy, upstream.address).start().await;
        let post = async |address, path, token: &str| {
            let authorization = format!("Bearer {token}");
            let headers = [
                ("authorization", authorization.as_str()),
                ("content-type", "application/json"),
                ("idempotency-key", "k"),
            ];
            send(address, Method::POST, path, &headers, "{}").await.unwrap()
        };

        for (address, path, token) in [
            (cluster.gateway(0), "/orders", "dev"),
            (cluster.api(0), "/v1/claims", "dev"),
            (cluster.api(0), "/v1/admin/policy", "dev-admin"),
        ] {
            let response = post(address, path, token).await;
            assert_eq!(response.status, 401, "{path}: {response:?}");
            assert!(response.text().contains("hash-key --generate"), "{path}: {response:?}");
        }
        assert!(upstream.ledger().is_empty());
        assert_eq!(post(cluster.gateway(0), "/orders", "alice").await.status, 201);
        cluster.logged(0, "printed in oncegate's manual").await;
    });
}
