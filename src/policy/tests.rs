use std::path::Path;

use super::diff::difference;
use crate::config::Policy;
use crate::schemes::ClusterPolicy;
use crate::schemes::{Barrier, PolicyChange};

fn policy(text: &str) -> ClusterPolicy {
    ClusterPolicy::from(
        Policy::parse(Path::new("policy.toml"), text).expect("the test's policy is right").0,
    )
}

fn operation(route: &str, more: &str) -> String {
    format!("[[operation]]\nmatch = \"{route}\"\n{more}\n")
}

#[test]
fn a_difference_names_each_setting_and_no_order() {
    let before = "[[operation]]\nmatch = \"POST /a\"\nlease = \"5s\"\n\
                  [[operation]]\nmatch = \"POST /b\"\n";
    let after = "protect = \"listed\"\n[[operation]]\nmatch = \"POST /b\"\nrequired = true\n\
                 [[operation]]\nmatch = \"POST /a\"\nlease = \"9s\"\n";
    let lines = [
        "~ operation[\"POST /a\"].lease: \"5s\" -> \"9s\"",
        "+ operation[\"POST /b\"].required = true",
        "+ protect = \"listed\"",
    ];
    assert_eq!(difference(before, after), lines);
    assert_eq!(difference(after, after), Vec::<String>::new());
}

#[test]
fn a_stored_policy_keeps_the_meaning_of_its_routes() {
    let text = operation("POST /x/{*rest}", "");
    let current = super::document(&policy(&text), text.clone(), String::new());
    let released = cluster::meta::PolicyDocument { text, ..Default::default() };
    for (document, is_wide) in [(current, true), (released, false)] {
        let (policy, warnings) = super::read(&document, Path::new("")).unwrap();
        assert!(policy.matching(&http::Method::POST, "/x/a").listed);
        assert_eq!(policy.matching(&http::Method::POST, "/x/a/b").listed, is_wide);
        assert_eq!(warnings.is_empty(), is_wide);
        assert!(warnings.iter().all(|it| it.message.contains("release 0.1.0")), "{warnings:?}");
    }
}

#[test]
fn a_policy_stored_by_an_earlier_release_still_rejects_unlisted_tenants() {
    let text = "[auth.trusted_header]\nname = 'X-Tenant'\nclient_names = ['proxy']\n\
        [defaults]\nisolate = 'tenant'\n";
    let mut stored = super::document(&policy(text), text.to_owned(), "ops".to_owned());
    assert!(super::read(&stored, Path::new("")).unwrap().0.accepts_unlisted_tenants());
    stored.terms = Default::default();
    assert!(!super::read(&stored, Path::new("")).unwrap().0.accepts_unlisted_tenants());
}

#[test]
fn moving_routes_into_a_list_changes_nothing() {
    let shared = "money = true\nscope_by = ['path:id']\n";
    let apart =
        operation("POST /a/{id}", shared) + &operation("POST /b/c/{id}", shared) + "name='b'";
    let routes = "'POST /a/{id}', { match = 'POST /b/c/{id}', name = 'b' }";
    let listed = format!("[[operation]]\nmatch = [{routes}]\n{shared}");
    assert_eq!(difference(&apart, &listed), Vec::<String>::new());
    let (old, new) = (&policy(&apart), &policy(&listed));
    let settings = |it: &ClusterPolicy| format!("{:?}", Vec::from_iter(it.listed()));
    assert_eq!(settings(old), settings(new));
    let barrier = PolicyChange { old, new }.record(&Default::default(), &mut Default::default());
    assert_eq!(barrier, Barrier::Unneeded);
}
