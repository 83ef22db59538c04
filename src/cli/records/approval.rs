//! What the commands that can need a second operator have in common.

use clap::Args;
use serde_json::Value;

use crate::cli::cells::cell;

#[derive(Debug, Args)]
pub(super) struct ApprovalArgs {
    /// Approve another operator's request for the same action, by the ID of that request
    #[arg(long, value_name = "ID")]
    pub(super) approve: Option<String>,
}

impl ApprovalArgs {
    /// The member of a call's body that names the request.
    pub(super) fn member(&self) -> Option<(String, Value)> {
        Some(("approves".to_owned(), self.approve.clone()?.into()))
    }
}

/// The ID of the request in a response whose state is `pending_approval`.
pub(super) fn request_id(response: &Value) -> String {
    cell(&response["pending_approval"]["id"])
}

pub(super) fn print_pending(response: &Value) {
    println!(
        "awaiting a second approval: another operator must run the same command with --approve {}",
        request_id(response)
    );
}
