//! Checks the manual against the repository: links resolve, and the reference pages list exactly
//! the routes, error codes, metrics, commands and settings in the source.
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

/// Released binaries, alert rules and libraries cannot follow a page that moves.
#[test]
fn released_links_resolve() {
    let redirects = read("scripts/ci/manual/book.toml");
    for link in read("tests/manual/released-links.txt").lines() {
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let headings = anchors(Path::new(file));
        assert!(anchor.is_empty() || headings.contains(anchor), "no such heading: {link}");

        // The site has no page for a signpost.
        if headings.contains("moved") {
            let address = file.trim_start_matches("docs").replace(".md", ".html");
            assert!(redirects.contains(&format!("\n\"{address}\" = ")), "no redirect: {link}");
        }
    }
}

#[test]
fn repository_paths_exist() {
    let dirs = ["src/", "cluster/", "protocol/", "jepsen/", "tests/", "scripts/", "docs/"];
    let mut missing = Vec::new();
    for page in pages() {
        for word in read(&page).split([' ', '\n', '`']) {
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
        if read(&page).starts_with("# Moved\n") {
            continue;
        }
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

#[test]
fn reference_lists_every_route() {
    let methods = ["GET", "POST", "PUT", "PATCH", "DELETE"];
    let mut routes = Names::new();
    for call in source("src/api").split(".route(").skip(1) {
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

#[test]
fn reference_lists_every_error_code() {
    let code: String = read("src/problem/code.rs").split_whitespace().collect();
    // Each row of the table starts with the code's name and its status.
    let codes = code.split("(\"").skip(1).filter_map(|row| {
        let (name, rest) = row.split_once("\",")?;
        rest.starts_with(['4', '5']).then(|| name.to_owned())
    });
    let page = prose("docs/reference/errors.md");
    let (_, table) = page.split_once("## Error codes").unwrap();
    let documented = between(table, "\n| `", "`").skip(1).map(str::to_owned);
    assert_documented(&codes.collect(), &documented.collect());
}

#[test]
fn reference_lists_every_metric() {
    let code = source("src") + &source("cluster/src");
    let metrics = between(&code, "\"oncegate_", "\"")
        .filter(|name| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'))
        .filter(|name| *name != "probe") // A JSON field that `oncegate probe` sends.
        .map(|name| format!("oncegate_{name}"));
    assert_documented(&metrics.collect(), &row_names("metrics.md"));
}

fn kebab_case(variant: &str) -> String {
    let mut name = String::new();
    for c in variant.chars().take_while(char::is_ascii_alphanumeric) {
        if c.is_ascii_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.push(c.to_ascii_lowercase());
    }
    name
}

/// The leaf commands under `command`, whose clap arguments are the struct `args`.
fn commands(code: &str, command: &str, args: &str) -> Names {
    let body = |item: String| between(code, &item, "\n}").next().unwrap_or_default().to_owned();
    let fields = body(format!("struct {args} {{"));
    let Some(field) = between(&fields, "#[command(subcommand)]", ",").next() else {
        return Names::from([command.to_owned()]);
    };
    body(format!("enum {} {{", field.rsplit(' ').next().unwrap()))
        .lines()
        .filter_map(|line| line.strip_prefix("    "))
        .filter(|line| line.starts_with(char::is_uppercase))
        .flat_map(|variant| {
            let args = variant.trim_end_matches([')', ',', '>']).rsplit(['(', ':']).next().unwrap();
            commands(code, &format!("{command} {}", kebab_case(variant)), args)
        })
        .collect()
}

#[test]
fn reference_lists_every_command() {
    let rows = row_names("cli.md");
    let documented = rows.iter().filter(|row| row.starts_with("oncegate ")).map(|usage| {
        let words = usage.split(' ').take_while(|word| word.starts_with(char::is_lowercase));
        words.collect::<Vec<_>>().join(" ")
    });
    let in_source = commands(&source("src/cli"), "oncegate", "Arguments");
    assert_documented(&in_source, &documented.collect());
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Functions in the configuration parser whose string argument is not the name of a setting.
const NOT_GETTERS: &str =
    "Some error host map_or of_file replace sample set starts_with trim_start_matches write_str";

/// The string literal at the start of `code`, if it could be the name of a setting.
fn leading_name(code: &str) -> Option<&str> {
    let (name, _) = code.trim_start().strip_prefix('"')?.split_once('"')?;
    (name.starts_with(char::is_lowercase) && name.chars().all(is_word)).then_some(name)
}

/// The settings that a file of the parser reads. Their names are passed as `getter("name")` or
/// `getter(section, "name")`, or are constants within a function.
fn settings_read_by(code: &str) -> impl Iterator<Item = &str> {
    let passed = code.match_indices('(').filter_map(|(at, _)| {
        let function = code[..at].rsplit(|c| !is_word(c)).next()?;
        let arguments = code[at + 1..].trim_start();
        let second = arguments.trim_start_matches(|c| is_word(c) || c == '&').strip_prefix(',');
        let is_getter = !function.is_empty() && !NOT_GETTERS.split(' ').any(|it| it == function);
        leading_name(second.unwrap_or(arguments)).filter(|_| is_getter)
    });
    let constants = between(code, "    const ", ";").filter_map(|it| it.split_once(": &str = "));
    passed.chain(constants.filter_map(|(_, value)| leading_name(value)))
}

/// The names in the first column of the "Setting" tables, and those that the operation assigns.
fn documented_settings() -> Names {
    let page = read("docs/reference/configuration.md");
    let (_, reference) = page.split_once("\n## oncegate.toml").unwrap();
    let rows = between(reference, "\n| Setting |", "\n\n").flat_map(str::lines);
    let paths = rows.filter_map(|row| row.strip_prefix("| ")?.split('|').next());
    let in_tables = paths.flat_map(code_spans).flat_map(|path| path.split('.'));
    let operation = between(reference, "```toml\n[[operation]]", "```").next().unwrap();
    let assigned = operation.match_indices(" = ").map(|(at, _)| &operation[..at]);
    let in_operation = assigned.filter_map(|before| before.rsplit(|c| !is_word(c)).next());
    in_tables.chain(in_operation).chain(["operation"]).map(str::to_owned).collect()
}

/// Compares names without their tables, so a name that two tables share counts once.
#[test]
fn reference_lists_every_setting() {
    let mut settings = Names::new();
    for code in files("src/config", "rs").iter().map(production_code) {
        if code.contains("Section<") {
            settings.extend(settings_read_by(&code).map(str::to_owned));
        }
    }
    assert_documented(&settings, &documented_settings());
}

#[test]
fn default_policy_accepts_the_callers_of_dev() {
    let sources = |file| read(file).lines().find(|it| it.starts_with("from")).unwrap().to_owned();
    assert_eq!(sources("src/cli/passthrough.toml"), sources("src/cli/dev/passthrough.toml"));
}

/// The README's sample uses the default directory, whose responses would be replayed.
#[test]
fn examples_with_an_upstream_have_their_own_data_directory() {
    let text = read("README.md") + &read("docs/journal/tutorial.md");
    let commands: Vec<_> = text.lines().filter(|line| line.contains("dev --upstream")).collect();
    let directories: BTreeSet<_> =
        commands.iter().filter_map(|line| Some(line.split_once("--data-dir ")?.1)).collect();
    assert!(!commands.is_empty() && directories.len() == commands.len(), "{commands:#?}");
}

#[test]
fn payment_guide_shows_the_policy_of_the_examples() {
    let guide = read("docs/journal/payments.md");
    let shown = between(&guide, "# policy.toml\n", "```").next().unwrap();
    assert_eq!(shown, read("examples/payments/policy.toml"));
}
