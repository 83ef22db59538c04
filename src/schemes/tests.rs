use std::path::Path;

use cluster::meta::PolicyDocument;
use protocol::{Fence, Timestamp};

use super::*;
use crate::auth::tenant::identifies_alike;
use crate::config::Policy;

const FILE: &str = "policy.toml";

fn policy(text: &str) -> ClusterPolicy {
    ClusterPolicy::from(Policy::parse(Path::new(FILE), text).expect("the test's policy is valid").0)
}

fn operation(route: &str, more: &str) -> String {
    format!("[[operation]]\nmatch = '{route}'\n{more}\n")
}

fn tenant(name: &str, credential: &str, keys: &str) -> String {
    let digests: Vec<_> = keys.chars().map(|key| key.to_string().repeat(64)).collect();
    format!(
        "[[tenant]]\nname = '{name}'\ncredentials = [{{ name = '{credential}', api_key_sha256 = \
         {digests:?}, use = ['gateway'] }}]\n"
    )
}

/// Applies the policies in order. Returns the history, and whether the last change has a barrier.
fn history(texts: &[&str]) -> (SchemeHistory, bool) {
    let (mut history, mut needs_barrier) = (SchemeHistory::default(), false);
    for (pair, version) in texts.windows(2).zip(1..) {
        let old = policy(pair[0]).with_previous_schemes(&history.encode(), Path::new(FILE));
        let document = PolicyDocument { text: pair[0].to_owned(), version, ..Default::default() };
        let change = PolicyChange { old: &old, new: &policy(pair[1]) };
        needs_barrier = change.record(&document, &mut history) != Barrier::Unneeded;
        history.seal(Fence::new(0, version));
    }
    (history, needs_barrier)
}

/// The last policy, with its previous key schemes.
fn active(texts: &[&str]) -> ClusterPolicy {
    let text = texts.last().unwrap();
    policy(text).with_previous_schemes(&history(texts).0.encode(), Path::new(FILE))
}

/// Those of the `operations` for whose records the change keeps a previous key scheme.
fn kept<'a>(before: &str, after: &str, operations: &[&'a str]) -> Vec<&'a str> {
    let active = active(&[before, after]);
    let is_kept = |name: &&str| {
        let mut former = active.previous.policies().iter();
        former.any(|it| !it.needed_by(name).is_empty())
    };
    operations.iter().copied().filter(is_kept).collect()
}

#[test]
fn settings_that_do_not_name_records_keep_nothing() {
    let settings = "name = 'a'\nkey_from = ['query:k']\nheaders = ['Idempotency-Key']";
    let before = operation("POST /a/{id}", settings);
    for after in [
        before.replace("{id}", "{other}"),
        before.replace("['query:k']", "['form:k', 'query:k']"),
        before.replace("'Idempotency-Key'", "'Idempotency-Key', 'X-Key'"),
        before.replace("headers = ['Idempotency-Key']", ""),
        format!("{before}lease = '20s'\nrequired = true"),
        format!("rate_limit = {{ per_second = 1 }}\n{before}"),
        before.clone() + &tenant("new", "web", "a"),
    ] {
        let (history, needs_barrier) = history(&[&before, &after]);
        assert!(history.encode().is_empty() && !needs_barrier, "{after}");
    }
}

#[test]
fn changed_operation_is_kept_and_no_other() {
    let other = operation("POST /b", "name = 'b'");
    let with = |settings: &str| operation("POST /a/{id}", settings) + &other;
    let before = with("name = 'a'");
    for after in [
        other.clone(),
        with("name = 'x'"),
        with("name = 'a'\nscope = 'account'"),
        with("name = 'a'\nisolate = 'credential'"),
        with("name = 'a'\nscope_by = ['path:id']"),
        with("name = 'a'\nscope_by = ['host']"),
        with("name = 'a'\nnatural_key = ['/id']"),
        with("name = 'a'\nheaders = ['X-Key']"),
        // These two take keys away from the fallback header.
        with("name = 'a'\nheaders = ['Idempotency-Key']"),
        with("name = 'a'\nkey_from = ['query:k']"),
        with("name = 'a'\ntenant = 'guests'"),
        before.replace("/a/{id}", "/a/{id}/x"),
        before.clone() + &operation("POST /a/7", "name = 'narrow'"),
    ] {
        assert_eq!(kept(&before, &after, &["a", "b", "POST /c"]), ["a"], "{after}");
    }
}

