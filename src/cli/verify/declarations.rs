//! Tests two things that a policy takes for granted about the API.

use std::time::Duration;

use http::header::COOKIE;
use http::{HeaderMap, HeaderValue};

use super::advice;
use super::report::{Line, Verdict};
use super::scenarios::Session;
use super::trace::{Scenario, Trace};
use crate::auth::tenant::{cookies, may_hold_credential};
use crate::cli::CliError;
use crate::config::CredentialSource;

impl Session<'_> {
    /// Sends one order under two keys, if the policy declares that the API pays it only once.
    pub(super) async fn check_unique(&mut self) -> Result<(), CliError> {
        let is_declared = self.clean.settings.reconcile.as_ref().is_some_and(|it| it.is_unique);
        if !is_declared || self.clean.is_refused() {
            return Ok(());
        }
        let mut run = self.rig.play(&Scenario::Clean).await?;
        self.measure(&mut run.trace).await?;
        let Some(request) = self.rig.template.with_new_key(&run.request) else { return Ok(()) };

        // `--prepare` may have signed what the new key has changed.
        let is_altered = request.body() != run.request.body();
        run.request = request;
        run.trace = Trace::default();
        self.rig.finish(&mut run).await?;
        let moved = self.rig.counts.measure(Duration::ZERO, |_| true).await?;
        run.trace.calls.extend(self.rig.providers.take_writes()?);

        let is_denied = is_altered || matches!(run.trace.status(), Some(401 | 403));
        let mut repeats = moved.iter().zip(&self.clean.moved);
        let line = if moved.iter().all(|amount| *amount == 0) {
            match self.rig.args.prepare.is_some() && is_denied {
                true => Line::new(Verdict::Unchecked).detail("a new key may break its signature"),
                false => Line::new(Verdict::Once),
            }
        } else if self.rig.args.counts.is_empty() {
            // A handler may answer the second request with the first payment.
            Line::new(Verdict::Unchecked).detail("needs --count").warn(advice::MAY_NOT_BE_UNIQUE)
        } else if repeats.all(|(again, first)| *again != 0 || *first == 0) {
            Line::new(Verdict::Twice).moved(&moved).fail(advice::NOT_UNIQUE)
        } else {
            // Such a count may be one of attempts.
            let line = Line::new(Verdict::Unchecked).detail("only some counts moved again");
            line.moved(&moved).warn(advice::PARTLY_REPEATED).failing_if_strict()
        };
        let line = self.confirm(line).await?;
        self.report.add("one order under two keys", line);
        Ok(())
    }

    /// Sends a request with a damaged credential, and then its retry with the valid one. In every
    /// mode but passthrough, the gateway itself refuses such a credential.
    pub(super) async fn check_bad_credential(&mut self) -> Result<(), CliError> {
        let settings = &self.clean.settings;
        let Some(passthrough) = &self.rig.template.policy.auth.passthrough else { return Ok(()) };
        if settings.callers.ignores_credentials || settings.resume().is_some() {
            return Ok(());
        }
        let mut run = self.rig.new_run().await?;
        let valid = run.request.clone();
        damage(run.request.headers_mut(), &passthrough.from);
        if run.request.headers() == valid.headers() {
            return Ok(());
        }

        self.rig.finish(&mut run).await?;
        let refusal = run.trace.attempts.last().filter(|it| !self.clean.resembles(it));
        if let Some(status) = refusal.map(|attempt| attempt.status) {
            let was_blocked = run.trace.waits || run.trace.is_released;
            run.request = valid;
            run.trace = Trace::default();
            self.rig.finish(&mut run).await?;

            let may_release = (300..500).contains(&status) && status != self.clean.attempt.status;
            let line = match was_blocked || run.trace.attempts.is_empty() {
                true => Line::new(Verdict::Hindered)
                    .warn(advice::kept_refusal(may_release.then_some(status))),
                false => Line::new(Verdict::Accepted),
            };
            let line = line.detail(match status {
                0 => "the API hangs up on a bad one".to_owned(),
                _ => format!("the API refuses a bad one with {status}"),
            });
            self.report.add("retry after a bad credential", line);
        }
        self.rig.counts.reset().await
    }
}

/// Changes one character of each credential, so that it is wrong but still well-formed.
fn damage(headers: &mut HeaderMap, sources: &[CredentialSource]) {
    let pairs = cookies(headers).map(|(name, pair)| match may_hold_credential(sources, name) {
        true => [name, &damaged(&pair[name.len()..])].concat(),
        false => pair.to_vec(),
    });
    let line = Vec::from_iter(pairs).join(&b"; "[..]);
    if let Some(line) = HeaderValue::from_bytes(&line).ok().filter(|line| !line.is_empty()) {
        headers.insert(COOKIE, line);
    }

    for (name, value) in headers.iter_mut() {
        if sources
            .iter()
            .any(|it| matches!(it, CredentialSource::Header(listed) if name == &**listed))
            && let Ok(changed) = HeaderValue::from_bytes(&damaged(value.as_bytes()))
        {
            *value = changed;
        }
    }
}

/// The last character of Base64 may have unused bits, so the one before it is changed if possible.
fn damaged(value: &[u8]) -> Vec<u8> {
    let mut value = value.to_vec();
    let secret = value.iter_mut().rev().take_while(|byte| **byte != b' ');
    if let Some(byte) = secret.filter(|byte| byte.is_ascii_alphanumeric()).take(2).last() {
        *byte = if *byte == b'0' { b'1' } else { b'0' };
    }
    value
}
