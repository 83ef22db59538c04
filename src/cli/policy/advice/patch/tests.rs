use super::*;
use crate::service::advice::Entry;
use crate::service::policy::difference;

const FROM: &str = "[auth.passthrough]    # keep its other settings\n\
    from = [\"header:authorization\", \"header:x-api-key\"]";
const STORE: &str = "[[operation]]    # add to the one that you have\nmatch = \"POST /pay\"\n\
    store = { \"500\" = \"unknown\", \"404\" = \"release\" }";
const STREAM: &str = "[[operation]]\nmatch = \"POST /chat\"\nstream = true    # why";
const HEADERS: &str = "[defaults]\nheaders = [\"idempotency-key\", \"x-key\"]";

/// What every spelling below means after the lines above.
const CURED: &str = r#"
[auth.passthrough]
tenant = "app"
credentials = "rotating"
from = ["header:Authorization", "header:x-api-key"]
[defaults]
headers = ["idempotency-key", "x-key"]
[[operation]]
match = "POST /refund"
store = { 500 = "unknown" }
[[operation]]
match = "POST /pay"
store = { 500 = "unknown", 404 = "release" }
[[operation]]
match = "POST /chat"
stream = true
"#;

const TABLES: &str = r#"# one
[auth.passthrough]    # two
tenant = "app"
credentials = "rotating"
from = [
    "header:Authorization",    # three
]

[[operation]]
match = "POST /refund"
store = { 500 = "unknown" }

[[operation]]
match = 'POST /pay'
store = { "500" = "unknown" }    # four
# five"#;

const DOTTED: &str = r#"# one
auth.passthrough.tenant = "app"    # two
auth.passthrough.credentials = "rotating"
auth.passthrough.from = ["header:Authorization"]    # three

[[operation]]
match = [
    "POST /refund",    # four
    "POST /pay",    # five
]
store.500 = "unknown"
"#;

const NESTED: &str = r#"# one
[[operation]]    # two
match = ["POST /pay", "POST /refund"]    # three
[operation.store]
500 = "unknown"    # four

[auth]
passthrough = { tenant = "app", credentials = "rotating", from = ["header:Authorization"] } # five
"#;

const INLINE: &str = r#"# one
operation = [
    { match = "POST /refund", store = { 500 = "unknown" } },    # two
    { match = ["POST /pay"], store = { 500 = "unknown" } }    # three
]
defaults = { headers = ["idempotency-key"] }    # four
auth = { passthrough.tenant = "app", passthrough.credentials = "rotating", passthrough.from = [
    "header:Authorization"    # five
] }
"#;

fn patch(original: &str, all_lines: &[&str]) -> Patch {
    let advice = Vec::from_iter(all_lines.iter().map(|lines| AdviceView {
        entry: Entry { lines: Some((*lines).to_owned()), ..Entry::default() },
        ..AdviceView::default()
    }));
    Patch::of(Path::new("policy.toml"), original, &advice).unwrap()
}

/// Applies a unified diff, whose context must have the file's exact bytes.
fn applied(original: &str, diff: &str) -> String {
    let old = Vec::from_iter(original.split_inclusive('\n'));
    let mut new = String::new();
    let mut next = 0;
    for line in diff.split_inclusive('\n').skip(2).filter(|line| !line.starts_with('\\')) {
        let (sign, text) = line.split_at(1);
        if sign == "@" {
            let start: usize = text[3..].split([',', ' ']).next().unwrap().parse().unwrap();
            new += &old[next..start - 1].concat();
            next = start - 1;
            continue;
        }
        if sign != "+" {
            assert!(old[next] == text || format!("{}\n", old[next]) == text, "{diff}");
            next += 1;
        }
        if sign != "-" {
            new += text;
        }
    }
    new + &old[next..].concat()
}

#[test]
fn diff_has_the_same_meaning_and_keeps_the_comments_of_every_spelling() {
    for spelling in [TABLES, DOTTED, NESTED, INLINE] {
        for original in [spelling.to_owned(), format!("\u{feff}{}", spelling.replace('\n', "\r\n"))]
        {
            let Patch { diff, left_out } = patch(&original, &[FROM, STORE, STREAM, HEADERS]);
            assert!(left_out.is_empty(), "{left_out:?}\n{original}");

            let changed = applied(&original, &diff);
            let text = changed.trim_start_matches('\u{feff}');
            assert_eq!(difference(CURED, text), [""; 0], "{changed}");
            for comment in ["# one", "# two", "# three", "# four", "# five"] {
                assert_eq!(changed.matches(comment).count(), 1, "{comment}\n{changed}");
            }

            let is_windows = original.contains('\r');
            assert_eq!(changed.starts_with('\u{feff}'), is_windows);
            assert!(changed.split_inclusive('\n').all(|it| it.ends_with("\r\n") == is_windows));
            assert_eq!(patch(&changed, &[FROM, STORE, STREAM, HEADERS]).diff, "");
        }
    }
}

#[test]
fn diff_changes_only_the_lines_that_it_must() {
    let diff = patch(&format!("{TABLES}\n"), &[FROM, STORE]).diff;
    let changes = Vec::from_iter(diff.lines().filter(|line| line.starts_with(['+', '-'])));
    let expected = [
        "--- a/policy.toml",
        "+++ b/policy.toml",
        "+    \"header:x-api-key\",",
        "-store = { \"500\" = \"unknown\" }    # four",
        "+store = { \"500\" = \"unknown\", 404 = \"release\" }    # four",
    ];
    assert_eq!(changes, expected);
}

#[test]
fn lines_without_a_valid_place_are_named_and_left_out() {
    let unplaced =
        "# In an [[operation]] whose match takes no request from another:\n# stream = true";
    let invalid = "[[operation]]\nmatch = 'POST /pay'\nmax_snapshot = '9GiB'";
    let patch = patch(TABLES, &["--set gateway.max_request_body=2MiB", unplaced, invalid]);
    assert_eq!((patch.diff.as_str(), patch.left_out.len()), ("", 3));
}
