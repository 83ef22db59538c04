//! Reports where the policy does not fit the request, mostly from what the gateway has noticed.

use bytes::Bytes;

use super::report::{Line, Report, Verdict};
use super::rig::Rig;
use super::scenarios::Session;
use super::trace::{Scenario, Trace};
use super::{advice, body};
use crate::advice::ledger::{Advice, Ledger};
use crate::advice::{Advisor, Entry, Symptom, is_json_rpc, probed};
use crate::cli::CliError;
use crate::config::process::{KEYED_BODY, REQUEST_BODY};
use crate::net::json_rpc::with_members;
use crate::net::raw_json;
use crate::protocols::Protocol;
use crate::request::naming::key::brings_key;

impl Rig<'_> {
    /// Adds the gateway's advice for the `wanted` symptoms, unless the report has it already.
    /// `lacks_replay` tells whether a retry has been left without its response.
    pub(super) fn report_advice(
        &self,
        report: &mut Report,
        lacks_replay: bool,
        wanted: impl Fn(&Symptom) -> bool,
    ) {
        let all = Ledger::local().advice(&self.cluster.policy);
        for Advice { symptom, entry, .. } in all {
            let name = format!("advice {}", symptom.code());
            if wanted(&symptom) && !has_own_check(&symptom) && !report.has(&name) {
                // Its remedy spells out the same settings, as a question.
                let entry = Entry { lines: None, ..entry };
                let line = Line::new(Verdict::Misfit);
                let is_lost_stream = lacks_replay && symptom == Symptom::BufferedStream;
                let line =
                    if is_lost_stream { line.fail_with(entry) } else { line.warn_with(entry) };
                report.add(&name, line);
            }
        }
    }

    /// The temporary gateway accepts any size, because the user's own limit is unknown.
    pub(super) fn note_large_request(&self) {
        let Some((head, body)) = self.template.sample().map(http::Request::into_parts) else {
            return;
        };
        let bytes = body.len() as u64;
        let policy = &self.cluster.policy;
        let route = policy.matching_request(&head.method, head.uri.path(), &head.headers);
        let limit =
            if brings_key(&head.headers, route.settings) { KEYED_BODY } else { REQUEST_BODY };
        if bytes > limit.as_u64() {
            Advisor::new(policy, &route, &head).too_large(Some(bytes), limit.as_u64());
        }
    }
}

/// The scenarios cause these on purpose, and judge them by more than the gateway can see.
fn has_own_check(symptom: &Symptom) -> bool {
    use Symptom::{KeylessPayment, LostCookie, OtherCredential, Unrouted};
    matches!(symptom, KeylessPayment | LostCookie { .. } | OtherCredential | Unrouted)
}

/// Without a count, a 2xx is taken for an effect. Many APIs report their errors that way too.
pub(super) fn errors_in_successes(clean: [&Trace; 2]) -> Option<Line> {
    let holds_error = |trace: &&Trace| {
        let attempt = trace.last();
        attempt.status / 100 == 2 && body::holds_error(&attempt.body)
    };
    let line = Line::new(Verdict::Unchecked).detail(clean[1].last().describe());
    clean.iter().all(holds_error).then(|| line.warn(advice::ERROR_IN_SUCCESS))
}

impl Session<'_> {
    /// Retries as a JSON-RPC client does, so that the gateway sees whether the policy allows it.
    pub(super) async fn retry_with_new_call_id(&mut self) -> Result<(), CliError> {
        let is_call = self.rig.template.sample().is_some_and(|sample| is_json_rpc(sample.body()));
        if !is_call || self.clean.settings.protocol() == Protocol::JsonRpc {
            return Ok(());
        }

        let mut run = self.rig.play(&Scenario::Clean).await?;
        self.measure(&mut run.trace).await?;
        let Some(call) = raw_json::parse(run.request.body()) else { return Ok(()) };
        let id = rand::random_range(1..i32::MAX).to_string();
        *run.request.body_mut() = Bytes::from(with_members(call, &[("id", Some(&id))]));
        self.rig.finish(&mut run).await?;
        self.rig.counts.reset().await
    }

    /// Sends the key in each of the policy's headers, because the API may read only one of them.
    pub(super) async fn check_key_headers(&mut self) -> Result<(), CliError> {
        let can_count_resend = self.clean.may_run_again() && !self.rig.args.counts.is_empty();
        let scenario = if can_count_resend { Scenario::CutAfter } else { Scenario::Retry };
        let mut lines = Vec::new();
        for header in self.rig.template.alternative_key_headers() {
            self.rig.template.key_header = Some(header.clone());
            lines.push((header, self.check(&scenario).await?.0));
        }
        self.rig.template.key_header = None;

        let passed = lines.iter().filter(|(_, line)| !line.failed);
        let read = Vec::from_iter(passed.map(|(header, _)| header.clone()));
        for (header, mut line) in lines {
            if line.verdict == Verdict::Twice && !read.is_empty() {
                line =
                    line.fail_with(probed::unread_key_header(self.rig.template.subject(), &read));
            }
            self.report.add(&format!("key in {header}"), line);
        }
        Ok(())
    }
}
