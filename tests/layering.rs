//! Repository checks: import rules, length limits for files, functions and lines, and banned words.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a test that cannot go on has failed, and says so"
)]

#[path = "layering/modules.rs"]
mod modules;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

/// Longest line, in characters.
const LINE_CHARS_MAX: usize = 100;

/// Text banned from production code: the path prefix, the substrings and the reason.
const FORBIDDEN: &[(&str, &[&str], &str)] = &[
    (
        "protocol/src",
        &[
            "tokio",
            "openraft",
            "axum",
            "hyper",
            "tracing::",
            "rand::",
            "std::fs",
            "std::net",
            "std::thread",
            "SystemTime",
            "Instant::now",
            "HashMap",
            "HashSet",
            "async ",
        ],
        "the core is pure: time, randomness and I/O are arguments, and iteration has one order",
    ),
    (
        "cluster/src",
        &["axum", "hyper::", "tower::", "clap", "std::env", "env!("],
        "the cluster is told what to do; it serves no HTTP and reads no environment",
    ),
    (
        "cluster/src/storage",
        &[
            "openraft",
            "protocol::",
            "crate::shard",
            "crate::transport",
            "crate::raft",
            "crate::node",
        ],
        "storage keeps bytes at indexes and names",
    ),
    (
        "cluster/src/transport",
        &["openraft", "crate::storage", "crate::shard", "crate::raft", "crate::node"],
        "the transport does not look into what it carries",
    ),
    (
        "cluster/src/raft",
        &["crate::shard", "crate::node", "crate::router", "crate::formation"],
        "a replica does not know who drives it",
    ),
    (
        "cluster/src/shard",
        &["openraft", "crate::node", "crate::router", "crate::formation"],
        "a shard does not know the node around it",
    ),
    ("src", &["openraft", "bincode", "fjall"], "the edge knows the cluster only by its surface"),
    (
        "jepsen",
        &["use oncegate", "use cluster", "use protocol", "oncegate::"],
        "a judge that shares the code shares the defect",
    ),
];

/// Text allowed only in certain places: the substring, the paths and the reason.
const ONLY_IN: &[(&str, &[&str], &str)] = &[
    ("openraft", &["cluster/src/raft"], "one folder follows openraft's changes"),
    ("bincode::", &["cluster/src/codec"], "one place encodes bytes"),
    // The fault tests and the client share nothing with the product, not even its clock.
    (
        "SystemTime::now",
        &["cluster/src/clock", "jepsen/src/history", "sdk/rust/src/lease"],
        "one place reads the wall clock",
    ),
    ("fjall::", &["cluster/src/storage"], "records are kept in one place"),
];

/// File names that do not describe their contents.
const VAGUE_NAMES: &[&str] = &["util", "utils", "helper", "helpers", "common", "manager", "misc"];

/// Marks of unfinished work.
const UNFINISHED: &[&str] = &[
    concat!("todo", "!("),
    concat!("unimplemented", "!("),
    concat!("FIX", "ME"),
    concat!("XX", "X"),
];

struct Source {
    path: String,
    text: String,
}

impl Source {
    fn is_test(&self) -> bool {
        let path = &self.path;
        path.starts_with("tests/")
            || path.contains("/tests/")
            || path.ends_with("/tests.rs")
            || path.ends_with("/fixtures.rs")
            || path.contains("/tests_")
            || path.contains("/benches/")
            || path.contains("/examples/")
    }

    /// The code before the file's own test module.
    fn production(&self) -> &str {
        let is_inline = |at: &usize| self.text[*at..].lines().nth(1).unwrap().ends_with('{');
        match self.text.match_indices("#[cfg(test)]\nmod ").map(|(at, _)| at).find(is_inline) {
            Some(at) => &self.text[..at],
            None => &self.text,
        }
    }

    /// Numbered lines of production code without comments.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let lines = self.production().lines().enumerate();
        lines.map(|(number, line)| (number + 1, line)).filter(|(_, line)| {
            let line = line.trim_start();
            !line.starts_with("//")
        })
    }
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn sources() -> Vec<Source> {
    let mut found = Vec::new();
    for folder in ["src", "protocol", "cluster", "jepsen", "sdk/rust", "tests"] {
        collect(&root().join(folder), &mut found);
    }
    assert!(found.len() > 30, "the sources were not found");
    found
}

