//! What a run can leave untested, and how to test it.

use std::time::Duration;

use serde::Serialize;

#[derive(Clone, PartialEq, Eq, Serialize)]
pub(super) struct Gap {
    pub(super) what: String,
    pub(super) how: String,
}

fn gap(what: impl Into<String>, how: impl Into<String>) -> Gap {
    Gap { what: what.into(), how: how.into() }
}

pub(super) fn everything() -> Gap {
    gap("every fault", "make a clean request end as it should")
}

pub(super) fn other_branches() -> Gap {
    gap("branches that this request does not take", "run again with other requests")
}

pub(super) fn kills() -> Gap {
    gap("real kills", "add --run")
}

pub(super) fn providers() -> Gap {
    gap("kills and faults at a provider's calls", "add --provider")
}

pub(super) fn unused_provider(port: u16) -> Gap {
    let how = format!("point the application at http://127.0.0.1:{port}");
    gap(format!("faults of --provider {port}"), how)
}

pub(super) fn unrelayed_step(step: &str) -> Gap {
    gap(format!("kills and provider faults in \"{step}\""), "add a --provider, if it uses HTTP")
}

pub(super) fn uncut_step(step: &str) -> Gap {
    gap(format!("a call that fails inside \"{step}\""), "add a --provider")
}

pub(super) fn unreached_call(call: &str) -> Gap {
    gap(format!("faults at {call}"), "make every request call it; add --settle if that is late")
}

pub(super) fn timeout(call: &str, waited: Duration) -> Gap {
    let waited = humantime::format_duration(waited);
    let how = format!("make all its tries time out within {waited}, or raise --timeout");
    gap(format!("a timeout of {call}"), how)
}

pub(super) fn steps(how: &str) -> Gap {
    gap("crashes at steps", how)
}

pub(super) fn unreached_step(step: &str) -> Gap {
    gap(format!("crashes at \"{step}\""), "give the step the same name in every request")
}

pub(super) fn uncounted(place: &str) -> Gap {
    gap(format!("the effect of {place}"), "add a --count, unless it only reads")
}

pub(super) fn compensation() -> Gap {
    gap("whether effects are undone", "count only those that stand, such as charges minus refunds")
}

pub(super) fn credential(scenario: &str, option: &str) -> Gap {
    gap(format!("a {scenario}"), format!("add {option}"))
}

pub(super) fn crashes() -> Gap {
    gap("every fault", "let a resend reach the journal's library")
}

pub(super) fn proxies() -> Gap {
    gap("the path rules of a proxy before this upstream", "pass that proxy as --upstream")
}

pub(super) fn effects() -> Gap {
    gap("effects that the API itself repeats or loses", "add --count")
}

pub(super) fn recovery() -> Gap {
    gap("the recovery from a crash", "add --count")
}

pub(super) fn proxy_errors() -> Gap {
    gap("the errors of a proxy before the application", "run this on Linux")
}
