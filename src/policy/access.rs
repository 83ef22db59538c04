//! Decides whether a policy change may give a caller or an admin access that it lacked.
//!
//! The table in `settings.rs` has each setting's rule. An unknown setting counts as widening.

use toml::Value;

use super::diff::{Change, Difference};
use super::settings::{self, Access, When};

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
        let admits = matches!(settings::access(&change.path.keys()), Access::Admits(_));
        if admits { &mut revived } else { &mut rest }.push(change.path.to_string());
    }
    (revived, rest)
}

impl Difference {
    /// Whether one of its changes may widen access.
    pub(super) fn may_widen(&self, change: &Change) -> bool {
        let when = match settings::access(&change.path.keys()) {
            Access::Neutral | Access::Table => return false,
            Access::Widens(when) | Access::Admits(when) => when,
        };

        let after = change.after.as_ref();
        let is_added = change.before.is_none();
        let is_removed = after.is_none();
        let is_table_removed = || self.removes_table_of(&change.path);
        let sets = |key| self.sets_beside(&change.path, key);

        match when {
            When::Always => true,
            When::Gained => !(is_removed || is_subset(change)),
            When::Limit => !(is_added || is_table_removed() || is_subset(change)),
            When::UnlessRemoved => !is_removed,
            When::UnlessTableRemoved => !is_table_removed(),
            When::UnlessRejecting => after != Some(&"reject".into()),
            When::Role => !(is_added || is_removed || after == Some(&"viewer".into())),
            When::Approval => after != Some(&true.into()) && change.before != Some(false.into()),
            When::Route => !is_added && (sets("tenant") || sets("second_approval")),
            When::Alias => sets("tenant") || sets("second_approval"),
            When::FormerName => sets("second_approval"),
        }
    }
}

/// Whether a setting with one value or a list of them gains no value.
fn is_subset(change: &Change) -> bool {
    let both = change.before.as_ref().zip(change.after.as_ref());
    both.is_some_and(|(before, after)| items(after).iter().all(|it| items(before).contains(it)))
}

/// The values of a setting that has one or a list of them.
pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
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
