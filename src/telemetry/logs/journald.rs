//! Gives lines the priority under which journald files them.

use std::borrow::Cow;
use std::sync::LazyLock;
use std::{env, io};

use nix::sys::stat::fstat;
use tracing::Level;

/// A process also inherits the variable if its stderr is redirected, so the stream must match.
static IS_STDERR: LazyLock<bool> = LazyLock::new(|| {
    env::var_os("JOURNAL_STREAM").is_some_and(|stream| {
        fstat(io::stderr()).is_ok_and(|own| stream == *format!("{}:{}", own.st_dev, own.st_ino))
    })
});

/// Begins each line with the prefix of `sd-daemon(3)`, which journald removes. If stderr goes
/// anywhere else, the text stays as it is.
pub(crate) fn with_priority(level: Level, text: Cow<'_, str>) -> Cow<'_, str> {
    if !*IS_STDERR {
        return text;
    }
    let prefix = match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        Level::DEBUG | Level::TRACE => "<7>",
    };
    Cow::Owned(text.split_inclusive('\n').flat_map(|line| [prefix, line]).collect())
}
