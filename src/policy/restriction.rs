//! Recognizes the edits that a node must not serve without.
//!
//! A *restriction* removes a credential, an issuer or a role, or ends shadow mode or
//! `protect = false`. Without it, somebody keeps access that the operator has withdrawn, or retries
//! execute although the operator has turned protection on. Any other edit can wait for a person.

use std::path::Path;

use super::access::items;
use super::diff::{Change, Difference};
use super::document::place;
use crate::config::{Policy, RouteMatch, TenantBlocks};
use crate::schemes::ClusterPolicy;

/// Whether the edit from `before` to `edited` has a restriction that `active` lacks. Paths in the
/// policies are relative to `folder`.
pub(crate) fn is_missing(before: &str, edited: &str, active: &str, folder: &Path) -> bool {
    let read = |text| {
        let rules = TenantBlocks::without_tenants(text);
        ClusterPolicy::from(Policy::parse_partially(&place(folder), &rules))
    };
    keeps_access(before, edited, active)
        || stays_unenforced(&read(before), &read(edited), &read(active))
}

/// Whether `before` and `active` both give some access that `edited` does not.
fn keeps_access(before: &str, edited: &str, active: &str) -> bool {
    let removed = Difference::between(edited, before);
    let kept = Difference::between(edited, active);
    if !removed.gained_credentials().is_disjoint(&kept.gained_credentials()) {
        return true;
    }
    rights(&removed).any(|one| rights(&kept).any(|other| overlap(one, other)))
}

/// The changes that add an issuer or a role, or let a credential do more.
fn rights(difference: &Difference) -> impl Iterator<Item = &Change> {
    difference.changes.iter().filter(|change| match change.path.keys()[..] {
        ["auth", "jwt", "issuer"]
        | ["sso", "issuer"]
        | ["admin", "role" | "tenants"]
        | ["tenant", "credentials", "use"] => difference.may_widen(change),
        // These methods require the setting, so its absence is theirs. Another value removes no
        // access.
        ["auth", "forward", "url"] | ["auth", "passthrough", "credentials"] => {
            change.before.is_none()
        }
        _ => false,
    })
}

/// Whether two changes of one policy give a right in common.
fn overlap(one: &Change, other: &Change) -> bool {
    if one.path != other.path {
        return false;
    }
    // A setting that limits a right allows everything when it is absent.
    let Some((values, other_values)) = one.after.as_ref().zip(other.after.as_ref()) else {
        return true;
    };
    let granted = one.before.as_ref().map_or(&[][..], items);
    let mut gained = items(values).iter().filter(|value| !granted.contains(value));
    gained.any(|value| items(other_values).contains(value))
}

/// Whether `edited` enforces a route that `before` observes or exempts, and `active` does not.
fn stays_unenforced(
    before: &ClusterPolicy,
    edited: &ClusterPolicy,
    active: &ClusterPolicy,
) -> bool {
    let enforces_defaults = |policy: &ClusterPolicy| policy.defaults().is_enforced();
    if enforces_defaults(edited) && !enforces_defaults(before) && !enforces_defaults(active) {
        return true;
    }

    let turned_off = routes(before).filter(|route| !route.settings.is_enforced());
    // An edit can also take a route out of the defaults' shadow mode by listing it.
    let observed = routes(edited).filter(|route| {
        before.successor(route).is_some_and(|former| !former.settings.is_enforced())
    });
    turned_off.chain(observed).any(|route| enforces(edited, &route) && !enforces(active, &route))
}

/// The listed operations, including the exempt ones.
fn routes(policy: &ClusterPolicy) -> impl Iterator<Item = RouteMatch<'_>> {
    policy
        .listed()
        .filter_map(|operation| Some(policy.of_listed(policy.listed_as(&operation.name)?)))
}

