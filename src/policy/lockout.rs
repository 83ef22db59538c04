//! Warns of a change after which no admin could undo it.

use std::path::Path;

use crate::config::{Diagnostic, Policy, Role, Severity};

/// The rule of the warning.
pub(crate) const LAST_ADMIN: &str = "last-admin";

const WAY_BACK: &str = "Unless you mean that, add an [[admin]] to the file. Once the change is \
    active, the way back is `oncegate policy apply FILE --config oncegate.toml`, with any node's \
    process file for oncegate.toml. The admin.token in a data directory of `serve` or `dev` keeps \
    working (docs/operations/policy.md#lost-admin-token)";

pub(crate) fn warning(old: &Policy, new: &Policy, file: &Path) -> Option<Diagnostic> {
    let loss = if has_admin(old) && !has_admin(new) {
        "the last admin, whose token then gets 401 from every command and from the console"
    } else if has_operator(old) && !has_operator(new) {
        "the last admin that can change the policy"
    } else {
        return None;
    };

    let message = format!("this change removes {loss}. {WAY_BACK}");
    Some(Diagnostic {
        severity: Severity::Warning,
        ..Diagnostic::of_file(file, LAST_ADMIN, message)
    })
}

fn has_admin(policy: &Policy) -> bool {
    !policy.admins.is_empty()
}

/// Whether a token or a group of the policy may apply another one.
pub(crate) fn has_operator(policy: &Policy) -> bool {
    let mut permissions = policy.admins.iter().map(|admin| &admin.permission);
    permissions.any(|it| it.role == Role::Operator && it.tenants.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_loss_of_every_admin_or_every_operator_warns() {
        let token = |number: u8, rest: &str| {
            format!("[[admin]]\nname = 'a{number}'\ntoken_sha256 = '{number:064}'\n{rest}\n")
        };
        let operator = &token(1, "role = 'operator'");
        let other = &token(2, "role = 'operator'");
        let viewer = &token(1, "role = 'viewer'");
        let limited = &token(1, "role = 'operator'\ntenants = ['a']");
        let group = &"[sso]\nissuer = 'https://id.example'\nclient_id = 'c'\n\
            [[admin]]\nname = 'g'\ngroup = 'g'\nrole = 'operator'\n"
            .to_owned();
        let none = &String::new();

        for (old, new, warns) in [
            (operator, none, true),
            (operator, viewer, true),
            (operator, limited, true),
            (viewer, none, true),
            (group, viewer, true),
            (operator, other, false),
            (operator, group, false),
            (viewer, viewer, false),
            (none, none, false),
        ] {
            let file = Path::new("policy.toml");
            let [old, new] = [old, new].map(|text| Policy::parse(file, text).unwrap().0);
            assert_eq!(warning(&old, &new, file).is_some(), warns, "{old:?}\n{new:?}");
        }
    }
}
