//! Logic shared by the gateway and the claims API: building and submitting claims, replays, rate
//! limits and policy reloads.

pub(crate) mod audit;
pub(crate) mod backend;
pub(crate) mod blocked_key;
pub(crate) mod claim;
pub(crate) mod claim_input;
pub(crate) mod context;
pub(crate) mod details;
pub(crate) mod encryption;
pub(crate) mod field_key;
pub(crate) mod journal;
pub(crate) mod latency;
pub(crate) mod misrouted;
pub(crate) mod naming;
pub(crate) mod next;
pub(crate) mod other_operation;
pub(crate) mod policy;
pub(crate) mod quarantine;
pub(crate) mod rate_limit;
pub(crate) mod reconciler;
pub(crate) mod record_key;
pub(crate) mod redirect;
pub(crate) mod replay;
pub(crate) mod request_log;
pub(crate) mod review;
pub(crate) mod site;
pub(crate) mod stats;
pub(crate) mod sub_account;
pub(crate) mod submit;
pub(crate) mod traffic;
