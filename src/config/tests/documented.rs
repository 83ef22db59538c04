//! Checks the configuration reference against the parser.

use std::fs;
use std::path::Path;

use super::*;
use crate::auth::tenant::issuer::{Key, jwks};

const PAGE: &str = include_str!("../../../docs/reference/configuration.md");

/// An assignment for each operation setting whose default is a value.
fn documented_defaults() -> String {
    let (_, section) = PAGE.split_once("\n## Operation settings").unwrap();
    let (tables, _) = section.split_once("\n### Downstream systems").unwrap();
    let assignment = |row: &str| {
        let mut cells = row.strip_prefix("| ")?.split(" | ");
        let name = cells.next()?.split('`').nth(1)?;
        let value = cells.next()?.strip_prefix('`')?.strip_suffix('`')?;
        Some(format!("{name} = {value}\n"))
    };

    let assignments: Vec<_> = tables.lines().filter_map(assignment).collect();
    assert!(assignments.len() > 20, "{assignments:?}");
    assignments.concat()
}

#[test]
fn settings_match_their_reference() {
    let files = PAGE.split("```toml\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    let [process_file, shared, operation, list] = files.collect::<Vec<_>>()[..] else {
        panic!("the page shows a process file, what operations share, an operation and a list")
    };
    assert_eq!(policy(list).unwrap().listed().count(), 3);
    let dir = process_dir(process_file);
    fs::write(dir.path().join("jwks.json"), jwks(&[Key::ed().jwk("k")])).unwrap();
    let (_, warnings) = Process::load(&dir.path().join("oncegate.toml")).unwrap();
    assert!(warnings.is_empty(), "{warnings:?}");
    let operations = |text: &str, file: &Path| {
        let (policy, warnings) = Policy::parse(file, text).unwrap();
        assert!(warnings.is_empty(), "{warnings:?}");
        format!("{:#?}", policy.operations)
    };
    let file = dir.path().join("policy.toml");
    operations(operation, &file);

    let named = operation.split_inclusive('\n').take(3).collect::<String>();
    let explicit = named.clone() + &documented_defaults();
    for base in ["", shared] {
        let [documented, default] =
            [&explicit, &named].map(|it| operations(&format!("{base}\n{it}"), &file));
        assert_eq!(documented, default, "the documented values are the defaults");
    }
}