#[test]
fn graphql_profile_changes_names_only_with_json_fields() {
    for (fields, expected) in [("", 0), ("key_from = ['/k']", 1), ("scope_by = ['json:/k']", 1)] {
        let plain = operation("POST /a", fields);
        let graphql = format!("{plain}profile = 'graphql'");
        assert_eq!(kept(&plain, &graphql, &["POST /a"]).len(), expected, "{fields}");
        assert_eq!(kept(&graphql, &plain, &["POST /a"]).len(), expected, "{fields}");
    }
}

#[test]
fn only_changes_that_do_more_than_list_routes_count_towards_the_limit() {
    let before = operation("POST /v1/{*rest}", "name = 'all'");
    let inside = operation("POST /v1/pay", "money = true");
    for (after, expected) in [
        (before.clone() + &operation("POST /other", "isolate = 'credential'"), 0),
        (before.clone() + &inside, 0),
        (before.replace("'all'", "'renamed'") + &inside, 1),
        (format!("[defaults]\nscope = 'account'\n{before}{inside}"), 1),
        (inside.clone(), 1),
    ] {
        let stored = SchemeHistory::decode(&history(&[&before, &after]).0.encode()).unwrap();
        assert_eq!((stored.namings.len(), stored.rules_count()), (1, expected), "{after}");
    }
}

#[test]
fn new_route_keeps_only_the_unlisted_paths_that_it_takes() {
    let listed = operation("POST /a/{id}", "name = 'a'");
    let names = ["a", "POST /a/x", "POST /a/y", "POST /b", "PATCH /a/x"];
    assert_eq!(kept("", &listed, &names), ["a", "POST /a/x", "POST /a/y"]);
}

#[test]
fn change_of_authentication_or_services_keeps_every_operation() {
    let (listed, names) = (operation("POST /a", "name = 'a'"), ["a", "POST /b", "job"]);
    for added in [
        "[auth.trusted_header]\nname = 'X-Tenant'\nclient_names = ['proxy']\n\
        [defaults]\nisolate = 'tenant'\n",
        "[auth.passthrough]\ntenant = 'app'\ncredentials = 'rotating'\n",
        "[[service]]\nname = 'files'\npath = '/files'\n",
    ] {
        let changed = listed.clone() + added;
        assert_eq!(kept(&listed, &changed, &names), names, "{added}");
        assert_eq!(kept(&changed, &listed, &names), names, "{added}");
    }
}

#[test]
fn only_shadow_mode_and_unlisting_end_protection() {
    let listed = operation("POST /a", "name = 'a'");
    let ends = |after: &str| {
        let change = PolicyChange { old: &policy(&listed), new: &policy(after) };
        let ended = ["a", "POST /b"].map(|name| change.ends_protection(name));
        assert!(change.may_end_protection() || ended == [false; 2], "{after}");
        ended
    };
    assert_eq!(ends(""), [false, false]);
    assert_eq!(ends(&listed.replace("'a'", "'renamed'")), [false, false]);
    assert_eq!(ends(&format!("{listed}mode = 'shadow'")), [true, false]);
    assert_eq!(ends(&format!("protect = 'listed'\n{listed}")), [false, true]);
    assert_eq!(ends("protect = 'listed'"), [true, true]);
    assert_eq!(ends(&(listed.clone() + &operation("POST /b", "mode = 'shadow'"))), [false, true]);
}

