//! Sends the traffic between network namespaces through `bench/rig/forwarder.c`.
//!
//! A proxy ends TCP on both sides of a link. The forwarder carries packets, so the nodes meet
//! congestion windows and retransmissions.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{ChildStdin, ChildStdout, Command};

use crate::layout::{NODES, namespace_ip};

const SOURCE: &str = include_str!("../../bench/rig/forwarder.c");
const MTU: u16 = 1500;

/// What a link does to packets, besides delaying them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Impairment {
    /// The share of packets that are lost.
    pub(crate) loss: f64,
    pub(crate) bytes_per_second: Option<u32>,
}

/// A running forwarder. It exits when this is dropped, which closes its input.
pub(crate) struct Forwarder {
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Forwarder {
    /// Compiles the forwarder in `folder`, and routes the namespaces of `netns.sh` through it.
    pub(crate) async fn start(folder: &Path) -> io::Result<Self> {
        let source = folder.join("forwarder.c");
        let program = folder.join("forwarder");
        std::fs::write(&source, SOURCE)?;
        succeed(Command::new("cc").args(["-O2", "-o"]).arg(&program).arg(source)).await?;

        let mut command = Command::new(program);
        for node in 1..=NODES {
            command.arg(format!("/run/netns/oncegate-{node}"));
            command.arg(format!("{}/32", namespace_ip(node)));
        }
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let input = child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let mut forwarder = Self { input, output: BufReader::new(output).lines() };
        forwarder.read_line().await?;

        for (from, to) in directions() {
            ip(from, "link set wan txqueuelen 10000 up").await?;
            // Most hosts use CUBIC, whatever this machine's default is.
            let path = format!("{} dev wan src {}", namespace_ip(to), namespace_ip(from));
            ip(from, &format!("route add {path} congctl cubic")).await?;
        }
        Ok(forwarder)
    }

    /// Sets both directions of the link between two nodes.
    pub(crate) async fn set(
        &mut self,
        [one, other]: [u8; 2],
        round_trip: Duration,
        impairment: Impairment,
    ) -> io::Result<()> {
        let delay = round_trip.as_secs_f64() / 2.0;
        let rate = impairment.bytes_per_second.unwrap_or(0);
        let values = format!("{delay} {} {rate} {MTU}", impairment.loss);
        self.call("set", one, other, &values).await?;
        self.call("set", other, one, &values).await.map(drop)
    }

    /// The bytes that all links have delivered.
    pub(crate) async fn carried(&mut self) -> io::Result<usize> {
        let mut total = 0;
        for (from, to) in directions() {
            let counters = self.call("count", from, to, "").await?;
            let bytes = counters.split(' ').next().unwrap_or_default();
            total += bytes.parse::<usize>().map_err(io::Error::other)?;
        }
        Ok(total)
    }

    async fn call(&mut self, verb: &str, from: u8, to: u8, values: &str) -> io::Result<String> {
        let line = format!("{verb} {} {} {values}\n", from - 1, to - 1);
        self.input.write_all(line.as_bytes()).await?;
        self.read_line().await
    }

    async fn read_line(&mut self) -> io::Result<String> {
        let line = self.output.next_line().await?;
        line.ok_or_else(|| io::Error::other("the packet forwarder has exited"))
    }
}

fn directions() -> impl Iterator<Item = (u8, u8)> {
    let pairs = (1..=NODES).flat_map(|from| (1..=NODES).map(move |to| (from, to)));
    pairs.filter(|(from, to)| from != to)
}

async fn ip(node: u8, arguments: &str) -> io::Result<()> {
    let namespace = format!("oncegate-{node}");
    succeed(Command::new("ip").args(["-n", &namespace]).args(arguments.split(' '))).await
}

async fn succeed(command: &mut Command) -> io::Result<()> {
    let output = command.output().await?;
    if output.status.success() {
        return Ok(());
    }

    let errors = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{:?}: {}", command.as_std(), errors.trim())))
}