fn collect(folder: &Path, found: &mut Vec<Source>) {
    let Ok(entries) = fs::read_dir(folder) else { return };
    for entry in entries {
        let path = entry.unwrap().path();
        if path.is_dir() {
            if !path.ends_with("target") {
                collect(&path, found);
            }
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let path = path.strip_prefix(root()).unwrap().to_str().unwrap().to_owned();
            found.push(Source { path, text });
        }
    }
}

fn check(complaints: &str) {
    assert!(complaints.is_empty(), "\n{complaints}");
}

fn within(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.starts_with(['/', '.']))
}

#[test]
fn imports_point_one_way() {
    let mut complaints = String::new();
    for source in sources().iter().filter(|source| !source.is_test()) {
        for (folder, needles, why) in FORBIDDEN {
            if !within(&source.path, folder) {
                continue;
            }
            for (number, line) in source.code() {
                for needle in *needles {
                    if line.contains(needle) {
                        writeln!(complaints, "{}:{number}: `{needle}`: {why}", source.path)
                            .unwrap();
                    }
                }
            }
        }
    }
    check(&complaints);
}

#[test]
fn restricted_apis_stay_in_their_modules() {
    let mut complaints = String::new();
    for source in sources().iter().filter(|source| !source.is_test()) {
        for (needle, homes, why) in ONLY_IN {
            if homes.iter().any(|home| within(&source.path, home)) {
                continue;
            }
            for (number, line) in source.code().filter(|(_, line)| line.contains(needle)) {
                let line = line.trim();
                writeln!(complaints, "{}:{number}: {why}: {line}", source.path).unwrap();
            }
        }
    }
    check(&complaints);
}

#[test]
fn no_unwrap_outside_tests() {
    let mut complaints = String::new();
    for source in sources().iter().filter(|source| !source.is_test()) {
        for (number, line) in source.code().filter(|(_, line)| line.contains(".unwrap()")) {
            writeln!(complaints, "{}:{number}: {}", source.path, line.trim()).unwrap();
        }
    }
    check(&complaints);
}

#[test]
fn operators_get_no_debug_output_in_logs() {
    let mut complaints = String::new();
    for source in sources().iter().filter(|source| !source.is_test()) {
        for level in ["info", "warn", "error"] {
            for event in source.production().split(&format!("tracing::{level}!(")).skip(1) {
                // The fields come before the message, and `?` formats one with `Debug`.
                let (fields, message) = event.split_once('"').unwrap_or_default();
                let message = message.split('"').next().unwrap_or_default();
                let has_debug = |field: &str| field.trim_start().starts_with('?');
                if fields.split([',', '=']).any(has_debug) || message.contains(":?}") {
                    writeln!(complaints, "{}: \"{message}\" has Debug output", source.path)
                        .unwrap();
                }
            }
        }
    }
    check(&complaints);
}

#[test]
fn lines_are_short() {
    let mut complaints = String::new();
    for source in &sources() {
        for (number, line) in source.text.lines().enumerate() {
            let chars = line.chars().count();
            // A row of a table in a comment cannot be wrapped.
            if chars > LINE_CHARS_MAX && !line.trim_start().starts_with("//! |") {
                writeln!(complaints, "{}:{}: {chars} characters", source.path, number + 1).unwrap();
            }
        }
    }
    check(&complaints);
}

#[test]
fn nothing_is_unfinished_and_no_name_is_vague() {
    let mut complaints = String::new();
    for source in &sources() {
        let stem = Path::new(&source.path).file_stem().unwrap().to_str().unwrap();
        if VAGUE_NAMES.contains(&stem) {
            writeln!(complaints, "{}: name it after what it holds", source.path).unwrap();
        }
        for (number, line) in source.text.lines().enumerate() {
            for mark in UNFINISHED.iter().filter(|mark| line.contains(**mark)) {
                writeln!(complaints, "{}:{}: {mark}", source.path, number + 1).unwrap();
            }
        }
    }
    check(&complaints);
}

