//! After a refused edit, a node keeps clients out only while the cluster lacks a restriction.

use super::*;

async fn until_refused(cluster: &Cluster, node: usize, reason: &str) {
    until(&format!("/readyz reports {reason:?}"), async || {
        let ready = send(cluster.api(node), Method::GET, "/readyz", &[], "").await;
        ready.is_ok_and(|ready| ready.status == 503 && ready.text().contains(reason))
    })
    .await;
}

/// Runs a `cluster` command on a node.
async fn ask(cluster: &Cluster, node: usize, command: &str) -> Result<String, String> {
    cluster.cli(&format!("cluster {command} --api {}", cluster.api(node))).await
}

#[test]
fn all_nodes_serve_the_active_policy_after_a_refused_route() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::new(of(&["a"]), upstream.address).start().await;
        apply(&cluster, &(of(&["a"]) + &retention(7)), "").await.unwrap();

        fs::write(cluster.folder.path().join("policy.toml"), of(&["a"]) + REFUNDS).unwrap();
        (0..3).for_each(|node| cluster.kill(node));
        (0..3).for_each(|node| cluster.start(node, &[]));
        cluster.ready().await;
        for node in 0..3 {
            assert!(replays(&cluster, node).await);
            assert_eq!(gauge(&cluster, node, UNAPPLIED).await, Some(1));
            cluster.logged(node, "would undo changes to defaults.retention").await;
        }
        assert_eq!(version(&cluster).await, 2);

        // The corrected file is applied, and gives the other hosts what they wanted too.
        restart_until_ready(&mut cluster, 0, &(of(&["a"]) + &retention(7) + REFUNDS)).await;
        assert_eq!(version(&cluster).await, 3);
        for node in 0..3 {
            let has_ended = async || gauge(&cluster, node, UNAPPLIED).await == Some(0);
            until("the alert ends", has_ended).await;
        }
    });
}

#[test]
fn refusing_node_shows_in_the_gauge_the_status_and_safe_to_stop() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::new(of(&["a", "b"]), upstream.address).start().await;
        apply(&cluster, &(of(&["a", "b"]) + &retention(7)), "").await.unwrap();
        for node in [1, 2] {
            restart(&mut cluster, node, &of(&["a"])).await;
            until_refused(&cluster, node, "would undo").await;
        }

        // Those two still vote, so the third serves, and either may restart with a corrected file.
        ask(&cluster, 0, "safe-to-stop --id 2 --wait 30s").await.unwrap();
        for node in [0, 1] {
            let risk = ask(&cluster, node, "safe-to-stop --id 1").await.unwrap_err();
            assert!(risk.contains("node 3 serves no clients"), "{risk}");
            until("the status names both nodes", async || {
                let status = ask(&cluster, node, "status").await.unwrap();
                status.matches(" serves no clients\n").count() == 2
                    && status.contains("NOT SERVING: node 3 serves no clients, because its policy")
            })
            .await;
        }
        assert_eq!(gauge(&cluster, 1, "oncegate_ready").await, Some(0));
        assert_eq!(status(&cluster, 0, "a").await, 201);

        // Any policy without the key will do.
        apply(&cluster, &(of(&["a", "c"]) + &retention(7)), "").await.unwrap();
        cluster.ready().await;
        assert_eq!(status(&cluster, 1, "b").await, 401);
        ask(&cluster, 1, "safe-to-stop --id 1 --wait 30s").await.unwrap();
        until("the gauge follows", async || gauge(&cluster, 1, "oncegate_ready").await == Some(1))
            .await;
    });
}

#[test]
fn refused_end_of_shadow_mode_keeps_clients_out() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(of(&["a"]), upstream.address).start().await;
        edit_and_apply(&cluster, &(of(&["a"]) + SHADOW)).await;
        apply(&cluster, &(of(&["a", "b"]) + SHADOW), "").await.unwrap();

        // A second start does not wear the refusal down.
        for _ in 0..2 {
            restart(&mut cluster, 0, &of(&["a"])).await;
            until_refused(&cluster, 0, "would undo changes to tenant").await;
        }
        apply(&cluster, &(of(&["a", "b"]) + REFUNDS), "").await.unwrap();
        cluster.ready().await;
        assert!(replays(&cluster, 0).await);
    });
}

#[test]
fn file_that_a_node_has_served_without_is_no_new_edit() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(of(&["a", "b"]), upstream.address).start().await;
        apply(&cluster, &(of(&["a"]) + &retention(7)), "").await.unwrap();
        let refused = of(&["a"]) + REFUNDS;
        restart_until_ready(&mut cluster, 0, &refused).await;

        // The file lacks the key that an operator now brings back.
        apply(&cluster, &of(&["a", "b"]), " --revive-credentials").await.unwrap();
        restart_until_ready(&mut cluster, 0, &refused).await;
        assert_eq!(status(&cluster, 0, "b").await, 201);
        assert_eq!(gauge(&cluster, 0, UNAPPLIED).await, Some(1));
        assert_eq!(version(&cluster).await, 3);
    });
}

#[test]
fn rolled_back_file_changes_nothing_and_alerts() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(of(&["a", "b"]), upstream.address).start().await;
        restart_until_ready(&mut cluster, 0, &(of(&["a"]) + REFUNDS)).await;

        restart_until_ready(&mut cluster, 0, &of(&["a", "b"])).await;
        assert_eq!(status(&cluster, 0, "b").await, 401);
        assert_eq!(version(&cluster).await, 2);
        assert_eq!(gauge(&cluster, 0, UNAPPLIED).await, Some(1));

        fs::write(cluster.folder.path().join("policy-0.toml"), of(&["a"]) + REFUNDS).unwrap();
        until("the alert ends", async || gauge(&cluster, 0, UNAPPLIED).await == Some(0)).await;
    });
}

#[test]
fn node_without_a_majority_serves_reads_unless_it_lacks_a_restriction() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::new(of(&["a", "b"]), upstream.address).start().await;
        let mut other = Setup::new(of(&["a", "b"]), upstream.address).start().await;
        for (cluster, edited) in [(&mut other, of(&["a"])), (&mut cluster, of(&["a", "b", "c"]))] {
            cluster.kill(1);
            cluster.kill(2);
            restart(cluster, 0, &edited).await;
        }

        let read = async |cluster: &Cluster| {
            let headers = [("authorization", "Bearer secret of a")];
            let response = send(cluster.gateway(0), Method::GET, "/orders", &headers, "").await;
            response.ok().map(|response| response.status.as_u16())
        };
        until("reads pass", async || read(&cluster).await == Some(200)).await;
        assert_eq!(read(&other).await, Some(503));
    });
}
