//! Turns the timeouts that advice raises into a unified diff against the policy file.

use std::fs;
use std::path::{Component, Path};

use diffy::{DiffOptions, Line, PatchFormatter};
use protocol::Millis;
use toml_edit::DocumentMut;

use super::merge::merge;
use crate::advice::timeouts::{ANSWER_WITHIN_MAX, MAX_EXECUTION_MAX, Raise};
use crate::api::responses::AdviceView;
use crate::cli::CliError;
use crate::config::{OperationSettings, Policy};

const BYTE_ORDER_MARK: &str = "\u{feff}";

pub(super) struct Patch {
    /// Empty if nothing changes.
    pub(super) diff: String,
    /// The advice whose lines the policy cannot take, each with the reason.
    pub(super) left_out: Vec<String>,
}

impl Patch {
    /// `text` is the decoded content of `file`.
    pub(super) fn new(file: &Path, text: &str, advice: &[AdviceView]) -> Result<Self, CliError> {
        let failed = |cause: String| CliError::Message(format!("{}: {cause}", file.display()));
        let bytes = fs::read(file).map_err(|error| failed(error.to_string()))?;
        let original = String::from_utf8(bytes).ok();
        let original = original.filter(|it| it.strip_prefix(BYTE_ORDER_MARK).unwrap_or(it) == text);
        let original =
            original.ok_or_else(|| failed("a diff needs a regular file in UTF-8".to_owned()))?;
        Self::of(file, &original, advice).map_err(failed)
    }

    fn of(file: &Path, original: &str, advice: &[AdviceView]) -> Result<Self, String> {
        let (mark, text) = match original.strip_prefix(BYTE_ORDER_MARK) {
            Some(text) => (BYTE_ORDER_MARK, text),
            None => ("", original),
        };
        let parsed = text.replace("\r\n", "\n").parse::<DocumentMut>();
        let mut policy = parsed.map_err(|error| error.message().to_owned())?;
        let unchanged = policy.to_string();

        let (before, _) = Policy::parse(file, text).map_err(|error| error.to_string())?;
        let mut left_out = Vec::new();
        for AdviceView { route, code, entry, .. } in advice {
            let raise = entry.lines.as_ref().and_then(|lines| Raise::parse(lines, &before));
            let Some(raise) = raise else { continue };
            match with_raise(file, &policy, &raise) {
                Ok(changed) => policy = changed,
                Err(reason) => left_out.push(format!("{code} on {route}, because {reason}")),
            }
        }

        let changed = policy.to_string();
        if changed == unchanged {
            return Ok(Self { diff: String::new(), left_out });
        }
        let changed = with_line_ends_of(text, &changed);
        if !only_raises_timeouts(file, text, &changed) {
            return Err("a diff would change more than timeouts, so raise them by hand".to_owned());
        }

        let changed = mark.to_owned() + &changed;
        let name = name_in_diff(file);
        let mut options = DiffOptions::new();
        options.set_original_filename(format!("a/{name}"));
        options.set_modified_filename(format!("b/{name}"));
        let diff = match changed == original {
            true => String::new(),
            false => {
                let format = PatchFormatter::new().suppress_blank_empty(false);
                format.fmt_patch(&options.create_patch(original, &changed)).to_string()
            }
        };
        Ok(Self { diff, left_out })
    }
}

fn with_raise(file: &Path, policy: &DocumentMut, raise: &Raise<'_>) -> Result<DocumentMut, String> {
    let mut changed = policy.clone();
    merge(&mut changed, raise).ok_or("their operation was not found")?;

    match Policy::parse(file, &changed.to_string()) {
        Ok(_) => Ok(changed),
        Err(refused) => {
            let cause = refused.findings.first().map_or("", |finding| finding.message.as_str());
            Err(format!("they would make the policy invalid: {cause}"))
        }
    }
}

/// Compares what the two texts mean, without trusting the code that has made one from the other.
fn only_raises_timeouts(file: &Path, before: &str, after: &str) -> bool {
    let (Ok((old, _)), Ok((new, _))) = (Policy::parse(file, before), Policy::parse(file, after))
    else {
        return false;
    };
    let may_become =
        |old: Millis, new: Millis, max: Millis| new == old || (old < new && new <= max);
    let is_raise = |(old, new): (&OperationSettings, &OperationSettings)| {
        may_become(old.answer_within, new.answer_within, ANSWER_WITHIN_MAX)
            && may_become(old.max_execution, new.max_execution, MAX_EXECUTION_MAX)
    };

    let rest = without_timeouts(before);
    rest.is_some()
        && rest == without_timeouts(after)
        && old.listed().zip(new.listed()).all(is_raise)
}

/// Every setting of a policy but the timeouts of its listed operations.
fn without_timeouts(text: &str) -> Option<toml::Table> {
    let mut policy: toml::Table = text.parse().ok()?;
    for operation in policy.get_mut("operation")?.as_array_mut()? {
        let settings = operation.as_table_mut()?;
        settings.retain(|name, _| !matches!(name, "answer_within" | "max_execution"));
    }
    Some(policy)
}

/// The editor writes line feeds only. A line that is unchanged must keep its end, or it would show
/// in the diff, and a new line gets that of the file's first.
fn with_line_ends_of(original: &str, changed: &str) -> String {
    let is_crlf = original.split_inclusive('\n').next().is_some_and(|it| it.ends_with("\r\n"));
    let line_end = if is_crlf { "\r\n" } else { "\n" };
    let [before, after] = [original, changed]
        .map(|text| String::from_iter(text.lines().flat_map(|line| [line, "\n"])));
    let patch = DiffOptions::new().set_context_len(before.len()).create_patch(&before, &after);
    let Some(whole) = patch.hunks().first() else { return original.to_owned() };

    let mut ended = original.split_inclusive('\n');
    let mut text = String::new();
    for line in whole.lines() {
        match line {
            Line::Context(_) => text += ended.next().unwrap_or_default(),
            Line::Insert(line) => text += line.trim_end_matches('\n'),
            Line::Delete(_) => {
                ended.next();
                continue;
            }
        }
        if matches!(line, Line::Insert(_)) || !text.ends_with('\n') {
            text += line_end;
        }
    }
    text
}

/// `git apply` refuses a path that leaves the current directory, and `patch FILE` needs none.
fn name_in_diff(file: &Path) -> String {
    let parts = Vec::from_iter(file.components().filter(|part| *part != Component::CurDir));
    let is_inside = parts.iter().all(|part| matches!(part, Component::Normal(_)));
    let kept = if is_inside { &parts[..] } else { &parts[parts.len() - 1..] };
    Vec::from_iter(kept.iter().map(|part| part.as_os_str().to_string_lossy())).join("/")
}

#[cfg(test)]
mod tests;
