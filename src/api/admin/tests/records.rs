//! Tests filters, dry runs and rejections.

use super::*;

#[tokio::test]
async fn filters_search_beyond_the_first_page() {
    let served = serve();
    for number in 0..250 {
        served.lose(if number % 120 == 0 { "B" } else { "A" }, &number.to_string()).await;
        served.backend.advance(Millis::from_secs(1));
    }
    let first = served.list("?tenant=B&limit=2").await;
    let field = |name: &str| format!("{name}={}", first["records"][1][name].as_str().unwrap());
    for (query, expected) in [
        ("tenant=B&operation=charge&cause=reported", "0 120 240"),
        (&format!("tenant=B&after={}", first["next"].as_str().unwrap()), "240"),
        ("older_than=249s", "0 1"),
        ("newer_than=2s", "248 249"),
        ("tenant=B&older_than=1m&newer_than=3m", "120"),
        (&field("log_id"), "120"),
        (&field("request_id"), "120"),
        ("key=7", "7"),
        ("operation=ship", ""),
        ("cause=reset", ""),
    ] {
        let (mut keys, mut page) = (Vec::new(), served.list(&format!("?{query}")).await);
        loop {
            let records = page["records"].as_array().unwrap().iter();
            keys.extend(records.map(|it| it["key"].as_str().unwrap().to_owned()));
            let Some(next) = page["next"].as_str() else { break };
            let filters = query.split("&after").next().unwrap();
            page = served.list(&format!("?{filters}&after={next}")).await;
        }
        assert_eq!(keys.join(" "), expected, "{query}");
    }
    for query in ["cause=other", "older_than=10", "newer_than=-1s"] {
        let path = format!("/v1/admin/records?{query}");
        assert_eq!(served.send("GET", &path, "eye", Value::Null).await.0, 400, "{query}");
    }
}

#[tokio::test]
async fn a_dry_run_predicts_the_result_and_submits_nothing() {
    let served = serve();
    let grant = served.lose("A", "k").await;
    for (body, status) in [
        (released(&grant, "A"), 409),
        (completed(&grant, "B"), 404),
        (with(completed(&grant, "A"), "fence", json!(99)), 409),
        (completed(&grant, "A"), 200),
    ] {
        let submitted = served.backend.kinds().len();
        let dry = served.resolve("ops", with(body.clone(), "dry_run", json!(true))).await;
        assert_eq!((dry.0, served.backend.kinds().len()), (status, submitted), "{body}");
        let real = served.resolve("ops", body).await;
        assert_eq!((dry.0, &dry.1["detail"]), (real.0, &real.1["detail"]));
    }
}

#[tokio::test]
async fn a_rejection_is_not_reported_as_a_missing_record_when_reads_fail() {
    let served = serve();
    let grant = served.lose("A", "k").await;
    served.backend.fail_reads();
    for (fence, code) in [(grant["fence"].clone(), "invalid-request"), (json!(99), "stale-fence")] {
        let mut body = with(released(&grant, "A"), "fence", fence);
        // A release must first read whether the request may be pending.
        assert_eq!(served.resolve("ops", body.clone()).await.1["code"], "shard-unavailable");
        body.as_object_mut().unwrap().remove("verdict");
        let (_, problem) = served.send("POST", "/v1/admin/records/forget", "ops", body).await;
        assert_eq!(problem["code"], code);
    }
}
