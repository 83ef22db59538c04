//! The effect of a response whose handler keeps a journal.

use http::{HeaderMap, HeaderName};
use protocol::journal::{Expectation, Marker, Miss, Progress, has_flag, is_marker, word};
use protocol::policy::{Effect, ResponseSource};

use super::evidence::Evidence;
use super::report::report;
use super::{EffectRules, ResponseParts, exact_rule, is_rerouted};
use crate::protocols::Protocol;

/// Identifies the journal in a request, and carries the marker in a response.
pub(crate) const JOURNAL: HeaderName = HeaderName::from_static("idempotency-journal");

impl EffectRules {
    /// What a response shows about the journal, and its effect on the key.
    pub(crate) fn journaled(
        &self,
        response: &ResponseParts<'_>,
        expected: &Expectation,
    ) -> (Progress, Effect) {
        // The marker, not the attempt's number, shows whether a 409 is the handler's own.
        let response = &ResponseParts { attempt_no: 1, ..*response };
        // A handler knows its marker only at the end, which in an RPC means in the trailers.
        let metadata = self.rpc_status(response).map(|it| it.metadata);
        let headers = metadata.as_ref().unwrap_or(response.headers);
        let marker = marker(headers);
        let rules = match (marker.and_then(Marker::parse), self.verified.as_deref()) {
            // The application has authenticated a caller whose journal it has finished.
            (Some(Marker::Complete), Some(verified)) => {
                &Self { statuses: verified.clone(), ..self.clone() }
            }
            _ => self,
        };
        let mut effect = rules.effect(response);
        let status = match self.json_rpc_status(response).unwrap_or_else(|| self.status(response)) {
            _ if is_rerouted(response.headers) => 421,
            // GraphQL also rejects requests with 200.
            200..300 if effect != Effect::Store => 400,
            status => status,
        };
        let is_from_proxy = self.source == ResponseSource::Proxy;
        let needs_report = expected.doubts_rejection || expected.access.needs_journal();
        let steps = marker.filter(|_| needs_report).and_then(report);
        let progress = expected.read(status, marker, steps.as_deref());
        // The journal shows whether a refusal has followed work, so its status need not be doubted.
        let shows_work = matches!(
            progress,
            Progress::Missed(Miss::Answered) | Progress::Marked(Marker::Complete)
        );
        if matches!(status, 401 | 403 | 429) && shows_work {
            effect = Self { money: false, ..rules.clone() }.effect(response);
        }
        // Where only successes are stored, the status of a form's redirect does not show whether it
        // is one. The journal does.
        let is_unclear_redirect = (301..=303).contains(&status)
            && effect == Effect::Unknown
            && exact_rule(&rules.statuses, status).is_none();
        if is_unclear_redirect && progress.marker() == Some(&Marker::Complete) {
            let has_effects = lines(headers).any(|line| has_flag(line, "effects"));
            effect = if has_effects { Effect::Store } else { Effect::Release };
        }
        let progress = match progress {
            Progress::Marked(Marker::Complete) if effect == Effect::Release => {
                // A journal takes a 2xx for a success, and then says nothing about effects.
                let has_effects =
                    response.status < 300 || lines(headers).any(|line| has_flag(line, "effects"));
                match rules.asks_for_release(response, status) {
                    true => Progress::StartsOver,
                    false if has_effects => Progress::RejectedAfterEffects,
                    false => Progress::Marked(Marker::Complete),
                }
            }
            // Without this proof, a restart behind a proxy would look like a run of old code.
            Progress::Failed
                if expected.access.is_ordinary()
                    && effect == Effect::Release
                    && self.evidence(response) == Some(Evidence::NotExecuted) =>
            {
                Progress::Missed(Miss::Unforwarded(status))
            }
            // The ordinary rules cannot tell whether code without the journal has succeeded.
            Progress::Unjournaled | Progress::Missed(Miss::Denied) if effect == Effect::Unknown => {
                match response.status {
                    ..400 => Progress::Missed(Miss::UnmarkedSuccess(response.status)),
                    _ => Progress::Failed,
                }
            }
            Progress::Missed(Miss::Rejection { status, .. }) => Progress::Missed(Miss::Rejection {
                status,
                is_retryable: effect == Effect::Release,
            }),
            // Whatever its body says, something has served the prefixed path.
            Progress::Failed
            | Progress::Missed(Miss::UnmarkedRejection(_) | Miss::UnmarkedError(_))
                if !expected.access.is_ordinary() && response.status < 300 =>
            {
                Progress::Missed(Miss::UnmarkedSuccess(response.status))
            }
            Progress::Missed(Miss::UnmarkedError(_)) if is_from_proxy => Progress::Failed,
            Progress::Missed(Miss::Answered) if effect == Effect::Unknown => {
                Progress::Missed(Miss::NotBegun(status))
            }
            progress => progress,
        };
        let may_be_rejection =
            progress == Progress::Unjournaled && self.depends_on_body(response.headers);
        let is_outcome = progress.is_outcome() && !(expected.is_continued && may_be_rejection);
        (progress, if is_outcome { effect } else { Effect::Unknown })
    }

    /// Whether no default releases a rejection whose journal is complete. The handler then need not
    /// find out whether its steps had effects.
    pub(crate) fn stores_rejections(&self) -> bool {
        let headers = &HeaderMap::new();
        let rejection = ResponseParts::new(404, headers, None);
        self.protocol == Protocol::Http
            && self.request.rpc.is_none()
            && !self.retry_headers
            && self.by_status(&rejection, Some(Effect::Store)) == Effect::Store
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

/// Reads the marker. Lines that disagree finish nothing, and do not show that nothing ran.
fn marker(headers: &HeaderMap) -> Option<&str> {
    let caution = |line: &&str| match word(line) {
        "blocked" => 3,
        "incomplete" if !has_flag(line, "unstarted") => 2,
        "complete" => 1,
        _ => 0,
    };
    lines(headers).filter(|line| is_marker(line)).max_by_key(caution)
}
