//! The effect of a response whose handler keeps a journal.

use http::{HeaderMap, HeaderName};
use protocol::internal::journal::{Marker, Progress};
use protocol::policy::Effect;

use super::{EffectRules, ResponseParts, exact_rule};

/// Identifies the journal in a request, and carries the marker in a response.
pub(crate) const JOURNAL: HeaderName = HeaderName::from_static("idempotency-journal");

impl EffectRules {
    /// What a response shows about the journal, and its effect on the key. `is_continued` tells
    /// whether another attempt may have preceded this one.
    pub(crate) fn journaled(
        &self,
        response: &ResponseParts<'_>,
        is_continued: bool,
    ) -> (Progress, Effect) {
        // The marker, not the attempt's number, shows whether a 409 is the handler's own.
        let response = &ResponseParts { attempt_no: 1, ..*response };
        // A handler knows its marker only at the end, which in an RPC means in the trailers.
        let metadata = self.rpc_status(response).map(|it| it.metadata);
        let headers = metadata.as_ref().unwrap_or(response.headers);
        let marker = marker(headers);
        let rules = match (&marker, self.verified.as_deref()) {
            // The application has authenticated a caller whose journal it has finished.
            (Some(Marker::Complete), Some(verified)) => {
                &Self { statuses: verified.clone(), ..self.clone() }
            }
            _ => self,
        };
        let effect = rules.effect(response);
        let status = match self.json_rpc_status(response).unwrap_or_else(|| self.status(response)) {
            // GraphQL also rejects requests with 200.
            200..300 if effect != Effect::Store => 400,
            status => status,
        };
        let progress = Progress::of(status, marker, is_continued);
        // A journal takes a 2xx for a success, so its marker then says nothing about effects.
        if (&progress, effect) == (&Progress::Marked(Marker::Complete), Effect::Release)
            && (response.status < 300 || lines(headers).any(Marker::reports_effects))
            && !rules.asks_for_release(response, status)
        {
            return (Progress::RejectedAfterEffects, effect);
        }
        let may_be_rejection =
            progress == Progress::Unjournaled && self.depends_on_body(response.headers);
        let is_outcome = progress.is_outcome() && !(is_continued && may_be_rejection);
        (progress, if is_outcome { effect } else { Effect::Unknown })
    }

    /// The first line of the response's marker that `read` accepts.
    pub(crate) fn read_marker<T>(
        &self,
        response: &ResponseParts<'_>,
        read: fn(&str) -> Option<T>,
    ) -> Option<T> {
        let metadata = self.rpc_status(response).map(|it| it.metadata);
        lines(metadata.as_ref().unwrap_or(response.headers)).find_map(read)
    }

    /// Whether a `store` rule of the policy releases the response, as opposed to a default.
    fn asks_for_release(&self, response: &ResponseParts<'_>, status: u16) -> bool {
        // Where only successes can be stored, the rules for classes are the defaults.
        let has_own_classes = self.by_status(response, Some(Effect::Store)) == Effect::Store;
        let by_class = has_own_classes.then(|| self.by_status(response, None));
        let rules = [exact_rule(&self.statuses, status), by_class, self.effect_of_body(response)];
        rules.contains(&Some(Effect::Release))
    }
}

fn lines(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    headers.get_all(JOURNAL).into_iter().filter_map(|line| line.to_str().ok())
}

/// Reads the marker. Lines that disagree finish nothing.
fn marker(headers: &HeaderMap) -> Option<Marker> {
    let markers = lines(headers).filter_map(Marker::parse);
    markers.reduce(|one, other| if one == Marker::Complete { other } else { one })
}
