//! Checks the manual against the repository: its links resolve, and its paths exist.
//! `scripts/reference.sh --check` compares the reference tables with their sources.
//!
//! Uses only the standard library, so plain `rustc --test` runs it without building the workspace.

#![allow(clippy::unwrap_used, reason = "an unreadable file fails the test")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

type Names = BTreeSet<String>;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Files under `dir` with the given extension, and its module file. Excludes test modules.
fn files(dir: impl AsRef<Path>, extension: &str) -> Vec<PathBuf> {
    let dir = root().join(dir);
    let mut found =
        BTreeSet::from_iter(Some(dir.with_extension(extension)).filter(|it| it.exists()));
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.file_stem().is_some_and(|stem| stem == "tests") {
            continue;
        }
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|it| it == extension) {
            found.insert(path);
        }
    }
    found.into_iter().collect()
}

fn pages() -> Vec<PathBuf> {
    let top = ["README.md", "ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md"];
    let manual = [files("docs", "md"), files("sdk/docs", "md")].concat();
    manual.into_iter().chain(top.map(|name| root().join(name))).collect()
}

/// A Rust file without comment lines and its inline test module.
fn production_code(file: impl AsRef<Path>) -> String {
    let text = read(file);
    let lines = text.split_inclusive('\n').take_while(|line| *line != "mod tests {\n");
    lines.filter(|line| !line.trim_start().starts_with("//")).collect()
}

/// The production code under `dir`.
fn source(dir: &str) -> String {
    files(dir, "rs").iter().map(production_code).collect()
}

/// A page without its fenced code blocks.
fn prose(page: impl AsRef<Path>) -> String {
    read(page).split("```").step_by(2).collect()
}

/// Every substring between `open` and the next `close`.
fn between<'a>(text: &'a str, open: &'a str, close: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(open).skip(1).filter_map(move |rest| Some(rest.split_once(close)?.0))
}

fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// The code spans in the first column of the tables of a reference page.
fn row_names(page: &str) -> Names {
    let page = prose(format!("docs/reference/{page}"));
    between(&page, "\n| ", " |").flat_map(code_spans).map(str::to_owned).collect()
}

/// The anchors that GitHub generates for a page's headings.
fn anchors(page: &Path) -> Names {
    let anchor = |heading: &str| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.replace(|c: char| !c.is_alphanumeric() && !matches!(c, '-' | '_'), "")
    };
    prose(page).lines().filter(|line| line.starts_with('#')).map(anchor).collect()
}

#[track_caller]
fn assert_documented(in_source: &Names, documented: &Names) {
    assert!(!in_source.is_empty(), "found nothing in the source");
    let missing: Vec<_> = in_source.difference(documented).collect();
    let stale: Vec<_> = documented.difference(in_source).collect();
    assert!(
        missing.is_empty() && stale.is_empty(),
        "missing from docs/reference: {missing:?}\ndocumented but not in the source: {stale:?}"
    );
}

#[test]
fn links_and_anchors_resolve() {
    let mut broken = Vec::new();
    for page in pages() {
        for link in between(&prose(&page), "](", ")").filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            if !target.is_file() || !(anchor.is_empty() || anchors(&target).contains(anchor)) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links: {broken:#?}");
}

/// The files under `dir` that ship or that explain the code. Skips what a build leaves behind.
fn shipped_files(dir: &Path) -> Vec<PathBuf> {
    let skipped = ["node_modules", "target", "dist", "build", "__pycache__"];
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || skipped.contains(&name.as_str()) {
            continue;
        }
        if entry.file_type().unwrap().is_dir() {
            found.extend(shipped_files(&entry.path()));
        } else {
            found.push(entry.path());
        }
    }
    found
}

/// The paths such as `docs/guides/advice.md#cures` in a text.
fn named_pages(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && !"/._-#".contains(c))
        .filter_map(|word| Some(&word[word.find("sdk/docs/").or_else(|| word.find("docs/"))?..]))
        .map(|path| path.trim_end_matches('.'))
        .filter(|path| path.ends_with(".md") || path.contains(".md#"))
}

/// Error messages, alerts and comments send their readers to pages of the manual.
#[test]
fn links_in_code_and_alerts_resolve() {
    let dirs = ["src", "cluster/src", "protocol/src", "sdk", "deploy", "packaging"];
    let mut checked = 0;
    let mut broken = Vec::new();
    for file in dirs.iter().flat_map(|dir| shipped_files(&root().join(dir))) {
        let Ok(text) = fs::read_to_string(&file) else { continue };
        for link in named_pages(&text) {
            let (page, anchor) = link.split_once('#').unwrap_or((link, ""));
            // A library's README names the contract relative to `sdk`.
            let mut targets = [root().join(page), root().join("sdk").join(page)].into_iter();
            let target = targets.find(|path| path.is_file());
            if !target.is_some_and(|page| anchor.is_empty() || anchors(&page).contains(anchor)) {
                broken.push(format!("{}: {link}", file.display()));
            }
            checked += 1;
        }
    }
    assert!(checked > 0 && broken.is_empty(), "broken links: {broken:#?}");
}

/// Other pages state the present, so that nobody has to know the project's history to read them.
#[test]
fn only_the_changelog_and_the_upgrade_pages_name_an_old_release() {
    let changelog = read("CHANGELOG.md");
    let old_releases: Vec<_> =
        between(&changelog, "\n## ", "\n").skip(1).chain(["0.1.0"]).collect();
    let exempt =
        ["CHANGELOG.md", "docs/operations/upgrade.md", "docs/operations/older-releases.md"]
            .map(|page| root().join(page));
    let dirs = ["sdk", "examples", "bench", "scripts", "packaging"];
    let others = dirs.iter().flat_map(|dir| shipped_files(&root().join(dir)));
    let readmes = others.filter(|file| file.ends_with("README.md"));

    let mut found = Vec::new();
    for page in pages().into_iter().chain(readmes).filter(|page| !exempt.contains(page)) {
        for number in read(&page).split(|c: char| !c.is_ascii_digit() && c != '.') {
            if old_releases.contains(&number.trim_end_matches('.')) {
                found.push(format!("{}: {number}", page.display()));
            }
        }
    }
    assert!(found.is_empty(), "state the rule without its history: {found:#?}");
}

