//! Decides whether a policy change may give a caller or an admin access that it lacked.
//!
//! Only the changes that are listed here are known not to. Any other counts as widening, so a new
//! setting is safe before anyone has classified it.

use toml::Value;

use super::diff::{Change, Difference};

/// The settings of an operation that decide how its keys and responses are handled, and not who may
/// send or resolve its requests.
const HANDLING: &str = "answer_within compress downstream error_body fingerprint headers \
    indeterminate_status isolate key_from key_max lease max_execution max_snapshot mismatch_status \
    mode money name natural_key on_unknown profile protect reconcile references replay required \
    respond retention retry_budget scope scope_by service short_retention store store_headers \
    stream wait echo_headers";

/// The settings through which `next` may give access that `active` does not.
pub(crate) fn widened_access(active: &str, next: &str) -> Vec<String> {
    let difference = Difference::between(active, next);
    let widening = difference.changes.iter().filter(|it| difference.may_widen(it));
    widening.map(|it| it.path.to_string()).collect()
}

/// The part of [`widened_access`] that a rollback needs consent for, and the rest. The rest admits
/// nobody whom `active` refuses.
pub(crate) fn revived_access(active: &str, earlier: &str) -> (Vec<String>, Vec<String>) {
    let (difference, mut revived, mut rest) =
        (Difference::between(active, earlier), vec![], vec![]);
    for change in difference.changes.iter().filter(|it| difference.may_widen(it)) {
        let admits = match change.path.keys()[..] {
            ["auth", "api_key_header"]
            | ["auth", "passthrough", "credentials"]
            | ["auth", _, "ca_file" | "cache" | "timeout" | "from" | "secret_header"]
            | ["sso", "ca_file"] => false,
            ["admin" | "auth" | "sso", ..]
            | ["tenant", "name" | "credentials", ..]
            | ["operation", "former_names"]
            | ["operation" | "defaults", "tenant" | "second_approval" | "match" | "aliases"] => {
                true
            }
            _ => false,
        };
        if admits { &mut revived } else { &mut rest }.push(change.path.to_string());
    }
    (revived, rest)
}

impl Difference {
    /// Whether one of its changes may widen access.
    pub(super) fn may_widen(&self, change: &Change) -> bool {
        let (path, after) = (&change.path, change.after.as_ref());
        let (is_added, is_removed) = (change.before.is_none(), after.is_none());
        // Removing a single setting restores its default, which may allow more.
        let is_table_removed = || self.removes_table_of(path);
        let is_safe = match path.keys()[..] {
            // These have a value of their own only while they are empty.
            ["admin" | "auth" | "defaults" | "homes" | "operation" | "service" | "tenant"]
            | ["tenant", "credentials"] => true,
            ["protect"]
            | ["audit", "retention"]
            | ["rate_limit", "per_second" | "burst"]
            | ["encryption", "required_key" | "digest_key"]
            | ["homes", "name" | "shards" | "prefer" | "survive"]
            | ["service", "name" | "hosts" | "path"]
            | ["tenant", "home" | "quota", ..]
            | ["operation" | "defaults", "forward", "key"] => true,
            // A new admin or credential is reported by its token, group or key.
            ["admin", "name"] | ["tenant", "credentials", "name"] => true,
            ["admin", "role"] => is_added || is_removed || after == Some(&"viewer".into()),
            ["admin", "tenants"] | ["tenant", "credentials", "use"] => {
                is_added || is_table_removed() || is_subset(change)
            }
            ["admin", "token_sha256" | "group"]
            | ["tenant", "name"]
            | ["tenant", "credentials", "api_key_sha256"]
            | ["cors", "origins"]
            | ["operation" | "defaults", "tenant"] => is_removed || is_subset(change),
            ["sso", "audience"] => is_removed,
            ["sso", _] | ["auth", "jwt" | "forward" | "passthrough" | "trusted_header", _] => {
                is_table_removed()
            }
            ["auth", "unlisted_tenants"] => after == Some(&"reject".into()),
            ["operation" | "defaults", "second_approval"] => {
                after == Some(&true.into()) || change.before == Some(false.into())
            }
            ["operation", setting @ ("match" | "aliases")] => {
                (is_added && setting == "match")
                    || !["tenant", "second_approval"].iter().any(|it| self.sets_beside(path, it))
            }
            // The records of a former name gain or lose the operation's second approval.
            ["operation", "former_names"] => !self.sets_beside(path, "second_approval"),
            ["operation" | "defaults", setting, ..] => HANDLING.split(' ').any(|it| it == setting),
            _ => false,
        };
        !is_safe
    }
}

