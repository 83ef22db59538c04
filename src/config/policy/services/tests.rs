use std::path::Path;

use http::Method;

use super::*;
use crate::config::Policy;

const POLICY: &str = "service = [
    { name = 'billing', hosts = ['billing.test', '[::1]'] },
    { name = 'v2', hosts = ['billing.test'], path = '/v2/' },
    { name = 'shops', hosts = ['*.test'] },
    { name = 'files', path = '/files' },
    # service
]
operation = [
    { name = 'pay', match = 'POST /pay/{id}' },
    { name = 'charge', match = 'POST /pay/{id}', service = 'billing' },
    # operation
]";

fn parse(text: &str) -> Result<Policy, String> {
    Policy::parse(Path::new("policy.toml"), text).map(|it| it.0).map_err(|it| it.to_string())
}

#[test]
fn requests_and_operation_names_select_the_same_records() {
    let policy = parse(POLICY).unwrap();
    for (host, path, name) in [
        ("Billing.Test.:8080", "/run", "billing:POST /run"),
        ("[::1]", "/files", "billing:POST /files"),
        ("[::1]:80", "/pay/1", "billing:charge"),
        ("billing.test", "/v2", "v2:POST /v2"),
        ("billing.test", "/v20", "billing:POST /v20"),
        ("a.b.test", "/pay/1", "shops:pay"),
        ("latest", "/pay/1", "pay"),
        ("other", "/x/../%66iles/1", "files:POST /files/1"),
        ("other", "/a:b", "POST /a:b"),
    ] {
        let headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
        let matched = policy.matching_request(&Method::POST, path, &headers);
        assert_eq!(matched.name, name);
        for named in [policy.named(name).unwrap(), policy.of_record(name)] {
            assert_eq!(named.scope("a", "", vec![]), matched.scope("a", "", vec![]));
            assert_eq!(named.settings.name, matched.settings.name);
        }
    }
}

#[test]
fn invalid_services_are_explained() {
    for (place, entry, expected) in [
        ("# service", "{ name = 'x' }", "needs \"hosts\" or \"path\""),
        ("# service", "{ name = 'x:y', path = '/x' }", "letters, digits"),
        ("# service", "{ name = 'v2', path = '/x' }", "already used"),
        ("# service", "{ name = 'x', path = '/files/' }", "both match */files"),
        ("# service", "{ name = 'x', path = '/{id}' }", "literal path prefix"),
        ("# service", "{ name = 'x', hosts = ['x:80'] }", "without a port"),
        ("# operation", "{ match = 'POST /x', service = 'x' }", "no [[service]] is named"),
        ("# operation", "{ match = 'POST /x', name = 'v2:x' }", "reserved for a service"),
        ("# operation", "{ match = 'POST /x', name = 'pay', service = 'v2' }", "two operations"),
        ("# operation", "{ match = 'POST /pay/{x}', service = 'billing' }", "ambiguous-route"),
    ] {
        let error = parse(&POLICY.replace(place, entry)).unwrap_err();
        assert!(error.contains(expected), "{entry}: {error}");
    }
}

#[test]
fn a_lookup_that_skips_services_is_pointed_out() {
    let reconcile = "reconcile = { url = 'https://a.test/{key}', found = { '/paid' = true } }";
    for (service, warns) in [("", true), ("service = 'v2',", false)] {
        let operation = format!("{{ match = 'POST /x', {service} {reconcile} }}");
        let text = POLICY.replace("# operation", &operation);
        let (_, warnings) = Policy::parse(Path::new("policy.toml"), &text).unwrap();
        assert_eq!(format!("{warnings:?}").contains("reconcile-without-service"), warns);
    }
}
