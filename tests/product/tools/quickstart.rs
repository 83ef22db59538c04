//! The README's quickstart: `oncegate dev`, its sample commands, and persistence across
//! restarts.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::cluster::Node;

/// A running `oncegate dev`, killed on drop.
struct Dev {
    process: Child,
    lines: Vec<String>,
}

impl Dev {
    /// Starts the process and waits for its sample commands.
    fn start(folder: &Path) -> Self {
        Self::start_with(folder, "127.0.0.1:0")
    }

    /// Like `start`, with the first node's API at `api`.
    fn start_with(folder: &Path, api: &str) -> Self {
        let process = Command::new(env!("CARGO_BIN_EXE_oncegate"))
            .args(["dev", "--listen", "127.0.0.1:0", "--api", api])
            .current_dir(folder)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut dev = Self { process, lines: Vec::new() };
        let stdout = BufReader::new(dev.process.stdout.take().unwrap());
        let lines = stdout.lines().map(Result::unwrap).filter(|line| line.starts_with("curl "));
        // Close stdout, as `| head` would. The process must keep running.
        dev.lines = lines.take(4).collect();
        assert_eq!(dev.lines.len(), 4, "it ended before it printed four lines to paste");
        dev
    }

    /// Stops the process as Ctrl-C would, and returns its exit status.
    fn stop(mut self) -> Option<i32> {
        kill(Pid::from_raw(self.process.id().try_into().unwrap()), Signal::SIGINT).unwrap();
        self.process.wait().unwrap().code()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

fn paste(line: &str) -> String {
    let Output { stdout, stderr, .. } = Command::new("sh").args(["-c", line]).output().unwrap();
    assert!(!stdout.is_empty(), "{line}: {}", String::from_utf8_lossy(&stderr));
    String::from_utf8(stdout).unwrap().replace('\r', "")
}

fn body(response: &str) -> &str {
    response.split_once("\n\n").unwrap().1
}

#[test]
#[ignore = "needs curl"]
fn three_pasted_lines_show_an_order_its_replay_and_a_refusal() {
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(folder.path());
    let [first, second, changed, lost] = &dev.lines.clone()[..] else { panic!("{:?}", dev.lines) };

    let created = paste(first);
    assert!(created.starts_with("HTTP/1.1 201"), "{created}");
    assert!(!created.to_lowercase().contains("idempotent-replayed"), "{created}");
    let replayed = paste(second);
    assert!(replayed.starts_with("HTTP/1.1 201"), "{replayed}");
    assert!(replayed.to_lowercase().contains("idempotent-replayed: true"), "{replayed}");
    assert_eq!(body(&created), body(&replayed));
    let refused = paste(changed);
    assert!(refused.starts_with("HTTP/1.1 422"), "{refused}");
    assert!(refused.contains("key-reused"), "{refused}");
    let timed_out = paste(lost);
    assert!(timed_out.starts_with("HTTP/1.1 504"), "{timed_out}");
    let blocked = (0..100).map(|_| paste(lost)).find(|it| !it.contains("key-in-progress")).unwrap();
    assert!(blocked.contains("outcome-indeterminate"), "{blocked}");
    assert_eq!(dev.stop(), Some(0));

    // After a restart on another port, the key still replays.
    let again = Dev::start(folder.path());
    let address = |line: &str| {
        line.split_whitespace().find(|word| word.contains("http://")).unwrap().to_owned()
    };
    let remembered = paste(&first.replace(&address(first), &address(&again.lines[0])));
    assert!(remembered.to_lowercase().contains("idempotent-replayed: true"), "{remembered}");
    assert_eq!(body(&created), body(&remembered));
    assert_eq!(again.stop(), Some(0));
}

/// Restarting with an unchanged initial policy must not discard one applied since.
#[test]
fn a_policy_that_was_applied_outlives_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let api = Node::reserve().api.to_string();
    let policy = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
        command.arg("policy").args(arguments).args(["--api", &api]);
        let output = command.env("ONCEGATE_TOKEN", "dev-admin").output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let dev = Dev::start_with(folder.path(), &api);
    let file = folder.path().join("next.toml");
    let next = policy(&["show"]) + "\n[defaults]\nlease = \"7s\"\n";
    std::fs::write(&file, next).unwrap();
    policy(&["apply", &file.display().to_string()]);
    assert_eq!(dev.stop(), Some(0));

    let again = Dev::start_with(folder.path(), &api);
    assert!(policy(&["show"]).contains("lease = \"7s\""));
    assert_eq!(again.stop(), Some(0));
}
