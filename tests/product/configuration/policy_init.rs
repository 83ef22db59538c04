//! `oncegate policy init` writes the first policy from its flags.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use serde_json::{Value, json};

fn init(folder: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
    command.current_dir(folder).args(["policy", "init"]).args(arguments).output().unwrap()
}

fn printed(flags: &[&str]) -> String {
    let folder = tempfile::tempdir().unwrap();
    let output = init(folder.path(), &[&["-"], flags].concat());
    assert!(output.status.success(), "{output:?}");
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);
    String::from_utf8(output.stdout).unwrap()
}

fn refusal(flags: &[&str]) -> String {
    let folder = tempfile::tempdir().unwrap();
    let output = init(folder.path(), flags);
    assert!(!output.status.success(), "{flags:?}: {output:?}");
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);
    String::from_utf8(output.stderr).unwrap()
}

fn settings(flags: &[&str]) -> Value {
    toml::from_str(&printed(flags)).unwrap()
}

#[test]
fn policy_omits_whatever_no_flag_names() {
    let expected = json!({
        "auth": { "passthrough": {
            "tenant": "app", "from": ["header:Authorization"], "credentials": "rotating",
        } },
        "defaults": { "scope": "account", "retention": "7d", "on_unknown": "expire" },
    });
    assert_eq!(settings(&[]), expected);

    let operation = json!({
        "match": "POST /pay", "money": true, "required": true, "store": { "500": "unknown" },
    });
    assert_eq!(settings(&["--money", "POST /pay"])["operation"], json!([operation]));
}

#[test]
fn each_setting_follows_a_comment() {
    let text = printed(&["--session-cookie=sid", "--money=POST /pay", "--reference=/order_id"]);
    let lines = Vec::from_iter(text.lines());
    for pair in lines.windows(2).filter(|pair| !pair[1].is_empty() && !pair[1].starts_with('#')) {
        assert!(pair[0].starts_with("# "), "{pair:?}");
    }

    let declared: Value = toml::from_str(&text).unwrap();
    assert_eq!(declared["auth"]["passthrough"]["from"][1], "cookie:sid");
}

#[test]
fn only_a_money_route_raises_the_question_about_a_rate_limiter() {
    for (flags, asks) in [(&["--money", "POST /pay"][..], true), (&[], false)] {
        let folder = tempfile::tempdir().unwrap();
        let message = String::from_utf8(init(folder.path(), flags).stdout).unwrap();
        for text in [message, printed(flags)] {
            assert_eq!(text.contains("Does a rate limiter stand"), asks, "{text}");
        }
    }
}

#[test]
fn references_belong_to_the_routes_just_before_them() {
    let [a, b] = ["--money=POST /a", "--money=POST /b"];
    let [x, y] = ["--reference=/x", "--reference=form:y"];
    for (flags, expected) in [
        (&[a, b, x][..], json!([["/x"], ["/x"]])),
        (&[a, x, b, y], json!([["/x"], ["form:y"]])),
        (&[a, x, y, b], json!([["/x", "form:y"], null])),
    ] {
        let operations = settings(flags)["operation"].take();
        let references = operations.as_array().unwrap().iter().map(|it| it["references"].clone());
        assert_eq!(Value::from_iter(references), expected, "{flags:?}");
    }
}