#[test]
fn raised_retention_is_recorded_for_the_successor() {
    let before = operation("POST /a", "name = 'a'\nretention = '2d'");
    let raised =
        |after: &str| Vec::from_iter(history(&[&before, after]).0.namings.remove(0).raised);
    assert_eq!(raised(&before.replace("2d", "3d")), ["a"]);
    assert_eq!(raised(&before.replace("2d", "9d").replace("'a'", "'b'")), ["b"]);
    assert!(raised(&before.replace("2d", "1d")).is_empty());
}

#[test]
fn former_name_keeps_its_own_records_and_raises_their_retention() {
    let other = operation("POST /b", "name = 'b'");
    let plain = other + &operation("POST /a", "name = 'a'\nmoney = true");
    let declared = format!("{plain}former_names = ['old']");
    for (before, after) in [(&plain, &declared), (&declared, &plain)] {
        assert_eq!(kept(before, after, &["a", "old", "b", "job"]), ["a", "old"], "{after}");
    }

    let raised = history(&[&plain, &declared]).0.namings.remove(0).raised;
    assert_eq!(Vec::from_iter(raised), ["a"]);
    assert!(history(&[&declared, &format!("{declared}\nlease = '9s'")]).0.encode().is_empty());
}

#[test]
fn revoking_an_api_key_needs_no_barrier_and_moving_one_does() {
    let before = tenant("a", "web", "ab");
    assert!(!history(&[&before, &tenant("a", "web", "b")]).1);
    assert!(!history(&[&before, &tenant("a", "web", "abc")]).1);
    assert!(history(&[&before, &tenant("a", "shop", "ab")]).1);
    assert!(history(&[&before, &tenant("b", "web", "ab")]).1);
}

#[test]
fn rotated_api_key_inherits_the_former_names_of_its_credential() {
    let steps = [tenant("a", "web", "a"), tenant("b", "web", "a"), tenant("b", "web", "c")];
    let active = active(&steps.each_ref().map(String::as_str));
    let current = ApiKeyOwner { tenant: "b".to_owned(), credential: "web".to_owned() };
    let owners = |digest: u8, current| {
        let owners = active.previous.owners(Some(&[digest; 32]), current).into_iter();
        Vec::from_iter(owners.map(|it| (it.owner.unwrap().tenant.as_str(), it.is_revoked)))
    };
    assert_eq!(owners(0xcc, Some(&current)), [("a", false)]);
    assert_eq!(owners(0xaa, None), [("b", true), ("a", true)]);
}

#[test]
fn a_day_of_new_api_keys_under_passthrough_stays_within_the_limits() {
    let passthrough = "[auth.passthrough]\ntenant = 'app'\ncredentials = 'stable'\n";
    let (one, _) = history(&[passthrough, &(passthrough.to_owned() + &tenant("a", "web", "a"))]);
    assert_eq!((one.rules_count(), one.namings[0].api_keys.len()), (0, 1));
    assert!(one.encode().len() * 24 * 60 < cluster::meta::PREVIOUS_SCHEMES_BYTES_MAX / 10);
}

#[test]
fn former_policy_is_stored_without_its_tenants() {
    let before = tenant("a", "web", "a") + &operation("POST /a", "name = 'a'");
    let (history, _) = history(&[&before, &tenant("a", "web", "a")]);
    assert!(!history.namings[0].rules.as_ref().unwrap().text.contains("tenant"));
    assert_eq!(SchemeHistory::decode(&history.encode()).unwrap(), history);
}

