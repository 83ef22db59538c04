use std::path::Path;

use http::{Method, Response};

use super::*;
use crate::config::Policy;

const POLICY: &str = "
    [[operation]]
    match = 'POST /orders/{id}/pay'
    aliases = ['POST /v2/orders/{id}/pay']
    [[operation]]
    match = 'POST /files/{*rest}'
    [[operation]]
    match = 'POST /bank/{*rest}'
    money = true
";

fn destination(target: &'static str, location: &str) -> Option<Destination> {
    let policy =
        Arc::new(ClusterPolicy::from(Policy::parse(Path::new("policy.toml"), POLICY).unwrap().0));
    let target = Uri::from_static(target);
    let route = policy.matching(&Method::POST, target.path());
    let response = Response::builder().status(307).header(LOCATION, location.as_bytes());
    let (head, ()) = response.body(()).unwrap().into_parts();
    RedirectSource::new(&policy, &route, target.clone()).destination(&head)
}

#[test]
fn redirect_to_a_variant_or_to_another_path_of_the_operation_moves_the_request() {
    for (target, location) in [
        ("/pay/", "/pay"),
        ("/pay", "pay/"),
        ("/pay", "https://eu.shop.test:8443/pay"),
        ("/pay", "//shop.test/Pay#top"),
        ("/caf%C3%A9/", "/café"),
        ("/pay/?a[]=1&b=x%20y", "/pay?a%5B%5D=1&b=x+y"),
        ("/orders/1/pay", "/v2/orders/1/pay"),
        ("/orders/1/pay", "../2/pay?moved"),
        ("/files/a", "/files/b/c"),
        ("/bank/pay/", "/bank/pay"),
    ] {
        let found = destination(target, location);
        assert!(matches!(found, Some(Destination::SameOperation)), "{target} {location}");
    }
}

#[test]
fn any_other_redirect_is_marked_with_the_target_of_its_follower() {
    for (target, location, followed) in [
        ("/pay", "/receipt", "/receipt"),
        ("/pay", "https://bank.test/confirm?id=7#top", "/confirm?id=7"),
        ("/pay", "?done=1", "/pay?done=1"),
        ("/pay?step=1", "/pay/", "/pay/"),
        ("/orders/1/pay", "receipt", "/orders/1/receipt"),
        ("/orders/1/pay", "pay?done", "/orders/1/pay?done"),
        ("/orders/1/pay", "/files/receipt", "/files/receipt"),
        ("/bank/pay", "/bank/receipt", "/bank/receipt"),
    ] {
        let Some(Destination::Elsewhere(mark)) = destination(target, location) else {
            panic!("{target} {location}");
        };
        assert_eq!(mark.to, digest(&url_of(followed).unwrap()), "{target} {location}");
        assert_ne!(mark.from, mark.to);
    }
}

#[test]
fn malformed_location_leads_nowhere() {
    assert!(destination("/pay", "http://[/pay").is_none());
}
