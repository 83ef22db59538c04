//! Golden tests of record lifecycles.
//!
//! A script in `scenarios/` contains comments (`#`), claim defaults (`claims lease=5s …`) and log
//! entries. An entry is a timestamp (`@2s`) and one line per command (see `script.rs`), followed by
//! the expected outcomes (`->`) and records (`=`). The timestamp may be followed by an event that
//! precedes the entry: `backup`, `restore` or `open` (end the quarantine).
//!
//! Set `ONCEGATE_REWRITE_SCENARIOS=1` to regenerate the expected output, then review the diff.

#[path = "scenarios/diff.rs"]
mod diff;
#[path = "scenarios/render.rs"]
mod render;
#[path = "scenarios/script.rs"]
mod script;

use std::fs;
use std::path::{Path, PathBuf};

use protocol::command::ShardCommand;
use protocol::machine::{Machine, MemoryRecords, RecordStore};
use protocol::{Batch, Command, Outcome, RecordName, ShardPosition, Timestamp};

use script::Script;

/// The expected number of scripts, so that a missing one fails the test.
const SCRIPTS: usize = 35;

#[test]
fn every_script_ends_as_it_is_written() {
    let mut failures = Vec::new();
    let scripts = scripts();
    for path in &scripts {
        let written = fs::read_to_string(path).expect("a script can be read");
        let played = play(&written);
        if played == written {
            continue;
        }
        if rewriting() {
            fs::write(path, played).expect("a script can be written");
        } else {
            let name = path.file_name().expect("a script has a name").display();
            failures.push(format!("{name}\n{}", diff::of(&written, &played)));
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
    assert_eq!(scripts.len(), SCRIPTS, "scripts in tests/scenarios");
}

#[test]
fn wrong_expectation_in_a_script_is_reported() {
    let written = "@1s\nclaim a by=A\n-> in progress until 11s\n= a: absent\n";
    let played = play(written);
    assert_ne!(played, written);
    let shown = diff::of(written, &played);
    assert!(shown.contains("- -> in progress until 11s\n"), "{shown}");
    assert!(shown.contains("+ -> granted: fence 1, attempt 1, lease until 11s\n"), "{shown}");
    assert!(shown.contains("  claim a by=A\n"), "{shown}");
}

#[test]
fn a_script_that_was_played_plays_the_same_again() {
    for path in scripts() {
        let played = play(&fs::read_to_string(path).expect("a script can be read"));
        assert_eq!(play(&played), played);
    }
}

/// Runs a script and returns it with the actual output.
fn play(text: &str) -> String {
    let mut script = Script::default();
    let (mut shard, mut backup) = (Shard::default(), None);
    let mut played = String::new();
    let mut lines = text.lines().filter(|line| !is_output(line)).peekable();
    while let Some(line) = lines.next() {
        played.push_str(line);
        played.push('\n');
        let Some((at, event)) = script::stamp(line) else {
            script.read_defaults(line);
            continue;
        };
        let (mut commands, mut lines_of_entry) = (Vec::new(), Vec::new());
        while let Some(line) = lines.next_if(|line| script::is_command(line)) {
            played.push_str(line);
            played.push('\n');
            lines_of_entry.push(line);
        }
        match event {
            Some("backup") => backup = Some(shard.clone()),
            Some("restore") => shard = restored(backup.as_ref().expect("a backup"), at),
            Some("open") => {
                shard.apply_command(at, ShardCommand::EndQuarantine { epoch: shard.machine.epoch })
            }
            Some(other) => panic!("no such event: {other}"),
            None => {}
        }
        for line in lines_of_entry {
            let seen = ShardPosition { epoch: shard.machine.epoch, index: shard.index, time: at };
            commands.push(script.command(line, seen));
        }
        for line in shard.apply(&mut script, Batch { at, order: None, commands }) {
            played.push_str(&line);
            played.push('\n');
        }
    }
    played
}

/// Creates a shard restored from `backup`.
fn restored(backup: &Shard, at: Timestamp) -> Shard {
    let mut shard = Shard::default();
    let (epoch, known_until) = (backup.machine.epoch + 1, backup.machine.time);
    shard.apply_command(at, ShardCommand::Restore { epoch, known_until, time: known_until });
    let commands = backup.records.iter().map(|(name, record)| Command::Restore {
        name: name.clone(),
        record: Box::new(record.clone()),
    });
    let batch = Batch { at, order: None, commands: commands.collect() };
    shard.index += 1;
    let Ok(kept) = shard.machine.apply(&mut shard.records, shard.index, &batch);
    assert!(kept.iter().all(|decided| decided.outcome == Outcome::Kept));
    shard.apply_command(at, ShardCommand::Open { epoch });
    shard
}

/// A shard of one replica.
#[derive(Clone, Default)]
struct Shard {
    index: u64,
    machine: Machine,
    records: MemoryRecords,
}

impl Shard {
    fn apply_command(&mut self, at: Timestamp, order: ShardCommand) {
        self.index += 1;
        let batch = Batch { at, order: Some(order), commands: Vec::new() };
        let Ok(_) = self.machine.apply(&mut self.records, self.index, &batch);
    }

    /// Applies one entry and renders its outcomes, then the affected records.
    fn apply(&mut self, script: &mut Script, batch: Batch) -> Vec<String> {
        self.index += 1;
        let Ok(decided) = self.machine.apply(&mut self.records, self.index, &batch);
        let mut lines = Vec::new();
        for decided in &decided {
            if let Outcome::Granted { grant, .. } = &decided.outcome {
                script.granted(*grant);
            }
            lines.push(format!("-> {}", render::outcome(&decided.outcome)));
        }
        let mut names: Vec<&RecordName> = batch.commands.iter().map(Command::name).collect();
        names.sort();
        names.dedup();
        for name in names {
            let Ok(record) = self.records.get(name);
            let name = render::name(name);
            let words = render::record(record.as_ref());
            lines.extend(words.into_iter().map(|words| format!("= {name}: {words}")));
        }
        lines
    }
}

fn is_output(line: &str) -> bool {
    line.starts_with("-> ") || line.starts_with("= ")
}

fn scripts() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios");
    let entries = fs::read_dir(folder).expect("the folder of scripts");
    let paths = entries.map(|entry| entry.expect("an entry of the folder").path());
    let mut scripts: Vec<_> =
        paths.filter(|path| path.extension().is_some_and(|end| end == "txt")).collect();
    scripts.sort();
    scripts
}

#[expect(clippy::disallowed_methods, reason = "how a person asks a test to rewrite its goldens")]
fn rewriting() -> bool {
    std::env::var("ONCEGATE_REWRITE_SCENARIOS").is_ok_and(|value| value == "1")
}
