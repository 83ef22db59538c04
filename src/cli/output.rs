//! All output of the CLI passes through here, and cannot control the terminal or reorder text.
//!
//! Line breaks pass, so a value in a table must also go through
//! [`printable`].

use std::io::{self, Write};
use std::{env, fmt, process};

use tracing::Level;

use super::progress;
use crate::telemetry::logs;
use crate::telemetry::text::{escape_output, is_unprintable, printable};

/// Shadows the standard macro; see [`stdout`].
macro_rules! print {
    ($($text:tt)*) => { $crate::cli::output::stdout(format_args!($($text)*)) };
}

/// Like [`print!`], with a newline.
macro_rules! println {
    ($($text:tt)*) => { print!("{}\n", format_args!($($text)*)) };
}

/// Shadows the standard macro; see [`stderr`].
macro_rules! eprintln {
    ($($text:tt)*) => {
        $crate::cli::output::stderr(format_args!("{}\n", format_args!($($text)*)))
    };
}

/// Ignores a broken pipe and exits on any other error, such as a full disk.
pub(super) fn stdout(text: fmt::Arguments<'_>) {
    match write(io::stdout(), text) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            eprintln!("oncegate: cannot write to stdout: {error}");
            process::exit(1);
        }
        _ => {}
    }
}

/// Ignores errors, which could not be reported.
pub(super) fn stderr(text: fmt::Arguments<'_>) {
    if !logs::queue_message(&escape_output(&text.to_string())) {
        let _ = write(io::stderr(), text);
    }
}

/// Prints an error or a warning, which journald files under `level`.
pub(super) fn report(level: Level, text: impl fmt::Display) {
    eprintln!("{}", logs::with_priority(level, text.to_string().into()));
}

pub(super) fn write(stream: impl Write, text: fmt::Arguments<'_>) -> io::Result<()> {
    progress::write_above(stream, &escape_output(&text.to_string()))
}

/// Breaks text into lines of 80 columns. Each begins with a space, after `indent` more on all but
/// the first.
pub(super) fn wrap(text: &str, indent: usize) -> String {
    let (mut wrapped, mut column) = (String::new(), 0);
    for word in printable(text).split(' ') {
        if column > 0 && column + word.len() > 80 {
            wrapped += &format!("\n{:indent$}", "");
            column = 0;
        }
        wrapped.extend([" ", word]);
        column += word.len() + 1;
    }
    wrapped
}

/// Prints help or a usage error. It loses its colours if it may quote an unprintable argument.
pub(super) fn exit_with_usage(error: &clap::Error) -> ! {
    if env::args_os().any(|argument| argument.to_string_lossy().contains(is_unprintable)) {
        stderr(format_args!("{}", error.render()));
        process::exit(error.exit_code());
    }
    error.exit()
}
