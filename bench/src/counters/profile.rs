//! Sums a Callgrind profile that was written with `--compress-strings=no`.

use anyhow::{Context, Result};
use serde::Serialize;

/// The entry points of mimalloc that Rust's global allocator calls.
const ALLOCATORS: [&str; 3] = ["mi_malloc_aligned", "mi_zalloc_aligned", "mi_realloc_aligned"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Counts {
    instructions: f64,
    /// Misses of the first-level instruction and data caches.
    l1_misses: f64,
    /// Misses of the last-level cache.
    ll_misses: f64,
    allocations: f64,
    system_calls: f64,
}

impl Counts {
    pub fn plus(self, other: Self) -> Self {
        self.combine(other, |a, b| a + b)
    }

    pub fn times(self, factor: f64) -> Self {
        self.combine(self, |count, _| count * factor)
    }

    /// System calls are kept, because under load a heartbeat shares those of the requests.
    pub fn without_idle(self, idle: Self) -> Self {
        Self { system_calls: self.system_calls, ..self.combine(idle, |a, b| (a - b).max(0.0)) }
    }

    fn combine(self, other: Self, operation: impl Fn(f64, f64) -> f64) -> Self {
        Self {
            instructions: operation(self.instructions, other.instructions),
            l1_misses: operation(self.l1_misses, other.l1_misses),
            ll_misses: operation(self.ll_misses, other.ll_misses),
            allocations: operation(self.allocations, other.allocations),
            system_calls: operation(self.system_calls, other.system_calls),
        }
    }

    fn add(&mut self, event: &str, function: &str, count: f64) {
        match event {
            "Ir" => self.instructions += count,
            "I1mr" | "D1mr" | "D1mw" => self.l1_misses += count,
            "ILmr" | "DLmr" | "DLmw" => self.ll_misses += count,
            // Reading the clock is a system call only under Valgrind, which has no vDSO.
            "sysCount" if !function.contains("clock_gettime") => self.system_calls += count,
            _ => {}
        }
    }
}

pub fn parse(text: &str) -> Result<Counts> {
    let mut lines = text.lines();
    let events = lines.find_map(|line| line.strip_prefix("events:")).context("not a profile")?;
    let (mut counts, mut function, mut callee) = (Counts::default(), "", "");
    while let Some(line) = lines.next() {
        match line.split_once('=') {
            Some(("fn", name)) => function = name,
            Some(("cfn", name)) => callee = name,
            Some(("calls", call)) => {
                if ALLOCATORS.contains(&callee) {
                    counts.allocations += call.split(' ').next().unwrap_or(call).parse::<f64>()?;
                }
                // The next line has the cost of the call, which is also listed under the callee.
                lines.next();
            }
            None if line.starts_with(|it: char| it.is_ascii_digit() || "+-*".contains(it)) => {
                for (event, count) in events.split_whitespace().zip(line.split(' ').skip(1)) {
                    counts.add(event, function, count.parse()?);
                }
            }
            _ => {}
        }
    }
    Ok(counts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_counted_once_and_the_clock_is_no_system_call() {
        let text = "events: Ir I1mr D1mw DLmw sysCount\nsummary: 9\n\nfn=serve\n0 100 1 2 1 4\n\
            cfn=mi_malloc_aligned\ncalls=3 0\n* 60 1\nfn=mi_malloc_aligned\n+2 60 1\n\
            fn=clock_gettime@@GLIBC_2.17\n0 10 0 0 0 7\ntotals: 170\n";
        let expected = Counts {
            instructions: 170.0,
            l1_misses: 4.0,
            ll_misses: 1.0,
            allocations: 3.0,
            system_calls: 4.0,
        };
        assert_eq!(parse(text).unwrap(), expected);
        assert!(parse("").is_err());
    }
}
