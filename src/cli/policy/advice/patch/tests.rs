mod any_traffic;

use http::Method;

use super::*;
use crate::advice::Entry;

const SLOW: &str = "[[operation]]    # add to the one that you have\nmatch = \"POST /pay\"\n\
    answer_within = \"35s\"\nmax_execution = \"120s\"";
const LESS_SLOW: &str = "[[operation]]\nmatch = \"POST /pay\"\nmax_execution = \"90s\"";

const TABLES: &str = r#"# one
[[operation]]    # two
match = 'POST /pay'
max_execution = "1m"    # three

[operation.store]
500 = "unknown"    # four

[[operation.downstream]]
idempotent = false
# five"#;

const DOTTED: &str = r#"# one
defaults.max_execution = "1m"    # two

[[operation]]
match = [
    "POST /refund",    # three
    { match = "POST /pay", name = "pay" },    # four
]
store.500 = "unknown"    # five
"#;

const INLINE: &str = r#"# one
operation = [
    { match = "POST /refund", store = { 500 = "unknown" } },    # two
    { match = ["POST /pay"], answer_within = "2s" }    # three
]    # four
# five
"#;

fn parsed(text: &str) -> Policy {
    Policy::parse(Path::new("policy.toml"), text)
        .unwrap_or_else(|error| panic!("{error}\n{text}"))
        .0
}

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
fn diff_raises_the_timeouts_and_keeps_the_comments_of_every_spelling() {
    for spelling in [TABLES, DOTTED, INLINE] {
        for original in [spelling.to_owned(), format!("\u{feff}{}", spelling.replace('\n', "\r\n"))]
        {
            let Patch { diff, left_out } = patch(&original, &[SLOW, LESS_SLOW]);
            assert!(left_out.is_empty(), "{left_out:?}\n{original}");

            let changed = applied(&original, &diff);
            let policy = parsed(changed.trim_start_matches('\u{feff}'));
            let pay = policy.matching(&Method::POST, "/pay").settings;
            assert_eq!((pay.answer_within.get(), pay.max_execution.get()), (35_000, 120_000));
            for comment in ["# one", "# two", "# three", "# four", "# five"] {
                assert_eq!(changed.matches(comment).count(), 1, "{comment}\n{changed}");
            }

            let is_windows = original.contains('\r');
            assert_eq!(changed.starts_with('\u{feff}'), is_windows);
            assert!(changed.split_inclusive('\n').all(|it| it.ends_with("\r\n") == is_windows));
            assert_eq!(patch(&changed, &[SLOW, LESS_SLOW]).diff, "");
        }
    }
}

#[test]
fn diff_changes_only_the_lines_that_it_must() {
    let diff = patch(&format!("{TABLES}\n"), &[SLOW]).diff;
    let changes = Vec::from_iter(diff.lines().filter(|line| line.starts_with(['+', '-'])));
    let expected = [
        "--- a/policy.toml",
        "+++ b/policy.toml",
        "-max_execution = \"1m\"    # three",
        "+max_execution = \"120s\"    # three",
        "+answer_within = \"35s\"",
    ];
    assert_eq!(changes, expected);
}

#[test]
fn timeout_that_the_policy_cannot_take_is_named_and_left_out() {
    let policy = "[[operation]]\nmatch = 'POST /pay'\non_unknown = 'takeover'\n\
        downstream = [{ idempotent = true, retention = '90s' }]\n";
    let patch = patch(policy, &[SLOW]);
    assert_eq!((patch.diff.as_str(), patch.left_out.len()), ("", 1));
}

#[test]
fn comparison_accepts_nothing_but_a_raise_within_the_limits() {
    let before = "[[operation]]\nmatch = 'POST /pay'\n";
    for (added, is_accepted) in [
        ("max_execution = '5m'\nanswer_within = '35s'", true),
        ("max_execution = '301s'", false),
        ("answer_within = '36s'", false),
        ("answer_within = '29s'", false),
        ("max_execution = '5m'\nstream = true", false),
        ("[defaults]\nmax_execution = '2m'", false),
        ("[[operation]]\nmatch = 'POST /other'", false),
    ] {
        let after = format!("{before}{added}");
        let file = Path::new("policy.toml");
        assert_eq!(only_raises_timeouts(file, before, &after), is_accepted, "{added}");
    }
}
