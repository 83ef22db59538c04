//! The setting `former_names`.

use super::*;

const SERVICES: &str = "service = [{ name = 'eu', path = '/eu' }, { name = 'us', path = '/us' }]\n";

fn named(name: &str, lines: &str) -> String {
    format!("[[operation]]\nmatch = 'POST /{name}'\nname = '{name}'\n{lines}\n")
}

#[test]
fn former_name_has_the_keys_and_settings_of_its_operation() {
    let policy = policy(&named("new", "former_names = ['old', 'older']\nmoney = true")).unwrap();
    for name in ["new", "old", "older"] {
        let route = policy.named(name).unwrap();
        assert_eq!((&*route.name, route.settings.money), ("new", true), "{name}");
        assert_eq!(policy.of_record(name).name, "new");
    }
    assert!(!policy.named("other").unwrap().listed);
}

#[test]
fn former_name_is_read_within_its_service() {
    let of =
        |service, names| named("new", &format!("service = '{service}'\nformer_names = {names}"));
    let everywhere = named("new", "former_names = ['old']");
    let both = of("eu", "['old']") + &of("us", "['old']");
    for (operations, sent, expected) in [
        (&everywhere, "eu:old", "eu:new"),
        (&everywhere, "old", "new"),
        (&of("eu", "['old']"), "eu:old", "eu:new"),
        (&of("eu", "['old']"), "old", "eu:new"),
        (&of("eu", "['old']"), "us:old", "us:old"),
        (&of("eu", "['eu:old']"), "old", "old"),
        (&of("eu", "['new']"), "new", "eu:new"),
        (&of("eu", "['us:new']"), "us:new", "eu:new"),
        (&of("eu", "['removed:new']"), "removed:new", "eu:new"),
        (&both, "us:old", "us:new"),
        (&both, "old", "old"),
    ] {
        let policy = policy(&format!("{SERVICES}{operations}")).unwrap();
        assert_eq!(policy.named(sent).unwrap().name, expected, "{sent}\n{operations}");
        assert_eq!(policy.of_record(sent).name, expected, "{sent}\n{operations}");
    }
}

#[test]
fn invalid_entry_is_reported_at_its_position() {
    let others = named("listed", "former_names = ['taken']");
    let too_long = format!("'{}'", "a".repeat(129));
    for (entry, expected) in [
        ("'new'", "own name"),
        ("'eu:new'", "own name"),
        ("'listed'", "the name of another operation"),
        ("'eu:listed'", "the name of another operation"),
        ("'taken'", "already belongs to \"listed\""),
        ("'old'", "listed twice"),
        ("''", "1 to 128 bytes"),
        ("' old'", "1 to 128 bytes"),
        ("'zahlung-ü'", "visible ASCII"),
        (&too_long, "1 to 128 bytes"),
        ("'POST /old'", "list it in \"aliases\""),
        ("7", "a list of strings"),
    ] {
        let own = named("new", &format!("former_names = ['old',\n{entry}]"));
        let found = findings(&format!("{SERVICES}{others}{own}"));
        assert!(found.starts_with("policy.toml:10:1: error"), "{entry}: {found}");
        assert!(found.contains(expected) && found.lines().count() == 1, "{entry}: {found}");
    }
}

#[test]
fn misplaced_or_long_list_is_refused() {
    let list = |count| {
        format!("former_names = {:?}", Vec::from_iter((0..count).map(|n: u8| n.to_string())))
    };
    for (text, expected) in [
        (named("new", &list(9)), "at most 8"),
        (named("new", "former_names = 'old'"), "a list of strings"),
        (named("new", &format!("protect = false\n{}", list(1))), "has no effect"),
        (format!("[defaults]\n{}\n{}", list(1), named("new", "")), "has no setting"),
        (format!("[[operation]]\nmatch = ['POST /a', 'POST /b']\n{}", list(1)), "only one"),
    ] {
        let found = findings(&text);
        assert!(found.contains(expected) && found.lines().count() == 1, "{text}: {found}");
    }

    let routes = "aliases = ['POST /v1/new']\nformer_names = ['POST /new', 'POST /v1/new']";
    for lines in [&list(0), &list(8), routes] {
        policy(&named("new", lines)).unwrap();
    }
}

#[test]
fn former_name_of_an_unreadable_operation_is_not_taken_for_an_unlisted_one() {
    let text = named("new", "former_names = ['old']\nfuture = true");
    let policy = Policy::parse_partially(Path::new(""), &text);
    assert!(policy.disabled.check_operation("old").is_err());
}
