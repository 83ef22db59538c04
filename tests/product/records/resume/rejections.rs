//! A rejection that frees its key after steps have taken effect.

use super::repairs::records;
use super::*;
use crate::support::console::Admin;

const EFFECTS: &str = "complete; effects";

/// Sends each card for one order, and returns whether each attempt continued a journal.
async fn continued(settings: &str, responses: &'static [(u16, &str)], cards: &[u8]) -> Vec<bool> {
    let (cluster, upstream) = start(&format!("natural_key = ['/order']\n{settings}")).await;
    script(&upstream, responses);
    let token = format!("Bearer {}", api_key("a"));
    let headers = [("authorization", &*token), ("content-type", "application/json")];
    for (card, (status, _)) in cards.iter().zip(responses) {
        let body = format!(r#"{{"order": 7, "card": {card}}}"#);
        let response = send(cluster.gateway(0), Method::POST, "/orders", &headers, body).await;
        assert_eq!(response.unwrap().status, *status);
    }
    let ledger = upstream.ledger();
    let sent = Vec::from_iter(ledger.iter().map(|it| it.headers[JOURNAL].to_str().unwrap()));
    assert!(sent.is_sorted_by(|a, b| key_and_since(a) < key_and_since(b)), "{sent:?}");
    sent.iter().map(|it| it.ends_with("; restored; released")).collect()
}

#[test]
fn identical_retry_continues_the_journal() {
    run(async {
        let responses = &[(404, EFFECTS), (401, ""), (404, "complete"), (201, "complete")];
        assert_eq!(continued("", responses, &[1; 4]).await, [false, true, true, true]);
    });
}

#[test]
fn retry_with_other_escapes_in_its_query_continues_the_journal() {
    run(async {
        let (cluster, upstream) = start("natural_key = ['/order']").await;
        Admin("ops", cluster.api(0)).features_active().await;
        script(&upstream, &[(404, EFFECTS), (404, EFFECTS), (201, "complete")]);
        for query in ["ids=1,2", "ids=1%2C2", "ids=1,3", "ids=1%2c2"] {
            let order = Order::new("k").path(&format!("/orders?{query}")).body(r#"{"order": 7}"#);
            order.post(cluster.gateway(0)).await;
        }

        // The changed query is refused. A library continues only a journal with the same digest.
        let ledger = upstream.ledger();
        let sent = Vec::from_iter(ledger.iter().map(|it| it.headers[JOURNAL].to_str().unwrap()));
        let digest = |header: &str| header.split('"').nth(3).unwrap().to_owned();
        let continues = sent.iter().map(|header| {
            header.ends_with("; restored; released") && digest(header) == digest(sent[0])
        });
        assert_eq!(Vec::from_iter(continues), [false, true, true], "{sent:?}");
    });
}

#[test]
fn decline_and_explicit_release_start_a_new_journal() {
    run(async {
        let responses = &[(402, "complete"), (409, EFFECTS), (201, "complete")];
        assert_eq!(continued("store.409 = 'release'", responses, &[1; 3]).await, [false; 3]);
    });
}

#[test]
fn start_over_and_a_store_rule_free_a_revived_journal() {
    run(async {
        let responses = &[
            (404, EFFECTS),
            (404, "complete; start-over"),
            (404, EFFECTS),
            (409, EFFECTS),
            (201, "complete"),
        ];
        assert_eq!(
            continued("store.409 = 'release'", responses, &[1; 5]).await,
            [false, true, false, true, false]
        );
    });
}

#[test]
fn operator_finds_and_frees_a_rejection_that_refuses_a_changed_body() {
    run(async {
        let (cluster, upstream) = start("natural_key = ['/order']\njournal = 'required'").await;
        super::required::library(&upstream, "a", &[(402, EFFECTS)]);
        let post = async |body| Order::new("k").body(body).deliver(cluster.gateway(0)).await;
        for _ in 0..2 {
            assert_eq!(post(r#"{"order": 7}"#).await.status, 402);
        }
        assert!(!last_header(&upstream).contains("stores"));
        let changed = r#"{"order": 7, "at": 2}"#;
        assert_eq!(post(changed).await.code(), "key-reused");
        assert!(
            metrics(&cluster).await.contains("rejection_retries_total{operation=\"orders\"} 1")
        );
        cluster.logged(0, "start_over()").await;

        let listed = crate::support::console::Admin("ops", cluster.api(0))
            .get("records?keeps_journal=true")
            .await;
        let kept = &listed["records"][0];
        assert_eq!(kept["keeps_journal"], true, "{listed}");
        let target =
            format!("--record={} --fence {}", kept["record"].as_str().unwrap(), kept["fence"]);
        let new_key = format!("records resolve {target} --released --new-key --reason other");
        let refusal = cluster.cli(&format!("{new_key} --api {}", cluster.api(0))).await;
        assert!(refusal.unwrap_err().contains("--abandon"));
        records(&cluster, &format!("resolve {target} --released --abandon --reason refunded"))
            .await;
        assert_eq!(post(changed).await.status, 402);
        assert!(!last_header(&upstream).contains("released"));
    });
}

#[test]
fn required_journal_shows_whether_a_redirect_uses_up_its_natural_key() {
    run(async {
        let (cluster, upstream) = start("natural_key = ['/order']\njournal = 'required'").await;
        super::required::library(&upstream, "a", &[(303, "complete"), (303, EFFECTS)]);
        for is_replay in [false, false, true] {
            let response = Order::new("k").body(r#"{"order": 7}"#).post(cluster.gateway(0)).await;
            assert_eq!((response.status.as_u16(), response.is_replay()), (303, is_replay));
        }
    });
}
