//! Links between regions. Each node has its own region and reaches the others through proxy
//! processes. Stopping a proxy partitions its link.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The links between all nodes, which are indexed from 0. The proxies are killed on drop.
pub(crate) struct Links {
    nodes: Vec<SocketAddr>,
    /// The address that each node dials for each peer.
    addresses: BTreeMap<(usize, usize), SocketAddr>,
    /// The proxy for each pair of nodes.
    processes: BTreeMap<(usize, usize), Child>,
}

impl Links {
    /// Starts links between these peer addresses.
    pub(crate) fn start(nodes: Vec<SocketAddr>) -> Self {
        let (mut addresses, mut processes) = (BTreeMap::new(), BTreeMap::new());
        for a in 0..nodes.len() {
            for b in a + 1..nodes.len() {
                let [there, back] = reserve();
                addresses.insert((a, b), there);
                addresses.insert((b, a), back);
                let process = Command::new(env!("CARGO_BIN_EXE_oncegate"))
                    .args(["bench", "link", "--delay", "1ms"])
                    .arg(format!("{there}={}", nodes[b]))
                    .arg(format!("{back}={}", nodes[a]))
                    .stdin(Stdio::null())
                    .stderr(Stdio::piped())
                    .spawn();
                processes.insert((a, b), process.unwrap());
            }
        }
        Self { nodes, addresses, processes }
    }

    /// The address of node `to`, as seen from the region of node `from`.
    pub(crate) fn address(&self, from: usize, to: usize) -> SocketAddr {
        self.addresses.get(&(from, to)).copied().unwrap_or(self.nodes[to])
    }

    /// Partitions a node's region from all others.
    pub(crate) fn cut(&self, node: usize) {
        self.signal(node, Signal::SIGSTOP);
    }

    /// Heals the partition.
    pub(crate) fn heal(&self, node: usize) {
        self.signal(node, Signal::SIGCONT);
    }

    /// Breaks only the link between two nodes, of which the lower comes first.
    pub(crate) fn cut_between(&self, one: usize, other: usize) {
        send(&self.processes[&(one, other)], Signal::SIGSTOP);
    }

    fn signal(&self, node: usize, signal: Signal) {
        for ((a, b), process) in &self.processes {
            if [*a, *b].contains(&node) {
                send(process, signal);
            }
        }
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        while let Some((_, mut process)) = self.processes.pop_first() {
            drop(process.kill());

            // The harness captures this and shows it only if the test fails. With an inherited
            // stderr, each proxy of an unoptimized build would print its warning on the terminal.
            if let Ok(output) = process.wait_with_output() {
                eprint!("{}", String::from_utf8_lossy(&output.stderr));
            }
        }
    }
}

fn send(process: &Child, signal: Signal) {
    kill(Pid::from_raw(process.id().try_into().unwrap()), signal).unwrap();
}

/// Two unused addresses.
fn reserve() -> [SocketAddr; 2] {
    let [a, b, c] = rand::random::<[u8; 3]>();
    let ip = IpAddr::V4(Ipv4Addr::new(127, a.max(1), b, c.clamp(1, 254)));
    let listeners = [(); 2].map(|()| TcpListener::bind((ip, 0)).unwrap());
    listeners.map(|listener| listener.local_addr().unwrap())
}