fn enforces(policy: &ClusterPolicy, route: &RouteMatch<'_>) -> bool {
    policy.successor(route).is_some_and(|successor| successor.settings.is_enforced())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHADOW: &str = "defaults.mode = 'shadow'\n";

    fn lacks(before: &str, edited: &str, active: &str) -> bool {
        is_missing(before, edited, active, Path::new(""))
    }

    fn key(number: u8, uses: &str) -> String {
        format!(
            "[[tenant]]\nname = 'a'\ncredentials = [{{ name = 'b', \
             api_key_sha256 = '{number:064}', use = [{uses}] }}]\n"
        )
    }

    fn admin(lines: &str) -> String {
        format!("[[admin]]\nname = 'x'\ntoken_sha256 = '{:064}'\n{lines}\n", 1)
    }

    fn viewer(tenants: &str) -> String {
        admin(&format!("role = 'viewer'\ntenants = [{tenants}]"))
    }

    fn issuer(host: &str) -> String {
        format!(
            "[auth.jwt]\nissuer = 'https://{host}'\naudience = 'a'\ntenant = 'a'\n\
             jwks_url = 'https://{host}/keys'\n"
        )
    }

    fn route(lines: &str) -> String {
        format!("[[operation]]\nmatch = 'POST /pay'\n{lines}\n")
    }

    #[test]
    fn restriction_is_missing_until_it_is_active() {
        let forward = "[auth.forward]\nurl = '/me'\ntenant = 'a'\ncaller = 'json:/id'";
        for (before, edited) in [
            (key(1, "'gateway'"), String::new()),
            (key(1, "'gateway'"), key(2, "'gateway'")),
            (key(1, "'gateway', 'claims'"), key(1, "'gateway'")),
            (admin("role = 'operator'"), admin("role = 'viewer'")),
            (admin("role = 'viewer'"), viewer("'a'")),
            (viewer("'a', 'b'"), viewer("'a'")),
            (issuer("old.test"), issuer("new.test")),
            (issuer("old.test"), String::new()),
            (forward.to_owned(), String::new()),
            (SHADOW.to_owned(), String::new()),
            (SHADOW.to_owned(), SHADOW.to_owned() + &route("mode = 'enforce'")),
            (route("mode = 'shadow'"), route("")),
            (route("protect = false"), route("")),
            (route("protect = false"), String::new()),
        ] {
            assert!(lacks(&before, &edited, &before), "{before} -> {edited}");
            assert!(!lacks(&before, &edited, &edited), "{before} -> {edited}");
            assert!(!lacks(&edited, &edited, &before), "an unedited file: {edited}");
        }
    }

    #[test]
    fn other_edits_are_no_restriction() {
        let listed = "protect = 'listed'\n";
        for (before, edited) in [
            (String::new(), key(1, "'gateway'")),
            (String::new(), issuer("new.test")),
            (admin("role = 'viewer'"), admin("role = 'operator'")),
            (String::new(), SHADOW.to_owned()),
            (route(""), route("retention = '7d'")),
            (route(""), route("protect = false")),
            (route("protect = false"), route("mode = 'shadow'")),
            (listed.to_owned(), listed.to_owned() + &route("")),
            (listed.to_owned() + &route("mode = 'shadow'"), listed.to_owned()),
            (SHADOW.to_owned(), SHADOW.to_owned() + &route("")),
        ] {
            assert!(!lacks(&before, &edited, &before), "{before} -> {edited}");
        }
    }

    #[test]
    fn active_policy_may_have_the_restriction_in_another_form() {
        assert!(!lacks(&key(1, "'gateway'"), &key(3, "'gateway'"), &key(2, "'gateway'")));
        assert!(!lacks(&issuer("1.test"), &issuer("3.test"), &issuer("2.test")));
        assert!(!lacks(&viewer("'a', 'b'"), &viewer("'a'"), &viewer("'a', 'c'")));

        let shadow_defaults = SHADOW.to_owned() + &route("");
        assert!(lacks(&shadow_defaults, &route(""), &route("mode = 'shadow'")));
    }
}
