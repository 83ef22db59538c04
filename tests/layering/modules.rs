//! The import graph between the top-level modules of a crate.

use std::collections::{BTreeMap, BTreeSet};

use super::{Source, check, sources};

/// The modules of `src/`, lowest layer first. A module imports only from lower layers.
const LAYERS: &[&[&str]] = &[
    &["telemetry"],
    &["problem"],
    &["admission"],
    &["net"],
    &["protocols"],
    &["config"],
    &["terms", "openapi"],
    &["auth"],
    &["schemes"],
    &["store"],
    &["audit", "request"],
    &["recovery"],
    &["policy", "stats"],
    &["claim"],
    &["advice"],
    &["gateway"],
    &["api"],
    &["server"],
    &["cli"],
];

/// Files that only gather other modules, and the simulation hooks, which release builds omit.
const EXEMPT: &[&str] = &["lib", "main", "testing"];

/// For each module, the modules that it imports, each with a file that does so.
type Graph = BTreeMap<String, BTreeMap<String, String>>;

/// Every path in a file's production code, with `a::{b, c}` expanded to `a::b` and `a::c`.
fn paths(source: &Source) -> Vec<Vec<String>> {
    let code: Vec<_> = source.code().map(|(_, line)| line).collect();
    let code = code.join("\n");
    let is_path = |c: char| c.is_alphanumeric() || matches!(c, '_' | ':');
    let (mut found, mut groups) = (Vec::new(), Vec::<String>::new());
    for piece in code.split_inclusive(|c| !is_path(c)) {
        let word = piece.trim_end_matches(|c| !is_path(c));
        let path = groups.concat() + word;
        if piece.ends_with("::{") {
            groups.push(word.to_owned());
        } else if !word.is_empty() && path.contains("::") {
            found.push(path.split("::").map(str::to_owned).collect());
        }
        if piece.ends_with('}') {
            groups.pop();
        }
    }
    found
}

/// The import graph of the crate in `root`. A name that `lib.rs` re-exports counts as an import of
/// the module that it comes from.
fn graph(sources: &[Source], root: &str) -> Graph {
    let lib = sources.iter().find(|source| source.path == format!("{root}lib.rs")).unwrap();
    let exports = paths(lib);
    let mut graph = Graph::new();
    for source in sources.iter().filter(|source| !source.is_test()) {
        let Some(file) = source.path.strip_prefix(root) else { continue };
        let module: Vec<_> =
            file.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
        if EXEMPT.contains(&module[0]) {
            continue;
        }
        let imports = graph.entry(module[0].to_owned()).or_default();
        for path in paths(source) {
            let supers = path.iter().take_while(|part| *part == "super").count();
            let name = match path[0].as_str() {
                "crate" => path.get(1),
                _ if supers == module.len() => path.get(supers),
                _ => None,
            };
            let Some(name) = name else { continue };
            let export = exports.iter().find(|export| export.last() == Some(name));
            let origin = export.and_then(|export| export.iter().find(|part| *part != "crate"));
            let target = origin.unwrap_or(name);
            if target != module[0] && !EXEMPT.contains(&target.as_str()) {
                imports.insert(target.clone(), source.path.clone());
            }
        }
    }
    graph
}

/// The imports for which `is_wrong(from, to)` holds, one per line.
fn violations(graph: &Graph, is_wrong: impl Fn(&str, &str) -> bool) -> String {
    let mut lines = Vec::new();
    for (from, imports) in graph {
        for (to, file) in imports.iter().filter(|(to, _)| is_wrong(from, to)) {
            lines.push(format!("{file}: {from} imports {to}"));
        }
    }
    lines.join("\n")
}

/// The imports that are part of a cycle.
fn cycles(graph: &Graph) -> String {
    violations(graph, |from, to| {
        let (mut pending, mut reached) = (vec![to], BTreeSet::new());
        while let Some(module) = pending.pop() {
            if reached.insert(module)
                && let Some(imports) = graph.get(module)
            {
                pending.extend(imports.keys().map(String::as_str));
            }
        }
        reached.contains(from)
    })
}

#[test]
fn edge_modules_import_only_lower_layers() {
    let graph = graph(&sources(), "src/");
    let modules: BTreeSet<_> = graph.keys().map(String::as_str).collect();
    assert_eq!(modules, LAYERS.concat().into_iter().collect(), "list every module in LAYERS");
    let layer = |module: &str| LAYERS.iter().position(|layer| layer.contains(&module));
    check(&violations(&graph, |from, to| layer(to).is_none() || layer(to) >= layer(from)));
}

#[test]
fn top_level_modules_have_no_import_cycles() {
    let sources = sources();
    for root in ["src/", "cluster/src/"] {
        check(&cycles(&graph(&sources, root)));
    }
}

#[test]
fn a_cycle_is_found_through_groups_relative_paths_and_re_exports() {
    let sources = [
        ("src/lib.rs", "pub use a::{One, Two};"),
        ("src/a.rs", "#[cfg(test)]\nmod tests;\nuse crate::{\n d::{X, Y},\n b::Z,\n};"),
        ("src/b/inner.rs", "fn f() { super::super::c::g(); super::a::h() }"),
        ("src/c/mod.rs", "use crate::Two;"),
        ("src/d.rs", "// crate::a\n#[cfg(test)]\nmod tests {\n use crate::a;\n}"),
    ];
    let sources = sources.map(|(path, text)| Source { path: path.into(), text: text.into() });
    assert_eq!(
        cycles(&graph(&sources, "src/")),
        "src/a.rs: a imports b\nsrc/b/inner.rs: b imports c\nsrc/c/mod.rs: c imports a"
    );
}