#[test]
fn document_of_a_later_release_fails_closed() {
    let policy = policy("").with_previous_schemes(br#"{"3":[]}"#, Path::new(FILE));
    assert!(policy.previous.unreadable.is_some() && !policy.previous.is_empty());
}

#[test]
fn swapped_api_keys_inherit_nothing_from_each_other() {
    let owners = |first, second| tenant(first, "web", "a") + &tenant(second, "web", "b");
    let steps = [owners("x", "y"), owners("y", "x"), owners("x", "y")];
    let active = active(&steps.each_ref().map(String::as_str));
    let current = ApiKeyOwner { tenant: "x".to_owned(), credential: "web".to_owned() };
    for digest in [Some(&[0xaa; 32]), None] {
        let found = active.previous.owners(digest, Some(&current)).into_iter();
        assert_eq!(Vec::from_iter(found.map(|it| it.owner.unwrap().tenant.as_str())), ["y", "x"]);
    }
}

#[test]
fn record_whose_operation_cannot_be_interpreted_keeps_the_naming() {
    let names = ["POST /a/josé", "", "POST /b c", "POST /b/josé", "job"];
    assert_eq!(kept("", &operation("POST /a/{id}", ""), &names), names[..3]);
}

#[test]
fn end_of_shadow_mode_keeps_a_naming_only_if_names_change() {
    let [shadow, enforced, scoped] =
        ["mode = 'shadow'", "", "scope = 'account'"].map(|it| operation("POST /a", it));
    assert!(history(&[&shadow, &enforced]).0.encode().is_empty());
    assert_eq!(kept(&shadow, &scoped, &["POST /a"]), ["POST /a"]);
}

#[test]
fn new_credential_is_excluded_only_where_it_has_always_been_isolated() {
    let step = |credential, [a, b]: [bool; 2]| {
        let isolate = |is_on| if is_on { "isolate = 'credential'" } else { "" };
        tenant("t", credential, credential)
            + &operation("POST /a", isolate(a))
            + &operation("POST /b", isolate(b))
    };
    let steps = [step("1", [false; 2]), step("2", [true, false]), step("2", [true; 2])];
    let active = active(&steps.each_ref().map(String::as_str));
    let oldest = &active.previous.policies()[1].isolation;
    let excludes = |name| oldest.excludes("t", "2", active.of_record(name).settings);
    assert_eq!(["POST /a", "POST /b"].map(excludes), [true, false]);
}

#[test]
fn unlisted_route_has_a_successor_after_its_service_is_removed() {
    let (old, new) = (policy("[[service]]\nname = 's'\npath = '/a'\n"), policy(""));
    assert_eq!(new.successor(&old.of_record("s:POST /a")).unwrap().name, "POST /a");
}

#[test]
fn barrier_is_deferrable_only_if_a_revocation_renames_nothing_else() {
    let passthrough = "[auth.passthrough]\ntenant = 'app'\ncredentials = 'stable'\n";
    let old = policy(&(tenant("a", "web", "ab") + passthrough));
    for (after, expected) in [
        (tenant("a", "web", "b"), Barrier::Deferrable),
        (tenant("a", "web", "bc"), Barrier::Deferrable),
        (String::new(), Barrier::Deferrable),
        (tenant("a", "web", "abc"), Barrier::Required),
        (tenant("a", "shop", "b"), Barrier::Required),
        (tenant("a", "web", "b") + &operation("POST /a", ""), Barrier::Required),
    ] {
        let change = PolicyChange { old: &old, new: &policy(&format!("{after}{passthrough}")) };
        let barrier = change.record(&PolicyDocument::default(), &mut SchemeHistory::default());
        assert_eq!(barrier, expected, "{after}");
    }
}

/// The precedent of the first operation of `after`.
fn precedent(before: &str, after: &str) -> Precedent {
    let (old, new) = (&policy(before), &policy(after));
    let mut precedents = Precedents::new(new);
    precedents.add(&PolicyChange { old, new }, new, Timestamp::ZERO..Timestamp::ZERO);
    precedents.of(new.listed().next().unwrap()).unwrap().clone()
}

#[test]
fn precedent_compares_everything_that_identifies_a_request_to_the_api() {
    use LookupReach::{Complete, MayMiss, MayMistake};
    let lookup = "references = ['/id']\n[operation.reconcile]\nfound.'/ok' = true\n\
                  url = 'https://a.test/{upstream_key}/{/id}'\nresponse.status = 201";
    let own = tenant("a", "web", "a");
    let pay = |more: &str| own.clone() + &operation("POST /pay/{id}", more);
    let (derived, scoped) = ("forward.key = 'derived'\n", "forward.key = 'scoped'\n");
    for (before, after, expected) in [
        (pay("name = 'old'\nretention = '48h'"), "", (true, Complete)),
        (own.clone(), "", (true, Complete)),
        (pay("") + &operation("POST /other", derived), "", (true, Complete)),
        (pay("") + &operation("POST /pay/card", derived), "", (false, MayMiss)),
        (pay(derived), "", (false, MayMiss)),
        (pay("key_from = ['/key']"), "", (false, MayMiss)),
        (pay("forward.tenant_header = 'X-Account'"), "", (false, MayMiss)),
        (pay("fingerprint.ignore = ['/id']"), "", (true, MayMiss)),
        (pay("") + &tenant("b", "web", "b"), "", (true, MayMistake)),
        (pay(scoped) + &tenant("b", "web", "b"), scoped, (true, Complete)),
        (pay(&format!("{scoped}name = 'old'")), scoped, (false, MayMiss)),
        (pay(scoped).replace("name = 'a'", "name = 'b'"), scoped, (false, MayMiss)),
        (pay(derived), scoped, (false, MayMiss)),
    ] {
        let found = precedent(&before, &pay(&[after, lookup].concat()));
        assert_eq!((found.keeps_key, found.lookup), expected, "{before}");
    }
}

#[test]
fn only_the_scheme_before_the_upgrade_leaves_long_tokens_to_passthrough() {
    let text = "[auth.jwt]\nissuer = 'i'\naudience = 'a'\ntenant = 't'\n\
                jwks_url = 'https://id.example/keys'\n\
                [auth.passthrough]\ntenant = 'app'\ncredentials = 'rotating'\n";
    let document = PolicyDocument { text: text.to_owned(), version: 1, ..Default::default() };
    let load =
        |it: &SchemeHistory| policy(text).with_previous_schemes(&it.encode(), Path::new(FILE));
    let passed = Some(NO_BOUNDARY);
    let mut history = SchemeHistory { merged_at: passed, ranked_at: passed, ..Default::default() };

    history.keep_every_operation(&load(&history), &document);
    history.long_tokens_at = passed;
    history.keep_every_operation(&load(&history), &document);

    let active = load(&history);
    assert!(!active.auth.skips_long_tokens);
    let former = active.previous.policies().iter();
    let are_alike = Vec::from_iter(former.map(|it| identifies_alike(&it.policy, &active)));
    assert_eq!(are_alike, [true, false]);
}

#[test]
fn one_pattern_finds_any_number_of_respelled_records() {
    let text = operation("POST /pay/{id}:capture", "") + &operation("POST /refund/{id}", "");
    let mut history = SchemeHistory::default();
    let mut old = policy(&text);
    old.routes.merges_spellings = false;
    old.routes.ranks_spellings = false;
    let document = PolicyDocument { text: text.clone(), version: 1, ..Default::default() };
    history.keep_every_operation(&old, &document);
    history.merged_at = Some(NO_BOUNDARY);
    let load =
        |it: &SchemeHistory| policy(&text).with_previous_schemes(&it.encode(), Path::new(FILE));
    let (active, mut found) = (load(&history), FoundVariants::default());
    for id in 0..3000 {
        found.add(&active.previous.policies()[0], &active, &format!("POST //Pay/{id}:Capture/"));
    }
    found.add(&active.previous.policies()[0], &active, "POST /root/v1/PAY/%61:capture");
    found.note_in(history.namings[0].rules.as_mut().unwrap());

    let active = load(&history);
    let former = &active.previous.policies()[0];
    let paths = former.other_paths(&active, None, &http::Method::POST, "/pay/2999:capture");
    assert!(paths.contains(&"//Pay/2999:Capture/".to_owned()), "{paths:?}");
    let below_root = former.other_paths(&active, None, &http::Method::POST, "/pay/a:capture");
    assert!(below_root.contains(&"/PAY/%61:capture".to_owned()), "{below_root:?}");
    for route in active.listed().flat_map(|it| it.routes()) {
        assert_eq!(former.was_respelled(route), route.path().starts_with("/pay"), "{route}");
    }
}
