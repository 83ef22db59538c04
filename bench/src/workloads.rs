//! What a client does in each iteration.

pub mod claims;
pub mod contend;
pub mod payments;
pub mod proxy;
#[cfg(test)]
mod tests;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Workload {
    Claim,
    Cycle,
    Replay,
    Cold,
    Contend,
    Batch,
    Passthrough,
    Protected,
    Overload,
    Payment,
    Retry,
    Keyless,
    Large,
}
