//! Which route a spelling belongs to, and its canonical path.

use std::path::Path;

use http::{HeaderMap, Method};

use crate::config::Policy;

fn parse(text: &str) -> Result<Policy, String> {
    Policy::parse(Path::new("p.toml"), text).map(|it| it.0).map_err(|it| it.to_string())
}

/// Checks the route and canonical path of each path, with the routes listed in both orders.
fn check(routes: &[&str], cases: &[(&str, &str, &str)]) {
    let tables = routes.iter().map(|it| format!("[[operation]]\nmatch = 'POST {it}'\n"));
    for text in [String::from_iter(tables.clone()), tables.rev().collect()] {
        let policy = parse(&text).unwrap();
        for (path, route, canonical) in cases {
            let found = policy.matching(&Method::POST, path);
            let found = (&found.name["POST ".len()..], found.path.as_deref().unwrap_or(path));
            assert_eq!(found, (*route, *canonical), "{path}");
        }
    }
}

#[test]
fn canonical_spellings_are_pinned() {
    let cases = [
        ("//A/x%3ay%3ACANCEL/", "/a/{id}:cancel", "/a/x:y:cancel"),
        ("/CAF%c3%89", "/café/", "/café/"),
        ("/F//é/a%2fb//", "/f/{*rest}", "/f/%C3%A9/a%2Fb"),
        ("/f/", "/f", "/f"),
        ("/f%2fa", "/f%2Fa", "/f%2Fa"),
        ("/U//é%40%7e%zz%2541/", "/U//%C3%A9@~%25zz%2541", "/U//%C3%A9@~%25zz%2541"),
        ("//", "/", "/"),
    ];
    check(&["/a/{id}:cancel", "/café/", "/f/{*rest}"], &cases);
}

#[test]
fn path_that_matches_a_route_keeps_it() {
    let cases =
        [("/a/", "/a/", "/a/"), ("/A/", "/a/", "/a/"), ("//a", "/a", "/a"), ("/A", "/{id}", "/A")];
    check(&["/a", "/a/", "/{id}"], &cases);
}

#[test]
fn spelling_of_a_route_wins_over_a_catch_all() {
    let cases = [
        ("/v1/pay/", "/v1/pay", "/v1/pay"),
        ("/v1//PAY", "/v1/pay", "/v1/pay"),
        ("/V1/pay", "/v1/pay", "/v1/pay"),
        ("/v1/orders/A", "/v1/orders/{id}/", "/v1/orders/A/"),
        ("/v1/Files/a/B", "/v1/files/{*name}", "/v1/files/a/B"),
        ("/v1/pay/7", "/v1/{*rest}", "/v1/pay/7"),
        ("/V1/other", "/v1/{*rest}", "/v1/other"),
        ("/v2/pay/", "/{*any}", "/v2/pay"),
    ];
    check(&["/v1/pay", "/v1/orders/{id}/", "/v1/files/{*name}", "/v1/{*rest}", "/{*any}"], &cases);
}

#[test]
fn spelling_keeps_the_protection_of_its_route_and_of_the_catch_all() {
    let headers = HeaderMap::from_iter([("idempotency-key".parse().unwrap(), 1.into())]);
    for (route, catch_all, is_protected) in [
        ("", "protect = false", true),
        ("", "mode = 'shadow'", true),
        ("protect = false", "", true),
        ("mode = 'shadow'", "", true),
        ("mode = 'shadow'", "mode = 'shadow'", false),
    ] {
        let text = format!(
            "[[operation]]\nmatch = 'POST /pay'\n{route}\n\
             [[operation]]\nmatch = 'POST /{{*rest}}'\n{catch_all}"
        );
        let policy = parse(&text).unwrap();
        let found = policy.matching_request(&Method::POST, "/pay/", &headers);
        assert_eq!(policy.honours(&found) && found.settings.is_enforced(), is_protected, "{text}");
    }
}