#[test]
fn lookup_asks_for_the_references_and_the_parameters_of_its_route() {
    let lookup = |flags: &[&str]| {
        settings(&[flags, &["--release-after=5m"]].concat())["operation"][0]["reconcile"].take()
    };
    let by_field =
        lookup(&["--money=POST /pay", "--reference=/order/id", "--lookup=http://a/paid"]);
    let expected = json!({
        "url": "http://a/paid?order_id={/order/id}&nocache={random}",
        "found": { "/paid": true },
        "not_found": { "/paid": false, "/error": { "exists": false } },
        "release_after": "5m", "max_age": "30d",
    });
    assert_eq!(by_field, expected);

    let in_shop = lookup(&["--money=POST /{shop}/pay", "--reference=/id", "--lookup=http://a/"]);
    assert_eq!(in_shop["url"], "http://a/?id={/id}&shop={path:shop}&nocache={random}");
    let namesakes = lookup(&["--money=POST /{id}/pay", "--reference=/id", "--lookup=http://a/"]);
    assert_eq!(namesakes["url"], "http://a/?id={/id}&id_2={path:id}&nocache={random}");

    for (url, expected) in [
        ("http://a/paid?v=1", "http://a/paid?v=1&id={path:id}&nocache={random}"),
        ("http://a/paid?order=", "http://a/paid?order={path:id}&nocache={random}"),
        ("http://a/orders/{path:id}", "http://a/orders/{path:id}?nocache={random}"),
        ("http://a/paid?n={random}", "http://a/paid?n={random}&id={path:id}"),
    ] {
        assert_eq!(lookup(&["--money=POST /orders/{id}/pay", "--lookup", url])["url"], expected);
    }
}

#[test]
fn each_lookup_needs_its_own_release_after() {
    let pay = ["--money=POST /pay/{id}", "--lookup=http://a/paid"];
    let ship = ["--money=POST /ship/{id}", "--release-after=2h", "--lookup=http://a/shipped"];
    for flags in [&pay[..], &[&ship[..], &pay].concat()] {
        let error = refusal(flags);
        assert!(error.contains("--release-after") && error.contains("search index"), "{error}");
    }

    let operations = settings(&[&pay[..], &["--release-after=5m"], &ship].concat());
    assert_eq!(operations["operation"][0]["reconcile"]["release_after"], "5m");
    assert_eq!(operations["operation"][1]["reconcile"]["release_after"], "2h");
}

#[test]
fn payment_and_refund_that_share_a_lookup_are_reported() {
    let folder = tempfile::tempdir().unwrap();
    let is_reported = |policy: &str| {
        fs::write(folder.path().join("policy.toml"), policy).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
        command.current_dir(&folder).args(["config", "check", "policy.toml"]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).contains("shared-lookup")
    };
    let policy = |pay: &[&str], refund: &[&str]| {
        printed(&[pay, &["--release-after=1m"], refund, &["--release-after=1m"]].concat())
    };
    let pay = ["--money=POST /pay", "--reference=/order", "--lookup=http://a/paid"];

    let shared = policy(&pay, &["--money=POST /refund", pay[1], pay[2]]);
    assert!(is_reported(&shared));
    assert!(is_reported(&shared.replacen("&nocache={random}", "", 1)));
    assert!(!is_reported(&shared.replace("release_after =", "# release_after =")));
    assert!(is_reported(&policy(&pay, &["--money=POST /{order}/refund", pay[2]])));
    let own = ["--money=POST /refund", pay[1], "--lookup=http://a/refunded"];
    assert!(!is_reported(&policy(&pay, &own)));

    for (url, is_shared) in [("http://a/{path:1}", true), ("http://a/{path:1}/{path:2}", false)] {
        let [pay, refund] = ["--money=POST /{id}/pay", "--money=POST /{id}/refund"];
        let text = policy(&[pay, "--lookup", url], &[refund, "--lookup", url]);
        assert_eq!(is_reported(&text), is_shared, "{url}");
    }
}