#[test]
fn every_crate_forbids_unsafe_code_and_opens_with_its_purpose() {
    let roots = [
        "src/lib.rs",
        "src/main.rs",
        "protocol/src/lib.rs",
        "cluster/src/lib.rs",
        "jepsen/src/lib.rs",
        "jepsen/src/main.rs",
    ];
    for root_file in roots {
        let text = fs::read_to_string(root().join(root_file)).unwrap();
        assert!(text.contains("#![forbid(unsafe_code)]"), "{root_file} allows unsafe code");
    }
    let silent: Vec<_> = sources()
        .into_iter()
        .filter(|source| !source.is_test() && !source.text.starts_with("//!"))
        .map(|source| source.path)
        .collect();
    assert!(silent.is_empty(), "files that do not say what they are for: {silent:#?}");
}

#[test]
fn dependency_versions_are_declared_in_the_workspace() {
    for manifest in ["protocol/Cargo.toml", "cluster/Cargo.toml", "jepsen/Cargo.toml"] {
        let text = fs::read_to_string(root().join(manifest)).unwrap();
        let versions: Vec<_> = text
            .lines()
            .filter(|line| line.contains("version = \"") || line.contains("= \"^"))
            .collect();
        assert!(versions.is_empty(), "{manifest} names versions: {versions:?}");
    }
}

#[test]
fn packages_outside_the_workspace_have_its_version() {
    let read = |path: &str| fs::read_to_string(root().join(path)).unwrap();
    let manifest = read("Cargo.toml");
    let version = manifest.lines().find_map(|line| line.strip_prefix("version = ")).unwrap();
    let version = version.trim_matches('"');
    for (path, text) in [
        ("sdk/java/pom.xml", format!("\n  <version>{version}</version>")),
        ("sdk/java/spring-boot-starter/pom.xml", format!("\n  <version>{version}</version>")),
        ("sdk/java/README.md", format!("oncegate-client:{version}`")),
        ("sdk/python/pyproject.toml", format!("\nversion = \"{version}\"")),
        ("sdk/typescript/package.json", format!("\"version\": \"{version}\"")),
        ("deploy/helm/oncegate/Chart.yaml", format!("\nversion: {version}\n")),
        ("deploy/helm/oncegate/Chart.yaml", format!("\nappVersion: \"{version}\"")),
        ("deploy/compose/compose.yaml", format!("oncegate:{version}}}")),
    ] {
        assert!(read(path).contains(&text), "{path} lacks {text:?}");
    }
}

#[test]
fn the_fault_tests_depend_on_nothing_of_the_product() {
    let manifest = fs::read_to_string(root().join("jepsen/Cargo.toml")).unwrap();
    for crate_name in ["oncegate", "cluster", "protocol"] {
        let named = manifest.lines().any(|line| {
            line.strip_prefix(crate_name).is_some_and(|rest| rest.starts_with(['.', ' ', '=']))
        });
        assert!(!named, "jepsen depends on {crate_name}");
    }
}

#[test]
fn every_dependency_has_its_reason_in_the_architecture() {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let architecture = fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let dependencies = manifest
        .split("[workspace.dependencies]")
        .nth(1)
        .and_then(|rest| rest.split("\n[").next())
        .unwrap();
    let names: BTreeMap<&str, bool> = dependencies
        .lines()
        .filter_map(|line| line.split_once(" = ").map(|(name, _)| name.trim()))
        .filter(|name| !matches!(*name, "cluster" | "protocol"))
        .map(|name| (name, architecture.contains(&format!("`{name}`"))))
        .collect();
    assert!(names.len() > 20, "dependencies were not found");
    let unexplained: Vec<_> = names.iter().filter(|(_, said)| !**said).map(|(n, _)| n).collect();
    assert!(unexplained.is_empty(), "no reason in ARCHITECTURE.md for {unexplained:?}");
}

#[test]
fn the_readmes_commands_exist() {
    let readme = fs::read_to_string(root().join("README.md")).unwrap();
    let test = "cargo test --profile quick --test product guarantees";
    for command in ["cargo run --profile quick --features testing -- dev", test] {
        assert!(readme.contains(command), "the README does not name `{command}`");
    }
    for word in readme.split(|c: char| c.is_whitespace() || matches!(c, '`' | '(' | ')' | ',')) {
        if word.starts_with("scripts/") || word.starts_with("docs/") {
            let path = word.trim_end_matches(['.', ':']);
            assert!(root().join(path).exists(), "the README names {path}, which does not exist");
        }
    }
}