/// Whether a setting with one value or a list of them gains no value.
fn is_subset(change: &Change) -> bool {
    fn items(value: &Value) -> &[Value] {
        value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
    }
    let both = change.before.as_ref().zip(change.after.as_ref());
    both.is_some_and(|(before, after)| items(after).iter().all(|it| items(before).contains(it)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn withdrawn_access_counts_as_revived() {
        let sso = "[sso]\nissuer = 'https://id.test'\n";
        let group = format!("{sso}[[admin]]\nname = 'x'\ngroup = 'g'\nrole = 'viewer'\n");
        let limited = format!("{group}tenants = ['a']\n");
        let token = format!("[[admin]]\nname = 'x'\nrole = 'viewer'\ntoken_sha256 = '{:064}'\n", 1);
        let renamed = token.replace("'x'", "'y'") + "tenants = ['a']\n";
        for (active, earlier, expected) in [
            (&*renamed, &*token, r#"admin["x"].token_sha256"#),
            (sso, &token, r#"admin["x"].token_sha256"#),
            (sso, limited.as_str(), r#"admin["x"].group"#),
            (&limited, &group, r#"admin["x"].tenants"#),
            (&limited, &limited.replace("'a'", "'b'"), r#"admin["x"].tenants"#),
            (&group, &group.replace("id.test", "old.test"), "sso.issuer"),
            (&group, &limited, ""),
            (&limited, "", ""),
        ] {
            assert_eq!(revived_access(active, earlier).0.concat(), expected);
        }
    }

    #[test]
    fn change_widens_in_one_direction_only() {
        let key =
            |more| format!("[[tenant]]\nname = 'a'\ncredentials = [{{ name = 'b', {more} }}]");
        let admin = |role| format!("[[admin]]\nname = 'x\"].y'\nrole = '{role}'");
        for (narrow, wide) in [
            (&*key("use = ['gateway']"), &*key("use = ['gateway', 'claims']")),
            (&key("api_key_sha256 = '1'"), &key("api_key_sha256 = ['1', '2']")),
            (&admin("viewer"), &admin("operator")),
            ("", "auth.jwt.issuer = 'https://id.test'"),
            ("", "defaults.tenant = 'guests'"),
            ("", "[[tenant]]\nname = 'a'"),
            ("auth.unlisted_tenants = 'reject'", ""),
            ("defaults.second_approval = true", ""),
        ] {
            assert_eq!(revived_access(narrow, wide).0.len(), 1, "{wide}");
            assert_eq!(widened_access(wide, narrow), [""; 0], "{wide}");
        }
    }

    #[test]
    fn unclassified_change_widens_in_both_directions() {
        let base = "sso.issuer = 'a'\nauth.trusted_header.name = 'b'\n";
        for setting in [
            "sso.groups_claim",
            "auth.trusted_header.secret_sha256",
            "defaults.forward.tenant_header",
            "defaults.future",
            "future",
        ] {
            let other = format!("{base}{setting} = 'x'");
            assert_eq!(widened_access(base, &other), [setting]);
            assert_eq!(widened_access(&other, base), [setting]);
        }
        assert_eq!(widened_access("", "[[operation]]\nmatch = 'POST /a'\nlease = '9s'"), [""; 0]);
    }

    #[test]
    fn former_name_needs_consent_only_beside_a_second_approval() {
        for (setting, expected) in [("money = true", 0), ("second_approval = true", 1)] {
            let plain = format!("[[operation]]\nmatch = 'POST /a'\n{setting}\n");
            let declared = format!("{plain}former_names = ['old']");
            assert_eq!(widened_access(&declared, &plain).len(), expected, "{setting}");
            assert_eq!(revived_access(&declared, &plain).0.len(), expected, "{setting}");
        }
    }

    #[test]
    fn setting_that_admits_nobody_needs_no_consent() {
        for setting in ["cors.origins", "auth.forward.timeout", "defaults.forward.tenant_header"] {
            let found = revived_access("", &format!("{setting} = 'x'"));
            assert_eq!(found, (vec![], vec![setting.to_owned()]));
        }
    }

    #[test]
    fn change_beyond_the_listed_lines_is_found() {
        let many: String = (0..50_000).map(|it| format!("defaults.store.{it} = 1\n")).collect();
        assert_eq!(widened_access(&many, "sso.issuer = 'a'"), ["sso.issuer"]);
    }
}
