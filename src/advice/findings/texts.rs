//! What each kind of finding costs, the question that it raises, and where the manual explains it.
//!
//! No text offers `protect = false`. `policy apply` refuses that while the route has live keys, and
//! the counts cannot show that it has none.

use super::Finding;

pub(super) struct Text {
    code: &'static str,
    cost: &'static str,
    /// One question, and the one step that follows from its answer.
    remedy: &'static str,
    manual: &'static str,
}

impl Text {
    /// The finding for a route on which this was `seen`.
    pub(super) fn finding(&self, seen: String) -> Finding {
        let Self { code, cost, remedy, manual } = *self;
        Finding {
            code: code.to_owned(),
            seen,
            meaning: format!("{cost} {remedy} See {manual}."),
            cost: cost.to_owned(),
            remedy: remedy.to_owned(),
            manual: manual.to_owned(),
        }
    }
}

pub(super) const UNPROTECTED: Text = Text {
    code: "unprotected",
    cost: "A retry without a key runs again.",
    remedy: "Would a second run do harm? If so, let your clients send a key, and then set required \
        = true in the route's [[operation]].",
    manual: "docs/guides/advice.md#requests-without-a-key",
};

pub(super) const UNPROTECTABLE: Text = Text {
    code: "unprotected",
    cost: "oncegate protects only POST and PATCH, so a retry runs again even with a key.",
    remedy: "Would a second run do harm? If so, send the request as a POST.",
    manual: "docs/guides/advice.md#requests-without-a-key",
};

pub(super) const REPEATED: Text = Text {
    code: "repeated",
    cost: "Under this policy, each credential has its own keys, so a retry with a new token runs \
        twice.",
    remedy: "Can a client's token or signature change between retries? If so, set credentials = \
        \"rotating\" in [auth.passthrough].",
    manual: "docs/guides/advice.md#advice-about-callers",
};

pub(super) const REFUSED: Text = Text {
    code: "refused",
    cost: "These clients got oncegate's error in place of the API's response.",
    remedy: "Were they your own clients? If so, look up the fix for each code.",
    manual: "docs/reference/errors.md",
};

pub(super) const UNKNOWN_OUTCOME: Text = Text {
    code: "unknown-outcome",
    cost: "The API crashed, timed out, or sent an error that may follow an effect, so oncegate \
        has blocked the key.",
    remedy: "Is a client still waiting for such a request? If so, find its key with `oncegate \
        records list`, and resolve it.",
    manual: "docs/guides/records.md",
};

pub(super) const LOST_ON_REUSE: Text = Text {
    code: "lost-on-reuse",
    cost: "A server closes its connection when a background task fails after the response, but \
        also when a handler panics or a worker dies.",
    remedy: "Does the API's log show work that failed after its response? If so, restart each \
        gateway with upstream_idle_timeout = \"0s\", and from then on drain each server before \
        you stop it.",
    manual: "docs/guides/upstreams.md#reused-connections",
};

pub(super) const REPLAYED_ERROR: Text = Text {
    code: "replayed-error",
    cost: "Retries get this error until their keys expire, even after you have fixed its cause.",
    remedy: "Is it a 4xx that the route sends only when nothing ran? If so, set store = { \
        \"STATUS\" = \"release\" } in the route's [[operation]], beside the \"store\" rules that \
        it has or inherits.",
    manual: "docs/guides/advice.md#refusals-that-were-stored",
};

pub(super) const INCOMPLETE_REPLAY: Text = Text {
    code: "incomplete-replay",
    cost: "Your API sends these headers, but a client whose first response was lost never gets \
        them.",
    remedy: "Do clients need one that is neither Set-Cookie nor a credential? If so, set \
        store_headers = [\"NAME\"] in the route's [[operation]].",
    manual: "docs/concepts/replay.md#what-is-stored",
};

pub(super) const IDLE_MONEY_ROUTE: Text = Text {
    code: "idle-money-route",
    cost: "If payments use another path, they run under the default rules, and may run again \
        after a crash.",
    remedy: "Have clients made such a payment? If so, set match to their whole path, with any \
        prefix such as /api.",
    manual: "docs/guides/advice.md#money-routes",
};

pub(super) const UNMATCHED_REFERENCE: Text = Text {
    code: "unmatched-reference",
    cost: "After a crash, an operator cannot find a blocked payment by that field.",
    remedy: "Do the requests name their order in another field? If so, set references = \
        [\"/FIELD\"] in the route's [[operation]], or \"form:FIELD\" for a form.",
    manual: "docs/guides/advice.md#money-routes",
};

pub(super) const STOPPED_PAYMENTS: Text = Text {
    code: "payments-stopped",
    cost: "These clients cannot pay, and a stored error is replayed after your API has recovered.",
    remedy: "Does your API's log show a cause, such as a database that is down? If so, repair \
        that, and look for a charge before you let an order be paid with a new key.",
    manual: "docs/operations/runbook.md#oncegatemoneystopped",
};
