//! Progress bars on stderr. They are drawn only on a terminal, and erased when dropped.

mod countdown;

use std::fs::File;
use std::io::{self, Write};
use std::sync::LazyLock;
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressBarIter, ProgressStyle};

pub(super) use self::countdown::Countdown;

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

static BARS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

/// A bar that counts up to `total` of `unit`.
pub(super) fn bar(action: &str, total: u64, unit: &str) -> ProgressBar {
    let counts = format!("{{human_pos}}/{{human_len}} {unit}{{msg}}");
    start(action, total, &format!("[{{wide_bar}}] {counts} ({{elapsed}})"))
}

/// Updates a bar whose total is the most that ever remained.
pub(super) fn set_remaining(bar: &ProgressBar, remaining: u64) {
    let total = bar.length().unwrap_or(0).max(remaining);
    bar.set_length(total);
    bar.set_position(total - remaining);
}

/// Runs `work`, whose length is unknown, behind a spinner.
pub(super) fn spin<T>(action: &str, work: impl FnOnce() -> T) -> T {
    let _spinner = start(action, 0, "{spinner} ({elapsed})");
    work()
}

/// Shows how much of `file` has been read. A pipe has no known length.
pub(super) fn reader(action: &str, file: File) -> ProgressBarIter<File> {
    let bar = match file.metadata().map_or(0, |it| it.len()) {
        0 => start(action, 0, "{spinner} {bytes} ({elapsed})"),
        total => start(action, total, "[{wide_bar}] {bytes}/{total_bytes} ({eta} left)"),
    };
    bar.wrap_read(file)
}

/// Hides the bars while it writes `text`. It takes no closure, because one that printed would wait
/// for the lock that this call holds.
pub(super) fn write_above(mut stream: impl Write, text: &str) -> io::Result<()> {
    BARS.suspend(|| stream.write_all(text.as_bytes()))
}

fn start(action: &str, total: u64, template: &str) -> ProgressBar {
    if BARS.is_hidden() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template(&format!("{{prefix}} {template}"));
    let style = style.expect("the templates are valid").progress_chars("=> ");
    let bar = BARS.add(ProgressBar::new(total).with_style(style).with_prefix(action.to_owned()));
    bar.tick();
    bar.enable_steady_tick(REDRAW_INTERVAL);
    bar
}
