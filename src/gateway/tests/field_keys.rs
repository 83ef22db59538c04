//! Tests keys in the query and the body.

use super::API_KEY;
use super::client::{Got, Served};
use super::stub::Stub;

const JSON: &str = "application/json";
const FORM: &str = "application/x-www-form-urlencoded";
const MULTIPART: &str = "multipart/form-data; boundary=b";
const KEY_FROM: &str = "key_from = ['json:/input/key', 'form:key', 'query:key']";

async fn serve(settings: &str) -> (Stub, Served) {
    let stub = Stub::responding("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
    let served = Served::new(&stub, &format!("[[operation]]\nmatch = 'POST /x'\n{settings}")).await;
    (stub, served)
}

async fn post(served: &Served, query: &str, media_type: &str, body: &str) -> Got {
    let headers = format!("authorization: Bearer {API_KEY}\r\ncontent-type: {media_type}");
    served.send_request(&format!("POST /x{query} HTTP/1.1\r\n{headers}"), body).await
}

#[tokio::test]
async fn a_key_in_any_field_protects_the_request() {
    let part = "--b\r\ncontent-disposition: form-data; name=\"key\"\r\n\r\nk\r\n--b--\r\n";
    for setting in ["key_from", "natural_key"] {
        for (field, query, media_type, body) in [
            ("json:/input/key", "", JSON, r#"{"input":{"key":"k"}}"#),
            ("form:key", "", FORM, "a=1&key=%6B"),
            ("form:key", "", MULTIPART, part),
            ("query:key", "?key=k", "text/plain", "text"),
        ] {
            let (stub, served) = serve(&format!("{setting} = ['{field}']")).await;
            for is_replay in [false, true] {
                let got = post(&served, query, media_type, body).await;
                assert_eq!((got.status(), got.is_replay()), (200, is_replay), "{setting} {field}");
            }
            let [seen] = &stub.seen()[..] else { panic!("executed twice") };
            assert_eq!(seen.body, body.as_bytes());
            assert_eq!(seen.one("idempotency-key") == Some("k"), setting == "key_from");
        }
    }
}

#[tokio::test]
async fn a_keyless_request_passes_unless_a_key_is_required() {
    let (stub, optional) = serve(KEY_FROM).await;
    let (_stub, required) = serve(&format!("{KEY_FROM}\nrequired = true")).await;
    for body in [r#"{"query":"{me}"}"#, r#"{"input":{"key":null}}"#, "{me}", "[]", ""] {
        assert_eq!(optional.send_request("POST /x HTTP/1.1", body).await.status(), 200, "{body}");
        assert_eq!(stub.seen().last().unwrap().body, body.as_bytes());
        assert_eq!(post(&required, "", JSON, body).await.problem(), (400, "key-missing".into()));
    }
    assert!(optional.backend.kinds().is_empty());
    assert_eq!(post(&required, "?key=k", JSON, "{}").await.status(), 200);
}

#[tokio::test]
async fn only_a_body_that_can_hold_the_key_is_limited_in_size() {
    let (_stub, served) = serve("key_from = ['json:/key']").await;
    let body = "x".repeat(70_000);
    assert_eq!(post(&served, "", MULTIPART, &body).await.status(), 200);
    assert_eq!(post(&served, "", JSON, &body).await.status(), 413);
}

#[tokio::test]
async fn an_invalid_key_field_is_never_ignored() {
    let (stub, served) = serve(KEY_FROM).await;
    for (query, value) in [
        ("", "\"\""),
        ("", "[1]"),
        ("", "true"),
        ("", "1,\"key\":2"),
        ("", "1,\"n\":NaN"),
        ("?key=2", "1"),
        ("?key=1&key=1", "null"),
        ("?key=%0A", "null"),
    ] {
        let got = post(&served, query, JSON, &format!(r#"{{"input":{{"key":{value}}}}}"#)).await;
        assert_eq!(got.problem(), (400, "key-malformed".into()), "{query} {value}");
    }
    assert_eq!(served.keyed("POST /x?key=a", "b", "").await.problem().1, "key-malformed");
    assert!(stub.seen().is_empty());
    assert_eq!(served.keyed("POST /x?key=a", "a", "").await.status(), 200);
}

#[tokio::test]
async fn a_natural_key_needs_each_of_its_fields() {
    let (_stub, served) = serve("natural_key = ['query:shop', 'form:id']").await;
    for (body, code) in
        [("", "key-missing"), ("id=", "key-malformed"), ("id=1&id=2", "key-malformed")]
    {
        assert_eq!(post(&served, "?shop=a", FORM, body).await.problem(), (400, code.into()));
    }
    for (query, body) in [("?shop=a", "id=1"), ("?shop=b", "id=1"), ("?shop=a", "id=%22%C3%BC")] {
        let got = post(&served, query, FORM, body).await;
        assert_eq!((got.status(), got.is_replay()), (200, false));
    }
}

fn part(name: &str, value: &str) -> String {
    format!("--b\r\ncontent-disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n--b--\r\n")
}

const POINTER: &str = "key_from = ['/request_id']";
const GRAPHQL: &str = "profile = 'graphql'\nkey_from = ['/variables/input/key']";

#[tokio::test]
async fn unreadable_key_is_refused_or_reported() {
    let file = "--b\r\ncontent-disposition: form-data; name=key; filename=a\r\n\r\nk\r\n--b--\r\n";
    for (settings, suffix, media_type, body) in [
        (POINTER, "", "application/x-protobuf", "\n\x01k"),
        (POINTER, "", FORM, "request_id=k"),
        (POINTER, "", FORM, "order%5BrequestId%5D=k"),
        (POINTER, "", FORM, "payload=%7B%22request_id%22%3A%22k%22%7D"),
        (POINTER, "", FORM, "eyJyZXF1ZXN0X2lkIjoiYWIifQ=="),
        (POINTER, "", FORM, "<order key='k'/>"),
        (POINTER, "", MULTIPART, &part("order", r#"{"requestId":"k"}"#)),
        ("key_from = ['/key']", "", MULTIPART, file),
        (GRAPHQL, "", FORM, "query=mutation+%7Bpay(key%3A1)%7D"),
        (POINTER, "", JSON, r#"{"requestId":"k"}"#),
        (POINTER, "", JSON, r#"[{},{"request_id":"k"}]"#),
        (POINTER, "", JSON, r#"{"request\u005fid":"k","n":NaN}"#),
        (POINTER, "?requestId=k", JSON, "{}"),
        (POINTER, ";v=1", JSON, r#"{"request_id":"k"}"#),
        ("natural_key = ['/id']", ";v=1", JSON, r#"{"id":"k"}"#),
        ("key_from = ['query: key']", "?key=k", JSON, "{}"),
        ("key_from = ['form:key']", "", JSON, r#"{"key":"k"}"#),
        ("key_from = ['form:key']", "", FORM, "a=1;key=k"),
        ("key_from = ['form:key']", "", MULTIPART, file),
        (GRAPHQL, "", JSON, r#"{"variables":"{\"input\":{\"key\":\"k\"}}"}"#),
        (GRAPHQL, "", JSON, r#"{"variables":{"order":{"key":"k"}}}"#),
        (GRAPHQL, "", JSON, r#"{"query":"mutation { pay(input: {key: \"k\"}) }"}"#),
        (GRAPHQL, "", JSON, r#"{"query":"mutation { pay(key: $k) }","variables":{"k":1}}"#),
    ] {
        let case = format!("{settings} {suffix} {body}");
        for strict in ["money", "required"] {
            let (stub, served) = serve(&format!("{settings}\n{strict} = true")).await;
            let got = post(&served, suffix, media_type, body).await;
            assert!(stub.seen().is_empty(), "{case}");
            assert_eq!(got.problem(), (400, "key-missing".into()), "{case}");
        }
        let (_stub, served) = serve(settings).await;
        let got = post(&served, suffix, media_type, body).await;
        assert_eq!((got.status(), got.one("idempotency-status")), (200, Some("ignored")), "{case}");
    }
}

#[tokio::test]
async fn request_that_clearly_has_no_key_passes_under_money() {
    for (settings, suffix, media_type, body) in [
        (POINTER, "", "application/x-protobuf", ""),
        (POINTER, "?a=1", JSON, r#"{"request_id":null,"parent":{"request_id":1}}"#),
        (POINTER, "/other", JSON, r#"{"request_id":"k"}"#),
        (KEY_FROM, "", FORM, "a=key"),
        (POINTER, "", FORM, "amount=5&note=&sort=request_id"),
        (POINTER, "", MULTIPART, &part("amount", "5")),
        ("key_from = ['form:key']", "", JSON, r#"{"amount":5}"#),
        ("key_from = ['query:key']", "", "image/png", "png"),
        (GRAPHQL, "", JSON, r#"{"query":"{ item(key: 1) }","variables":"{}"}"#),
        (GRAPHQL, "", JSON, r#"{"query":"mutation ($key: ID) { pay(key: $key) }"}"#),
    ] {
        let (_stub, served) = serve(&format!("{settings}\nmoney = true")).await;
        let got = post(&served, suffix, media_type, body).await;
        assert_eq!((got.status(), got.one("idempotency-status")), (200, None), "{body}");
    }
}

#[tokio::test]
async fn form_that_is_too_large_to_search_is_refused_under_money() {
    let (_stub, served) = serve(&format!("{POINTER}\nmoney = true")).await;
    let got = post(&served, "", MULTIPART, &part("photo", &"x".repeat(70_000))).await;
    assert_eq!(got.problem(), (400, "key-missing".into()));
}

#[tokio::test]
async fn key_header_protects_an_unreadable_body() {
    let (_stub, served) = serve(&format!("{POINTER}\nmoney = true")).await;
    assert_eq!(served.keyed("POST /x", "k", "\n\x01k").await.status(), 200);
    assert!(served.keyed("POST /x", "k", "\n\x01k").await.is_replay());
}
