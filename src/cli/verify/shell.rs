//! Runs the user's shell commands.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Output};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tempfile::tempfile;

use super::excerpt;

const POLL: Duration = Duration::from_millis(5);
const OUTPUT_BYTES_MAX: u64 = 1 << 20;

/// Dropping it ends an unfinished command with all its children.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None))
            && killpg(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGKILL).is_ok()
        {
            drop(self.0.wait());
        }
    }
}

/// The streams are unnamed files, because a daemon that the command starts would keep a pipe open.
pub(super) async fn run(command: &str, input: &[u8], timeout: Duration) -> io::Result<Output> {
    let (mut stdin, stdout, stderr) = (tempfile()?, tempfile()?, tempfile()?);
    stdin.write_all(input)?;
    stdin.rewind()?;
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).process_group(0);
    shell.stdin(stdin).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
    let (mut running, began) = (Running(shell.spawn()?), Instant::now());
    while began.elapsed() < timeout {
        if let Some(status) = running.0.try_wait()? {
            return Ok(Output { status, stdout: read(stdout)?, stderr: read(stderr)? });
        }
        if stdout.metadata()?.len().max(stderr.metadata()?.len()) > OUTPUT_BYTES_MAX {
            return Err(io::Error::other("it printed more than 1 MiB"));
        }
        tokio::time::sleep((began.elapsed() / 8).min(Duration::from_millis(50)) + POLL).await;
    }
    let timeout = humantime::format_duration(timeout);
    Err(io::Error::other(format!("it did not end within {timeout}; see --timeout")))
}

/// Describes a failure by the end of its output, where a stack trace has its message.
pub(super) fn failure(output: &Output) -> String {
    let end = excerpt(&output.stderr[output.stderr.len().saturating_sub(300)..]);
    format!("it failed ({}) {end}", output.status).trim_end().to_owned()
}

fn read(mut file: File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}
