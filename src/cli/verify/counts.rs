//! Reads the `--count` commands, and waits for effects that follow their response.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tokio::time::sleep;

use super::server::START_WAIT;
use super::{VerifyArgs, excerpt, failed, shell};
use crate::cli::CliError;

/// A count in millionths, so that a balance can be one.
pub(super) type Amount = i128;

const ONE: Amount = 1_000_000;

const POLL: Duration = Duration::from_millis(100);

/// How long an effect may be missing before it counts as lost, unless effects are known to lag.
const MISSING_WAIT: Duration = Duration::from_secs(5);

/// How long the counts are watched where no later scenario would show a late effect.
pub(super) const WATCH: Duration = Duration::from_secs(1);

/// How many requests the API has accepted. It is the only count of a run without `--count`.
#[derive(Clone, Default)]
pub(super) struct Accepted(Arc<AtomicU32>);

impl Accepted {
    /// Counts a success, or the redirect with which a form ends.
    pub(super) fn note(&self, status: u16) {
        if matches!(status, 200..300 | 302 | 303) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
}

pub(super) struct Counts<'a> {
    args: &'a VerifyArgs,
    accepted: Accepted,
    last: Vec<Amount>,
    /// The longest time for which an effect has followed its response.
    lag: Duration,
}

impl<'a> Counts<'a> {
    pub(super) async fn start(args: &'a VerifyArgs, accepted: Accepted) -> Result<Self, CliError> {
        let deadline = Instant::now() + START_WAIT.min(args.timeout);
        loop {
            match read_all(args, &accepted).await {
                // A server such as gunicorn listens before its application has created any table.
                Err(_) if args.run.is_some() && Instant::now() < deadline => sleep(POLL).await,
                result => return Ok(Self { args, accepted, last: result?, lag: Duration::ZERO }),
            }
        }
    }

    /// Leaves out of the next measurement whatever has happened so far.
    pub(super) async fn reset(&mut self) -> Result<(), CliError> {
        self.measure(Duration::ZERO, |_| true).await.map(drop)
    }

    /// How long to wait for something that should appear.
    pub(super) fn timeout(&self) -> Duration {
        MISSING_WAIT + self.quiet()
    }

    /// How long the counts must stand still. A lag may be a random part of a worker's period.
    fn quiet(&self) -> Duration {
        let measured = if self.lag.is_zero() { POLL } else { (self.lag * 3 / 2).max(WATCH) };
        self.args.settle.unwrap_or(measured)
    }

    /// How far each count has moved since the last measurement, once they have stood still for at
    /// least `watch`. Waits longer for movements that `is_complete` rejects.
    pub(super) async fn measure(
        &mut self,
        watch: Duration,
        is_complete: impl Fn(&[Amount]) -> bool,
    ) -> Result<Vec<Amount>, CliError> {
        let (began, quiet, timeout) = (Instant::now(), self.quiet().max(watch), self.timeout());
        let mut values = self.read().await?;
        let mut changed_at = Duration::ZERO;
        loop {
            sleep((began.elapsed() / 4).clamp(POLL, WATCH)).await;
            let read_at = began.elapsed();
            let next = self.read().await?;
            if next != values {
                if changed_at > timeout * 2 {
                    return Err(unsteady());
                }
                (values, changed_at) = (next, read_at);
                continue;
            }
            let moved = self.movement(&values);
            if read_at >= changed_at + quiet && (is_complete(&moved) || read_at >= timeout) {
                (self.last, self.lag) = (values, self.lag.max(changed_at));
                return Ok(moved);
            }
        }
    }

    /// Ends a measurement after one reading, if effects do not lag and are as `expected`. That
    /// halves the time that slow commands take.
    pub(super) async fn accept(&mut self, expected: &[Amount]) -> Result<bool, CliError> {
        if self.quiet() > POLL {
            return Ok(false);
        }
        sleep(POLL * 2).await;
        let values = self.read().await?;
        let is_expected = self.movement(&values) == expected;
        if is_expected {
            self.last = values;
        }
        Ok(is_expected)
    }

