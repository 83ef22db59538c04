//! Data directories as containers get them: in memory, or owned by another user.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};

use http::Method;

use super::Host;
use crate::support::http::{Order, send};
use crate::support::upstream::Upstream;
use crate::support::{run, tools};

/// Like the users that OpenShift assigns, it has no name.
const USER: u32 = 1_000_680_000;

#[test]
#[ignore = "needs root"]
fn tmpfs_is_named_in_the_log_the_status_and_a_metric() {
    run(async {
        let host = Host::new(&Upstream::start().await);
        fs::create_dir_all(host.path("volume/data")).unwrap();
        let node = host.spawn_by_script(
            r#"exec unshare -m sh -ec 'mount -t tmpfs none volume/data; exec "$0" serve' "$0""#,
        );
        node.ready().await;

        node.logs("volume/data is on tmpfs").await;
        assert_eq!(host.status().await["nodes"][0]["ephemeral_storage"], "tmpfs");
        assert!(host.cli("cluster status").await.contains("of node 1 is on tmpfs"));

        let api = fs::read_to_string(host.path("volume/api-address")).unwrap().parse().unwrap();
        let metrics = send(api, Method::GET, "/metrics", &[], "").await.unwrap().text();
        assert!(metrics.contains(r#"oncegate_data_dir_ephemeral{storage="tmpfs"} 1"#), "{metrics}");
    });
}

#[test]
#[ignore = "needs root"]
fn arbitrary_user_runs_on_a_volume_of_its_group_and_is_told_what_to_chown() {
    run(async {
        let host = Host::new(&Upstream::start().await);
        let chmod = |name, mode| fs::set_permissions(host.path(name), Permissions::from_mode(mode));
        fs::create_dir(host.path("volume")).unwrap();
        chmod("", 0o755).unwrap();
        chmod("volume", 0o755).unwrap();

        // The user may be unable to reach the checkout, so it runs an open file.
        let script = format!(
            r#"exec {} --reuid={USER} --regid=0 --clear-groups /proc/self/fd/3 serve 3<"$0""#,
            tools::program("setpriv").display()
        );
        let assert_explains = async |name: &str| {
            let mut node = host.spawn_by_script(&script);
            assert!(!node.succeeded().await);
            for words in [
                format!("runs as user {USER} and group 0"),
                format!("{name} is owned by user 0"),
                format!("`chown -R {USER}:0 {}`", host.path("volume").display()),
            ] {
                assert!(node.log().contains(&words), "no {words:?}");
            }
        };
        assert_explains("volume").await;

        chmod("volume", 0o775).unwrap();
        let node = host.spawn_by_script(&script);
        node.ready().await;
        assert_eq!(Order::new("k").deliver(node.gateway).await.status, 201);
        node.stop().await;

        for name in ["peer-port", "data", "data/node", "data/wal", "data/records"] {
            let path = host.path("volume").join(name);
            chown(&path, Some(0), None).unwrap();
            assert_explains(name).await;
            chown(&path, Some(USER), None).unwrap();
        }
        let node = host.spawn_by_script(&script);
        node.ready().await;
        assert!(Order::new("k").deliver(node.gateway).await.is_replay());
    });
}