#[test]
fn parameter_of_another_router_is_refused_with_the_right_spelling() {
    for (segment, spelling) in [
        ("<int:id>", "{id}"),
        ("<id>", "{id}"),
        ("<uuid:order_id>.json", "{order_id}.json"),
        ("<path:file>", "{*file}"),
        ("[id]", "{id}"),
        ("[id=integer]", "{id}"),
        ("[[...slug]]", "{*slug}"),
        ("order-<id>", "{id}"),
        (r"(\d+)", "{id}"),
        ("[0-9]+", "{id}"),
        ("pay(.:format)", "pay"),
    ] {
        let error = refusal(&["--money", &format!("POST /orders/{segment}")]);
        assert!(error.contains(&format!("write \"{spelling}\"")), "{segment}: {error}");
    }

    for segment in ["items[0]", "filter[name]", "[1]", "Orders(1)", "$batch", "c++", "%3Cid%3E"] {
        let route = format!("POST /orders/{segment}");
        assert_eq!(settings(&["--money", &route])["operation"][0]["match"], route);
    }
}

#[test]
fn value_of_a_flag_stays_one_string() {
    let reference = "/a\"b'\\ROUTE";
    let policy = settings(&["--money", "POST /pay", "--reference", reference]);
    assert_eq!(policy["operation"][0]["references"], json!([reference]));
}

#[test]
fn existing_file_is_kept_and_invalid_flags_write_none() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("policy.toml");
    for flags in [
        &["--money", "/pay"][..],
        &["--money", "POST /pay\"\nprotect = false"],
        &["--money", "POST /pay", "--money", "POST /pay"],
        &["--money", "POST /pay", "--reference", "order_id"],
        &["--reference", "/order_id", "--money", "POST /pay"],
        &["--session-cookie", "a; b"],
        &["--money=POST /pay", "--lookup=http://a/paid", "--release-after=1m"],
        &["--money=POST /{id}", "--lookup=http://a/paid", "--release-after=soon"],
        &["--money=POST /{id}", "--release-after=1m"],
        &["--money=POST /{id}", "--money=POST /a/{id}", "--lookup=http://a/", "--release-after=1m"],
    ] {
        let output = init(folder.path(), flags);
        assert!(!output.status.success() && !file.exists(), "{flags:?}: {output:?}");
    }

    assert!(init(folder.path(), &[]).status.success());
    let written = fs::read_to_string(&file).unwrap();
    assert_eq!(written, printed(&[]));

    let again = init(folder.path(), &["--money", "POST /pay"]);
    assert!(String::from_utf8_lossy(&again.stderr).contains("exists"), "{again:?}");
    assert!(!again.status.success());
    assert_eq!(fs::read_to_string(&file).unwrap(), written);
}

#[test]
fn lookup_is_added_to_one_route_of_a_file_as_users_save_it() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("policy.toml");
    let add = |route: &str| {
        let flags = ["--url=https://a.test/paid", "--release-after=5m", "--unique"];
        let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
        command.args(["policy", "add-lookup"]).arg(&file).arg(route).args(flags).output().unwrap()
    };
    let plain =
        printed(&["--money=POST /a", "--reference=/id", "--money=POST /b", "--reference=/n"]);
    for (original, route, position, query) in [
        (plain.clone(), "POST /a", 0, "?id={/id}&"),
        (plain.trim_end().to_owned(), "POST /b", 1, "?n={/n}&"),
        (format!("\u{feff}{}", plain.replace('\n', "\r\n")), "POST /a", 0, "?id={/id}&"),
    ] {
        fs::write(&file, &original).unwrap();
        assert!(!add("POST /other").status.success());
        assert_eq!(fs::read_to_string(&file).unwrap(), original);

        let output = add(route);
        assert!(output.status.success(), "{output:?}");
        let changed = fs::read_to_string(&file).unwrap();
        assert!(original.lines().all(|line| changed.contains(line)), "{changed}");
        let policy: Value = toml::from_str(changed.trim_start_matches('\u{feff}')).unwrap();
        let lookup = &policy["operation"][position]["reconcile"];
        assert!(lookup["url"].as_str().unwrap().contains(query) && lookup["unique"] == true);
        assert!(policy["operation"][1 - position]["reconcile"].is_null());

        assert!(String::from_utf8_lossy(&add(route).stderr).contains("already has a lookup"));
    }
}
