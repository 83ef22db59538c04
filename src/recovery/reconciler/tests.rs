//! Tests how lookups are built and interpreted.

use std::path::Path;
use std::sync::Arc;

use http::{HeaderMap, HeaderValue, Method, Response};
use protocol::reconcile::{Attribution, Finding, SearchedKey};
use protocol::record::{Generation, State};
use protocol::response::StoredBody;
use protocol::{Fence, Fingerprint, IdempotencyKey, RecordName, Scope, Timestamp, Token};

use super::lookup::Lookup;
use super::targets::Targets;
use super::values::Values;
use crate::admission::BodyMemory;
use crate::config::Policy;
use crate::net::body::decompress::Content;
use crate::request::details::{NewDetails, Origin, UpstreamKey};
use crate::request::input::{ClaimContent, HttpRequest};
use crate::schemes::ClusterPolicy;

const SEARCH: &str = r#"
url = "http://api.test/payments?order={/order}"
found = { "/data/0/order" = "{/order}", "/data/0/status" = ["paid", "refunded"] }
not_found = { "/data" = { empty = true } }
"#;

const BY_PATH: &str = r#"
url = "http://api.test/{path:2}/{/order}"
found = { "/id" = { exists = true } }
not_found_status = [404]
"#;

fn lookup(settings: &str, order: &str) -> Lookup {
    let text = format!(
        "[[operation]]\nmatch = 'POST /p'\nreferences = ['/order']\nmax_snapshot = '1KiB'\n\
         [operation.reconcile]\n{settings}"
    );
    let (policy, _) = Policy::parse(Path::new("policy.toml"), &text).unwrap();
    let references = [("/order".to_owned(), order.to_owned())].into();
    let attribution = Attribution { key: SearchedKey::Derived, ..Attribution::default() };
    let path = Some("/shops/a%20b/pay".into());
    let values = Values { references, path, attribution, ..Values::default() };
    Lookup { target: Targets::new(&Arc::new(policy.into())).all.remove(0), values }
}

fn url(settings: &str, order: &str) -> Result<String, String> {
    Ok(lookup(settings, order).request(|name| Ok(name.into()))?.uri().to_string())
}

fn finding(settings: &str, status: u16, body: &str) -> Result<Finding, String> {
    let response = Response::builder().status(status).body(body.to_owned().into()).unwrap();
    lookup(settings, "1000").interpret(&response)
}

