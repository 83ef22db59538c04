//! Which route a spelling belongs to, and its canonical path.

use std::path::Path;

use http::Method;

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
