//! The previous release may answer a row otherwise only if the changelog says so.

use std::fs;
use std::path::Path;

use super::Failure;
use super::table::Row;

/// The complaints about a run of the previous release, in which `differences` have failed.
pub(super) fn unexplained(file: &Path, rows: &[Row], differences: &[Failure<'_>]) -> Vec<String> {
    let changelog = fs::read_to_string(file).unwrap();
    let release = on_one_line(changelog.split("\n## ").nth(1).expect("it has a release"));

    let mut complaints = Vec::new();
    for difference in differences {
        match difference.row.changelog {
            Some(_) => println!("changed on purpose: {difference}"),
            None => complaints.push(difference.to_string()),
        }
    }
    for row in rows {
        let Some(entry) = row.changelog.as_deref().map(on_one_line) else { continue };
        if entry.is_empty() || !release.contains(&entry) {
            let reason = format!("the changelog's newest release lacks {entry:?}");
            complaints.push(format!("{}\n    {reason}", row.name));
        }
        if !differences.iter().any(|it| it.row.name == row.name) {
            let reason = "it quotes the changelog, but the previous release answers alike";
            complaints.push(format!("{}\n    {reason}", row.name));
        }
    }
    complaints
}

fn on_one_line(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}
