use super::*;
use crate::config::Policy;

fn route(text: &str) -> Route {
    Route::parse(text).unwrap()
}

fn matches(text: &str, path: &str) -> bool {
    route(text).matches(&Method::POST, &RequestPath::new(path))
}

#[test]
fn parameter_matches_one_whole_segment() {
    let capture = "POST /v1/charges/{id}/capture";
    assert!(matches(capture, "/v1/charges/ch_1/capture"));
    assert!(!matches(capture, "/v1/charges//capture"));
    assert!(!matches(capture, "/v1/charges/a/b/capture"));
    assert!(!matches(capture, "/v1/charges/ch_1/capture/"));
    assert!(!route(capture).matches(&Method::PATCH, &RequestPath::new("/v1/charges/a/capture")));
}

#[test]
fn no_other_spelling_leads_around_a_route() {
    for path in
        ["/v1/%6Frders", "/v1/./orders", "/v1/x/../orders", "/%76%31/orders", "/v1/%2e/orders"]
    {
        assert!(matches("POST /v1/orders", path), "{path}");
    }
    for path in ["/v1/orders/", "/v1%2Forders", "/v1//orders", "/v1/Orders", "/v1/%zzorders"] {
        assert!(!matches("POST /v1/orders", path), "{path}");
    }
    assert!(matches("POST /a%2Fb", "/a%2fb"));
}

#[test]
fn a_malformed_match_is_refused() {
    for (text, error) in [
        ("/v1/orders", RouteError::Form),
        ("POST v1/orders", RouteError::Form),
        ("GET /v1/orders", RouteError::Method),
        ("POST /v1/{id", RouteError::Brace),
        ("POST /v1/x{id}", RouteError::Brace),
        ("POST /v1/{}", RouteError::Brace),
        ("POST /v1/*", RouteError::Pattern),
        ("POST /v1/order*", RouteError::Pattern),
        ("POST /v1/:id/capture", RouteError::Pattern),
        ("POST /v1/orders?x=1", RouteError::Path),
        ("POST /v1//orders", RouteError::Path),
        ("POST /v1/../orders", RouteError::Path),
        ("POST /v1/%6Frders", RouteError::Path),
        ("POST /v1/or ders", RouteError::Path),
    ] {
        assert_eq!(Route::parse(text), Err(error), "{text}");
    }
    assert!(Route::parse("POST /").is_ok());
    assert!(Route::parse("POST /orders/").is_ok());
}

#[test]
fn routes_are_ambiguous_when_they_match_the_same_requests() {
    let ambiguous = |left, right| route(left).ambiguous_with(&route(right));
    assert!(ambiguous("POST /a/{x}", "POST /a/{y}"));
    assert!(!ambiguous("POST /a/{x}", "POST /{x}/b"));
    assert!(!ambiguous("POST /a/{x}", "POST /a/b"));
    assert!(!ambiguous("POST /a/{x}", "PATCH /a/{x}"));
    assert!(!ambiguous("POST /a/{x}", "POST /a/{x}/c"));
    assert!(!ambiguous("POST /a/{x}", "POST /a/"));
    assert!(!ambiguous("POST /a/{x}", "POST /b/{x}"));
}

#[test]
fn an_unlisted_operation_is_named_by_method_and_path() {
    assert_eq!(parse_unlisted("POST /v1/x"), Some((Method::POST, "/v1/x")));
    for name in ["orders", "GET /v1/x", "POST v1", "POST /a b", "POST /a?b=c"] {
        assert_eq!(parse_unlisted(name), None, "{name}");
    }
}

#[test]
fn a_rest_parameter_matches_any_nonempty_remainder() {
    for path in ["/x/a", "/x/a/b", "/x/a/", "/x//a", "/y/../x/a/b/c"] {
        assert!(matches("POST /x/{*rest}", path), "{path}");
    }
    for path in ["/x", "/x/", "/xy/a", "/x/../y/a"] {
        assert!(!matches("POST /x/{*rest}", path), "{path}");
    }
}

#[test]
fn a_parameter_can_have_a_suffix() {
    for path in ["/x/7:cancel", "/x/a:b:cancel", "/x/7%3acancel"] {
        assert!(matches("POST /x/{id}:cancel", path), "{path}");
    }
    for path in ["/x/:cancel", "/x/7", "/x/7:cancelled", "/x/a/7:cancel"] {
        assert!(!matches("POST /x/{id}:cancel", path), "{path}");
    }
    for segment in ["{*rest}:cancel", "{id}*", "{id}?", "{id}+", "{a}:{b}", "{id:int}.json"] {
        assert!(Route::parse(&format!("POST /x/{segment}")).is_err(), "{segment}");
    }
}

#[test]
fn narrower_routes_take_precedence() {
    let paths = ["/x/7:cancel", "/x/{id}:cancel", "/x/{id}", "/x/{*rest}", "/{a}/{*b}", "/{*all}"];
    let routes = paths.map(|path| route(&format!("POST {path}")));
    for (index, narrow) in routes.iter().enumerate() {
        for wide in &routes[index + 1..] {
            assert!(narrow.precedence() > wide.precedence(), "{narrow:?} {wide:?}");
            assert!(
                narrow.may_capture(wide) && !narrow.ambiguous_with(wide),
                "{narrow:?} {wide:?}"
            );
        }
    }
    assert!(route("POST /x/{*a}").ambiguous_with(&route("POST /x/{*b}")));
    assert!(route("POST /x/{id}").crosses(&route("POST /{a}/{id}:cancel")));
    assert!(!route("POST /x/{id}:pause").overlaps(&route("POST /x/{id}:cancel")));
}

#[test]
fn the_syntax_of_other_routers_is_reported() {
    let reports = |path| route(&format!("POST /x/{path}")).misleading_segments().count();
    let foreign = "{*rest}/y {**rest} {rest*} {rest...} {path:path} {id:[0-9]+} {id?} {+path} \
                   {name=**} items[0] Orders(1) café";
    for path in foreign.split(' ') {
        assert_eq!(reports(path), 1, "{path}");
    }
    for path in ["{*rest}", "{order.id}", "{order-id}:cancel", "$batch", "@me", "a:b", ""] {
        assert_eq!(reports(path), 0, "{path}");
    }
}

#[test]
fn pattern_of_another_router_is_refused_only_in_a_new_policy() {
    let file = std::path::Path::new("policy.toml");
    for routes in [
        "match = 'POST /a/<int:id>'",
        "match = ['POST /a', 'POST /b/[id]']",
        "match = 'POST /a'\naliases = ['POST /b/<id>']",
    ] {
        let text = format!("[[operation]]\n{routes}");
        let error = Policy::parse(file, &text).err().unwrap().to_string();
        assert!(error.contains("error[misleading-route]") && error.contains("{id}"), "{error}");

        for parse in [Policy::parse_accepted, Policy::parse_at_startup] {
            let (_, warnings) = parse(file, &text).unwrap();
            assert_eq!(warnings.iter().filter(|it| it.rule == "misleading-route").count(), 1);
        }
    }
}