    /// How far each count has moved so far. The next measurement includes that.
    pub(super) async fn peek(&self) -> Result<Vec<Amount>, CliError> {
        sleep(self.quiet().saturating_sub(POLL)).await;
        Ok(self.movement(&self.read().await?))
    }

    async fn read(&self) -> Result<Vec<Amount>, CliError> {
        read_all(self.args, &self.accepted).await
    }

    fn movement(&self, values: &[Amount]) -> Vec<Amount> {
        values.iter().zip(&self.last).map(|(new, old)| new - old).collect()
    }

    /// Fails if a count moves although no request is running.
    pub(super) async fn expect_still(&mut self, watch: Duration) -> Result<(), CliError> {
        let moved = self.measure(watch, |_| true).await?;
        if moved.iter().all(|it| *it == 0) { Ok(()) } else { Err(unsteady()) }
    }
}

fn unsteady() -> CliError {
    failed(format!("a count moved while no request was running. {}", super::advice::UNSTEADY))
}

async fn read_all(args: &VerifyArgs, accepted: &Accepted) -> Result<Vec<Amount>, CliError> {
    if args.counts.is_empty() {
        return Ok(vec![Amount::from(accepted.0.load(Ordering::Relaxed)) * ONE]);
    }
    let reads = args.counts.iter().enumerate().map(|(index, command)| async move {
        // The command itself may hold a password.
        let count = read(command, args.timeout).await;
        count.map_err(|error| failed(format!("cannot read --count {}: {error}", index + 1)))
    });
    try_join_all(reads).await
}

/// Tries three times, because a database may be locked for a moment.
async fn read(command: &str, timeout: Duration) -> Result<Amount, String> {
    let mut tries = 0;
    loop {
        let output = shell::run(command, &[], timeout).await.map_err(|it| it.to_string())?;
        let number = parse(&String::from_utf8_lossy(&output.stdout));
        tries += 1;
        match (output.status.code(), number) {
            (Some(0), Some(number)) => return Ok(number),
            // This is how `grep -c` reports no match.
            (Some(1), Some(0)) if output.stderr.is_empty() => return Ok(0),
            _ if tries < 3 => sleep(POLL * 3).await,
            (Some(0), None) => {
                return Err(format!("it printed {:?}, not one number", excerpt(&output.stdout)));
            }
            _ => return Err(shell::failure(&output)),
        }
    }
}

/// Reads one line with a decimal number. Words may follow it, as in the output of `wc -l FILE`.
fn parse(output: &str) -> Option<Amount> {
    let mut words = Some(output.trim()).filter(|it| !it.contains('\n'))?.split_whitespace();
    let number = words.next().filter(|it| it.parse::<f64>().is_ok_and(|it| it.abs() < 1e24))?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let tenths: Amount = format!("{whole}{fraction:0<7.7}").parse().ok()?;
    // Rounding removes the error in a sum of floating-point values.
    words.all(|it| it.parse::<f64>().is_err()).then_some((tenths + 5).div_euclid(10))
}

/// Movements as in `+1, -12.5`.
pub(super) fn text(moved: &[Amount]) -> String {
    Vec::from_iter(numbers(moved).iter().map(|it| format!("{it:+}"))).join(", ")
}

pub(super) fn numbers(moved: &[Amount]) -> Vec<f64> {
    moved.iter().map(|it| *it as f64 / 1e6).collect()
}

/// How far each count has moved beyond what was expected, whichever way it runs. A shortfall is
/// negative.
pub(super) fn excess(moved: &[Amount], expected: &[Amount]) -> Vec<Amount> {
    let excess = |(moved, expected): (&Amount, &Amount)| match *expected {
        0 => moved.abs(),
        _ => (moved - expected) * expected.signum(),
    };
    moved.iter().zip(expected).map(excess).collect()
}

/// Whether any count has moved that a clean request moves.
pub(super) fn has_effect(moved: &[Amount], clean: &[Amount]) -> bool {
    moved.iter().zip(clean).any(|(moved, clean)| *moved != 0 && *clean != 0)
}