#[test]
fn spelling_that_a_laxer_operation_keeps_gets_a_warning() {
    for (own, wide, warns) in [
        ("", "match = 'POST /v1/{*rest}'\nprotect = false", false),
        ("", "match = 'POST /v1/{action}'", false),
        ("", "match = 'POST /v1/{action}'\nprotect = false", true),
        ("isolate = 'credential'", "match = 'POST /v1/{action}'", true),
        ("service = 'shop'", "match = 'POST /v1/{*rest}'\nprotect = false", false),
        ("service = 'shop'", "match = 'POST /{*rest}'\nprotect = false", true),
    ] {
        let text = format!(
            "service = [{{ name = 'shop', path = '/v1' }}]\n\
             [[operation]]\nmatch = 'POST /v1/pay'\n{own}\n[[operation]]\n{wide}"
        );
        let (_, warnings) = Policy::parse(Path::new("p.toml"), &text).unwrap();
        let has_warned = warnings.iter().any(|warning| warning.rule == "spelling-escapes");
        assert_eq!(has_warned, warns, "{text}");
    }
}

#[test]
fn long_path_is_decoded_once_for_all_routes() {
    let path = format!("/v1/{}", "%C3%89%3A".repeat(6000));
    let allocated = |routes: usize| {
        let table =
            |n| format!("[[operation]]\nmatch = ['POST /v1/a{n}', 'POST /v1/{{id}}:b{n}']\n");
        let policy = parse(&String::from_iter((0..routes).map(table))).unwrap();
        allocation_counter::measure(|| drop(policy.matching(&Method::POST, &path))).bytes_total
    };
    assert!(allocated(150) < 2 * allocated(1));
}

#[test]
fn server_actions_leave_other_routes_their_spellings() {
    let pages = "match = 'POST /{*page}', profile = 'nextjs', key_from = ['form:key']";
    let policy = parse(&format!("operation = [{{ {pages} }}, {{ match = 'POST /api/pay' }}]"));
    let policy = policy.unwrap();
    for (path, route) in [("/API/pay/", "POST /api/pay"), ("/cart/", "POST /{*page}")] {
        assert_eq!(policy.matching(&Method::POST, path).name, route);
    }
}

#[test]
fn leftmost_literal_breaks_a_tie() {
    let cases = [
        ("/files/refund", "/files/{name}", "/files/refund"),
        ("/files/refund/", "/files/{name}", "/files/refund"),
        ("/7/refund", "/{id}/refund", "/7/refund"),
        ("/x/b/c", "/x/{b}/{c}", "/x/b/c"),
    ];
    check(&["/{id}/refund", "/files/{name}", "/{a}/b/c", "/x/{b}/{c}"], &cases);
}

#[test]
fn alias_needs_the_parameters_and_the_service_of_its_route() {
    let with = |alias: &str| {
        parse(&format!(
            "service = [{{ name = 's', path = '/s' }}]\n\
             operation = [{{ match = 'POST /a/{{x}}/{{y}}', aliases = ['{alias}'] }}]"
        ))
    };
    let pages = parse("[[operation]]\nmatch = 'POST /{*page}'\naliases = ['POST /']").unwrap();
    assert_eq!(pages.matching(&Method::POST, "/").name, "POST /{*page}");
    let policy = with("POST /b/{y}/c/{x}").unwrap();
    assert_eq!(policy.matching(&Method::POST, "/b/1/c/2").path.unwrap(), "/a/2/1");
    for (alias, error) in [
        ("/b/{x}/{y}", "must be a method"),
        ("PATCH /b/{x}/{y}", "the method and the parameters"),
        ("POST /b/{x}", "the method and the parameters"),
        ("POST /a/{y}/{x}", "the same requests"),
        ("POST /s/{x}/{y}", "another service"),
    ] {
        assert!(with(alias).unwrap_err().contains(error), "{alias}");
    }
}