#[test]
fn repository_paths_exist() {
    let dirs = ["src/", "cluster/", "protocol/", "jepsen/", "tests/", "scripts/", "docs/"];
    let mut missing = Vec::new();
    for page in pages() {
        for word in read(&page).split([' ', '\n', '`', '#']) {
            if dirs.iter().any(|dir| word.starts_with(dir))
                && !word.contains('$')
                && !root().join(word).exists()
            {
                missing.push(format!("{}: {word}", page.display()));
            }
        }
    }
    assert!(missing.is_empty(), "no such path: {missing:#?}");
}

#[test]
fn index_links_every_page() {
    let index = root().join("docs/README.md");
    let text = prose(&index);
    let linked: Vec<_> = between(&text, "](", ")").map(|link| index.with_file_name(link)).collect();
    for page in files("docs", "md") {
        assert!(page == index || linked.contains(&page), "not in the index: {}", page.display());
    }
}

/// The arguments of a call, given the text after its opening parenthesis.
fn arguments(call: &str) -> &str {
    let mut depth = 1;
    let end = call.find(|c| {
        depth += i32::from(c == '(') - i32::from(c == ')');
        depth == 0
    });
    &call[..end.unwrap()]
}

/// The value of a string literal, or of a constant written as `module::NAME`.
fn string_value(expression: &str) -> String {
    let Some((module, name)) = expression.split_once("::") else {
        return expression.trim_matches('"').to_owned();
    };
    let in_module = |path: &PathBuf| path.with_extension("").iter().any(|part| part == module);
    let code: String = files("src", "rs").into_iter().filter(in_module).map(read).collect();
    let definition = format!("const {name}: &str = \"");
    let value = between(&code, &definition, "\"").next();
    value.unwrap_or_else(|| panic!("no definition of {expression}")).to_owned()
}

/// The tables come from the OpenAPI document, so this finds a route that is served but is not in
/// `ClaimsApi` or `AdminApi`. A router cannot list its routes.
#[test]
fn reference_lists_every_route() {
    let methods = ["GET", "POST", "PUT", "PATCH", "DELETE"];
    let mut routes = Names::new();
    for line in read("src/api/admin/routes.rs").lines().filter(|line| line.contains("\" => ")) {
        let (method, rest) = line.trim().split_once(" \"").unwrap();
        let (path, _) = rest.split_once('"').unwrap();
        routes.insert(format!("{} {path}", method.to_uppercase()));
    }
    for call in source("src/api").split(".route(").skip(1).filter(|it| !it.starts_with('$')) {
        let (path, handlers) = arguments(call).split_once(',').unwrap();
        let path = string_value(path.trim());
        let served = methods.iter().filter(|it| handlers.contains(&(it.to_lowercase() + "(")));
        routes.extend(served.map(|method| format!("{method} {path}")));
    }
    let reference: String = files("docs/reference", "md").iter().map(prose).collect();
    let documented = code_spans(&reference)
        .filter(|span| span.split_once(" /").is_some_and(|(method, _)| methods.contains(&method)))
        .filter(|span| *span != "POST /path") // The placeholder for an unlisted operation.
        .map(|span| span.split('?').next().unwrap().to_owned());
    assert_documented(&routes, &documented.collect());
}

/// The tables come from the catalogs, so this finds a metric that a catalog lacks or has outlived.
#[test]
fn reference_lists_every_metric() {
    let code = source("src") + &source("cluster/src");
    let metrics = between(&code, "\"oncegate_", "\"")
        .filter(|name| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'))
        .filter(|name| *name != "probe") // A JSON field that `oncegate probe` sends.
        .map(|name| format!("oncegate_{name}"));
    assert_documented(&metrics.collect(), &row_names("metrics.md"));
}

#[test]
fn default_policy_accepts_the_callers_of_dev() {
    let sources = |file| read(file).lines().find(|it| it.starts_with("from")).unwrap().to_owned();
    assert_eq!(sources("src/cli/passthrough.toml"), sources("src/cli/dev/passthrough.toml"));
}

/// The README's sample uses the default directory, whose responses would be replayed.
#[test]
fn examples_with_an_upstream_have_their_own_data_directory() {
    let text = read("docs/start/quickstart.md") + &read("docs/journal/tutorial.md");
    let commands: Vec<_> = text.lines().filter(|line| line.contains("dev --upstream")).collect();
    let directories: BTreeSet<_> =
        commands.iter().filter_map(|line| Some(line.split_once("--data-dir ")?.1)).collect();
    assert!(!commands.is_empty() && directories.len() == commands.len(), "{commands:#?}");
}

/// A newcomer reads these two before their first replay.
#[test]
fn first_pages_are_short() {
    for page in ["README.md", "docs/start/quickstart.md"] {
        let words = read(page).split_whitespace().count();
        assert!(words <= 700, "{page} has {words} words; move something to a later page");
    }
}

#[test]
fn payment_guide_shows_the_policy_of_the_examples() {
    let guide = read("docs/journal/payments.md");
    let shown = between(&guide, "# policy.toml\n", "```").next().unwrap();
    assert_eq!(shown, read("examples/payments/policy.toml"));
}