#[test]
fn values_cannot_change_the_structure_of_a_lookup() {
    assert_eq!(
        url(SEARCH, "a&b=c#/ +%{key}\u{e9}").unwrap(),
        "http://api.test/payments?order=a%26b%3Dc%23%2F%20%2B%25%7Bkey%7D%C3%A9"
    );
    assert_eq!(url(BY_PATH, "a?b").unwrap(), "http://api.test/a%20b/a%3Fb");
    for order in ["..", ".", "a/b", "a\\b", "", "truncated\u{2026}"] {
        assert!(url(BY_PATH, order).is_err(), "{order}");
    }
    let post = r#"method = "POST"
        body = '{"query":{"order":"{/order}"}}'
        headers = { Authorization = "Bearer {secret:api}", X-Order = "{/order}" }"#;
    let post = [SEARCH, post].concat();
    let request = lookup(&post, r#"","a":"\"#).request(|name| Ok(name.to_uppercase())).unwrap();
    assert_eq!(request.body(), r#"{"query":{"order":"\",\"a\":\"\\"}}"#);
    assert_eq!(request.headers()["authorization"], "Bearer API");
    assert!(url(&post, "a\r\nb: c").is_err());
}

#[test]
fn only_an_unambiguous_response_is_conclusive() {
    assert_eq!(finding(SEARCH, 200, r#"{"data":[ ]}"#), Ok(Finding::NotFound));
    assert_eq!(finding(BY_PATH, 404, ""), Ok(Finding::NotFound));
    let both = BY_PATH.replace("not_found_status = [404]", "not_found = { '/n' = 0 }");
    for (settings, body) in [
        (SEARCH, r#"{"data":[{"order":1000,"status":"pending"}]}"#),
        (SEARCH, r#"{"data":[{"order":1001,"status":"paid"}]}"#),
        (SEARCH, r#"{"error":"try again"}"#),
        (BY_PATH, r#"{"id":null}"#),
        (&both, r#"{"id":1,"n":0}"#),
    ] {
        assert_eq!(finding(settings, 200, body), Ok(Finding::Inconclusive), "{body}");
    }
    for status in [301, 401, 404, 429, 500] {
        assert!(finding(SEARCH, status, r#"{"data":[]}"#).is_err(), "{status}");
    }
    for body in ["", "<html>", r#"{"data":[1],"data":[]}"#] {
        assert!(finding(SEARCH, 200, body).is_err(), "{body}");
    }
}

#[test]
fn the_mapping_copies_values_verbatim() {
    let payment = r#"{"status":"paid","order":1000,"amount":10.50}"#;
    let map = |mapping: &str| {
        let body = format!(r#"{{"data":[{payment}],"padding":"{}"}}"#, "x".repeat(1024));
        finding(&format!("{SEARCH}response = {{ {mapping} }}"), 200, &body)
    };
    for (mapping, body) in [
        ("body = '/data/0'", payment),
        ("body = { z = '/data/0/amount', a = '/data/0/status' }", r#"{"z":10.50,"a":"paid"}"#),
        ("status = 204", ""),
    ] {
        let Ok(Finding::Found(stored)) = map(mapping) else { panic!("{mapping}") };
        assert_eq!(stored.body, StoredBody::Whole(body.to_owned().into()));
    }
    assert!(map("").unwrap_err().contains("max_snapshot"));
    assert!(map("body = '/other'").unwrap_err().contains("/other"));
}

static RAW_KEY: HeaderValue = HeaderValue::from_static("k");

/// The record of a request with the key `k`, which any policy may have created.
struct Stored {
    scope: Scope,
    path: &'static str,
    forwarded: UpstreamKey<'static>,
    attempts: u32,
}

impl Stored {
    fn new() -> Self {
        let (tenant, operation) = ("a".to_owned(), Some("pay".to_owned()));
        let scope = Scope { tenant, home: None, sub_account: vec![], credential: None, operation };
        Self { scope, path: "/shops/1", forwarded: UpstreamKey::Raw(&RAW_KEY), attempts: 1 }
    }

    fn lookup(&self, settings: &str, query: &str) -> Result<Lookup, String> {
        let text = format!(
            "[[tenant]]\nname = 'a'\n[[operation]]\nmatch = 'POST /shops/{{id}}'\nname = 'pay'\n\
             references = ['header:Order']\n{settings}\n[operation.reconcile]\n\
             url = 'http://api.test/?{query}'\nfound = {{ '/id' = 1 }}\nnot_found_status = [404]"
        );
        let (policy, _) = Policy::parse_accepted(Path::new("policy.toml"), &text).unwrap();
        let name = RecordName::new(&self.scope, &IdempotencyKey::from_text("k", 1).unwrap());
        let policy = Arc::new(ClusterPolicy::from(policy));
        let generation = self.generation(&policy, &name);
        let targets = Targets::new(&policy);
        let target = targets.all[targets.of_record(&name, &generation).unwrap()].clone();
        Ok(Lookup { values: Values::of(&policy, &target, &name, &generation)?, target })
    }

    fn generation(&self, policy: &ClusterPolicy, name: &RecordName) -> Generation {
        let (operation, fence) = (policy.listed().next().unwrap(), Fence::new(0, 1));
        let headers = HeaderMap::from_iter([("order".parse().unwrap(), HeaderValue::from(7))]);
        let memory = BodyMemory::new(BodyMemory::DEFAULT).for_new_work();
        let content = Content::held(&headers, &"".into(), 1, memory).unwrap();
        let (method, target) = (Method::POST, self.path.to_owned());
        let details = NewDetails {
            origin: &Origin::of(&headers),
            content: &ClaimContent::Request(Box::new(HttpRequest {
                method,
                target,
                headers,
                content,
                route_path: None,
                framework: None,
                variant: Default::default(),
                parsed: None,
            })),
            upstream_key: Some(self.forwarded),
            references: &operation.references,
            protocol: Default::default(),
            hides_key: false,
            marks_whole_floats: true,
        };
        let mut generation = Generation {
            id: fence,
            fence,
            token: Token::new([0; 16]),
            holder: None,
            print: Fingerprint::UNKNOWN.into(),
            search_terms: Vec::new(),
            provisional: false,
            cause: None,
            trail: None,
            release: None,
            lineage: None,
            stored: None,
            clock_lag: protocol::Millis::ZERO,
            journal: None,
            terms: operation.record_policy(),
            first_granted_at: Timestamp::ZERO,
            granted_at: Timestamp::ZERO,
            lease: operation.lease,
            attempts: self.attempts,
            tainted: self.attempts > 1,
            operation: None,
            state: State::Indeterminate { since: Timestamp::ZERO },
            history: Vec::new(),
        };
        generation.print.set_details(details.encode(name)).unwrap();
        generation
    }
}

#[test]
fn record_of_an_earlier_policy_uses_its_own_scope_and_key() {
    let changed = |change: fn(&mut Stored)| {
        let mut stored = Stored::new();
        change(&mut stored);
        stored
    };
    assert!(Stored::new().lookup("", "{key}").is_ok());
    for (stored, expected) in [
        (changed(|it| it.scope.sub_account = vec!["b".into()]), "two sub-accounts"),
        (changed(|it| it.scope.tenant = "removed".into()), "two tenants"),
    ] {
        let error = stored.lookup("forward.key = 'derived'", "{upstream_key}").err().unwrap();
        assert!(error.contains(expected), "{error}");
        let derived = Stored { forwarded: UpstreamKey::Derived, ..stored };
        assert!(derived.lookup("", "{upstream_key}").is_ok(), "{expected}");
        assert!(derived.lookup("", "{key}").err().unwrap().contains("does not receive"));
    }
}

#[test]
fn one_of_several_callers_gets_a_hit_only_by_a_key_of_its_own() {
    let hit = Response::new(r#"{"id":1}"#.into());
    let mut stored = Stored::new();
    let finding = |it: &Stored| it.lookup("", "{upstream_key}").unwrap().interpret(&hit).unwrap();
    assert!(matches!(finding(&stored), Finding::Found(_)));

    stored.scope.credential = Some("passthrough:1".into());
    assert_eq!(finding(&stored), Finding::Ambiguous);
    stored.forwarded = UpstreamKey::Scoped;
    assert!(matches!(finding(&stored), Finding::Found(_)));
}

#[test]
fn without_a_response_table_only_the_status_is_stored() {
    let Ok(Finding::Found(stored)) = finding(BY_PATH, 200, r#"{"id":1,"card":"4242"}"#) else {
        panic!("the payment is not found");
    };
    assert_eq!((stored.status, stored.body), (200, StoredBody::Omitted));
}

#[test]
fn path_segments_are_counted_in_the_normalized_path() {
    let stored = Stored { path: "/x/../shops/1", ..Stored::new() };
    let request = stored.lookup("", "{path:2}&{path:id}").unwrap().request(|name| Ok(name.into()));
    assert_eq!(request.unwrap().uri().query(), Some("1&1"));
}

#[test]
fn miss_is_inconclusive_if_a_takeover_may_have_sent_other_values() {
    for (attempts, query, is_conclusive) in
        [(1, "{key}&{header:Order}", true), (2, "{key}&{header:Order}", false), (2, "{key}", true)]
    {
        let lookup = Stored { attempts, ..Stored::new() }.lookup("", query).unwrap();
        assert_eq!(lookup.values.doubt.is_none(), is_conclusive, "{query}");
    }
}

#[test]
fn miss_is_inconclusive_if_a_framework_may_have_shortened_the_path() {
    for (path, is_conclusive) in
        [("/shops/7.json", false), ("/shops/7;jsessionid=1", false), ("/shops/2027.01", true)]
    {
        let lookup = Stored { path, ..Stored::new() }.lookup("", "{key}&{path:id}").unwrap();
        assert_eq!(lookup.values.doubt.is_none(), is_conclusive, "{path}");
    }
}

#[test]
fn miss_by_a_reference_needs_a_record_that_shows_its_account() {
    let doubt = Stored::new().lookup("", "{header:Order}").unwrap().values.doubt;
    assert!(doubt.is_some_and(|it| it.contains("account")));
}

#[test]
fn the_stored_status_can_come_from_the_response() {
    let stored = |mapping: &str, state: &str| {
        let settings = format!("{BY_PATH}response.status = {mapping}");
        match finding(&settings, 200, &format!(r#"{{"id":1,"state":{state}}}"#)).unwrap() {
            Finding::Found(response) => Some(response.status),
            other => {
                assert_eq!(other, Finding::Inconclusive);
                None
            }
        }
    };
    let table = "{ '/state' = { paid = 201, declined = 402 } }";
    assert_eq!(stored(table, r#""paid""#), Some(201));
    assert_eq!(stored(table, r#""declined""#), Some(402));
    assert_eq!(stored(table, r#""pending""#), None);
    assert_eq!(stored("402", "null"), Some(402));
    assert_eq!(stored("'/state'", "422"), Some(422));
    for state in ["500", "429", "302", "70000", "null", "{}"] {
        assert_eq!(stored("'/state'", state), None, "{state}");
    }
}

#[test]
fn an_answer_has_only_the_values_that_are_compared_with_constants() {
    let body = r#"{"data":[{"order":"other","status":"pending","card":"4242"}]}"#;
    let answer = lookup(SEARCH, "1000").answer(&Response::new(body.into()));
    assert_eq!(answer, br#"{"/data/0/status":"pending"}"#);
}
