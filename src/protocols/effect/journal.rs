//! The effect of a response whose handler keeps a journal.

use http::{HeaderMap, HeaderName};
use protocol::internal::journal::{Marker, Progress};
use protocol::policy::Effect;

use super::{EffectRules, ResponseParts};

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
        let marker = marker(metadata.as_ref().unwrap_or(response.headers));
        let effect = match (&marker, self.verified.as_deref()) {
            // The application has authenticated a caller whose journal it has finished.
            (Some(Marker::Complete), Some(verified)) => {
                Self { statuses: verified.clone(), ..self.clone() }.effect(response)
            }
            _ => self.effect(response),
        };
        let status = match self.json_rpc_status(response).unwrap_or_else(|| self.status(response)) {
            // GraphQL also rejects requests with 200.
            200..300 if effect != Effect::Store => 400,
            status => status,
        };
        let progress = Progress::of(status, marker, is_continued);
        let may_be_rejection =
            progress == Progress::Unjournaled && self.depends_on_body(response.headers);
        let is_outcome = progress.is_outcome() && !(is_continued && may_be_rejection);
        (progress, if is_outcome { effect } else { Effect::Unknown })
    }
}

/// Reads the marker. Lines that disagree finish nothing.
fn marker(headers: &HeaderMap) -> Option<Marker> {
    let lines = headers.get_all(JOURNAL).into_iter();
    let markers = lines.filter_map(|line| Marker::parse(line.to_str().ok()?));
    markers.reduce(|one, other| if one == Marker::Complete { other } else { one })
}
