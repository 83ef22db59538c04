//! The recipes for web frameworks and agents.

use std::io::Write;

use flate2::write::GzEncoder;
use serde_json::json;

use super::{App, FORM, Lines, with_recipe};
use crate::support::fresh_key;
use crate::support::http::HttpResponse;

const REDIRECT: (&str, &str) = ("x-action-redirect", "/orders/1;push");

/// Calls a server action as Chromium does with Next.js 16.5 and React 19.3. Each form has a prefix,
/// a key and an item.
async fn submit(
    app: &App,
    (page, action): (&str, &str),
    arguments: &str,
    forms: &[[&str; 3]],
) -> HttpResponse {
    let boundary = format!("----WebKitFormBoundary{}", fresh_key());
    let fields = forms.iter().flat_map(|[prefix, key, item]| {
        [("$ACTION_REF_7", ""), ("$ACTION_7:1", "[{}]"), ("idempotency_key", *key), ("item", *item)]
            .map(|(name, value)| (format!("{prefix}{name}"), value))
    });
    let parts = fields.chain([("0".to_owned(), arguments)]).map(|(name, value)| {
        let head = format!("Content-Disposition: form-data; name=\"{name}\"");
        format!("--{boundary}\r\n{head}\r\n\r\n{value}\r\n")
    });
    let body = format!("{}--{boundary}--\r\n", String::from_iter(parts));
    let media_type = format!("multipart/form-data; boundary={boundary}");
    let headers: Lines<'_> = &[("next-action", action), ("content-type", &media_type)];
    app.post_to(page, headers, body.as_bytes()).await
}

#[test]
fn server_action_is_replayed_with_its_redirect_without_the_profile() {
    with_recipe("/checkout", async |app| {
        app.respond(200, &[REDIRECT], "");
        for (prefix, arguments) in
            [("_1_", r#"["$K1"]"#), ("1_", r#"["$K1"]"#), ("_10_", r#"["$Q1","$Ka"]"#)]
        {
            for is_replay in [false, true] {
                let got =
                    submit(app, ("/checkout", "40a"), arguments, &[[prefix, prefix, "book"]]).await;
                assert_eq!(
                    (got.is_replay(), got.header(REDIRECT.0)),
                    (is_replay, Some(REDIRECT.1))
                );
            }
        }
    });
}

#[test]
fn second_click_of_a_server_action_is_replayed_on_any_page_and_in_any_state() {
    with_recipe("/{*page}", async |app| {
        app.respond(200, &[REDIRECT], "0:{}");
        let (buy, first, form) = (("/checkout", "60b"), r#"[{},"$K1"]"#, ["_1_", "k", "book"]);
        let with_old_form = r#"[{"form":"$K1"},"$K2"]"#;
        submit(app, buy, first, &[form]).await;
        for (page, arguments, forms) in [
            ("/orders/1?new", first, &[form][..]),
            ("/", first, &[form]),
            ("/checkout", r#"[{"id":1},"$K1"]"#, &[form]),
            ("/checkout", with_old_form, &[form, ["_2_", "k", "book"]]),
        ] {
            let got = submit(app, (page, buy.1), arguments, forms).await;
            assert!(got.is_replay(), "{page} {arguments} {got:?}");
        }
        assert_eq!(submit(app, buy, first, &[["_1_", "k", "pen"]]).await.code(), "key-reused");
        assert_eq!(submit(app, (buy.0, "60c"), first, &[form]).await.code(), "key-reused");
        assert_eq!(app.runs(), 1);
        submit(app, buy, with_old_form, &[form, ["_2_", "new", "book"]]).await;
        assert_eq!(app.runs(), 2);
    });
}

#[test]
fn laravel_form_runs_once_its_token_is_fresh() {
    with_recipe("/bookings", async |app| {
        for (status, is_replay) in [(419, false), (302, false), (302, true)] {
            app.respond(status, &[], "");
            let got = app.post(&[FORM], &format!("_token={}&idempotency_key=k", fresh_key())).await;
            assert_eq!((got.status.as_u16(), got.is_replay()), (status, is_replay));
        }
    });
}

#[test]
fn plain_body_runs_after_gzip_was_refused() {
    with_recipe("/imports", async |app| {
        let mut gzip = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(b"rows").unwrap();
        let headers = [("idempotency-key", "k"), ("content-encoding", "gzip")];
        app.respond(415, &[], "");
        assert_eq!(app.post_to(app.path, &headers, &gzip.finish().unwrap()).await.status, 415);
        app.respond(201, &[], "");
        assert_eq!(app.post(&headers[..1], "rows").await.status, 201);
    });
}

#[test]
fn a2a_stream_of_many_updates_is_replayed() {
    with_recipe("/a2a", async |app| {
        let update =
            json!({"jsonrpc": "2.0", "id": 1, "result": {"artifactUpdate": "x".repeat(300)}});
        let stream = format!("data: {update}\n\n").repeat(2000);
        app.respond(200, &[("content-type", "text/event-stream")], &stream);
        for id in [1, 2] {
            let call = json!({"jsonrpc": "2.0", "id": id, "method": "SendStreamingMessage",
                "params": {"message": {"messageId": "m"}}});
            let got = app.post(&[("content-type", "application/json")], &call.to_string()).await;
            assert_eq!(got.text().matches(&format!("\"id\":{id}")).count(), 2000);
        }
        assert_eq!(app.runs(), 1);
    });
}
