//! Lets the value of a text option start with a dash, as keys, IDs and cursors may.

use std::any::TypeId;
use std::ffi::OsString;

use clap::{Arg, Command};

/// Adapts `command` to the command line `words`. An option that is followed by another flag of its
/// command still lacks a value, so `--reason $UNSET --dry-run` does not lose its dry run.
pub(super) fn accept_in_values(command: Command, words: &[OsString]) -> Command {
    let longs = command.get_arguments().filter_map(Arg::get_long).chain(["help"]);
    let flags: Vec<_> = longs.map(|long| format!("--{long}")).chain(["-h".to_owned()]).collect();
    let is_flag = |word: &OsString| {
        let name = word.to_str().and_then(|word| word.split('=').next());
        flags.iter().any(|flag| Some(flag.as_str()) == name)
    };
    let has_value = |long: &str| {
        let option = OsString::from(format!("--{long}"));
        !words.windows(2).any(|pair| pair[0] == option && is_flag(&pair[1]))
    };
    command
        .mut_args(|arg| match is_text(&arg) && arg.get_long().is_some_and(has_value) {
            true => arg.allow_hyphen_values(true),
            false => arg,
        })
        .mut_subcommands(|command| accept_in_values(command, words))
}

fn is_text(arg: &Arg) -> bool {
    arg.get_action().takes_values() && arg.get_value_parser().type_id() == TypeId::of::<String>()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::{Arguments, parse};

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn every_text_option_takes_a_value_that_starts_with_a_dash() {
        let (mut pending, mut seen) = (vec![("oncegate".to_owned(), Arguments::command())], vec![]);
        while let Some((path, command)) = pending.pop() {
            let subcommands = command.get_subcommands();
            pending.extend(subcommands.map(|it| (format!("{path} {}", it.get_name()), it.clone())));
            let options = command.get_arguments().filter(|it| is_text(it));
            for option in options.filter_map(Arg::get_long).map(|it| format!("{path} --{it}")) {
                // Required options may be missing, but the form with `=` always has its value.
                let result = |line: String| match parse(&words(&line)) {
                    Ok(arguments) => format!("{arguments:?}"),
                    Err(error) => error.to_string(),
                };
                for value in ["-Xy3", "--y3", "-hy3"] {
                    let expected = result(format!("{option}={value}"));
                    assert_eq!(result(format!("{option} {value}")), expected, "{option}");
                }
                seen.push(option);
            }
        }
        for option in ["get --key", "list --after", "list --request-id", "reject --record"] {
            assert!(seen.contains(&format!("oncegate records {option}")), "{option}");
        }
    }

    #[test]
    fn flag_is_not_taken_for_a_missing_value() {
        let line = "oncegate records erase --tenant a --reason --dry-run";
        let error = parse(&words(line)).unwrap_err().to_string();
        assert!(error.contains("a value is required for '--reason"), "{error}");
    }
}
