//! Tests the path prefix of `journal = "required"`: a resend reaches the library, begins no
//! journal, and runs nothing without the library.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Uri};

use super::listener::Exchange;
use super::report::{Line, Verdict};
use super::rig::{Rig, Run};
use super::scenarios::Session;
use super::trace::{Attempt, Marker};
use super::{advice, causes, counts, failed, gaps, relay};
use crate::advice::headers::mentions;
use crate::cli::CliError;

/// Every library leaves this prefix alone, as code without one would leave the real prefix.
const IGNORED_PREFIX: &str = "/.oncegate/journal/v1/ignored/attempt/of";

/// Parts of the names of the headers and query parameters that identify a caller.
const CREDENTIAL_NAMES: [&str; 14] = [
    "auth",
    "caller",
    "cookie",
    "credential",
    "hmac",
    "jwt",
    "key",
    "passw",
    "secret",
    "session",
    "sig",
    "tenant",
    "token",
    "user",
];

#[derive(Clone, Copy)]
enum Probe {
    Unaltered,
    Anonymous,
    IgnoredPrefix,
}

struct Observation {
    attempt: Attempt,
    has_effect: bool,
}

impl Session<'_> {
    /// Reports whether a resend reaches the journal's library through this upstream.
    pub(super) async fn check_resend(&mut self) -> Result<bool, CliError> {
        let Observation { attempt, .. } = self.probe(Probe::Unaltered).await?;
        let obstacle = match (&attempt.marker, attempt.status) {
            (Some(Marker::Refused(reason)), _) => Some(advice::refusal(reason)),
            (Some(Marker::NotBegun), _) => Some(advice::RESEND_TURNED_AWAY),
            (Some(_), _) => None,
            (None, 200..400) => Some(advice::RESEND_ANSWERED),
            (None, 400..500) => Some(advice::RESEND_DENIED),
            (None, _) => Some(advice::RESEND_BREAKS),
        };
        let line = match obstacle {
            None => Line::new(Verdict::Delivered),
            Some(advice) => {
                let detail = format!("this upstream answered {}", causes::failure(&attempt));
                let advice = [advice, advice::NO_PREFIX].join(" ");
                Line::new(Verdict::Waits).detail(detail).fail(advice).leaving(gaps::crashes())
            }
        };
        self.report.add("resend under the prefix", line);
        Ok(obstacle.is_none())
    }

    pub(super) async fn check_prefix(&mut self) -> Result<(), CliError> {
        let line = self.skip_authentication().await?;
        self.report.add("request without credentials", line);
        let line = self.find_catch_all().await?;
        self.report.add("prefix without the library", line);
        self.report.leave_untested(gaps::proxies());
        Ok(())
    }

    /// A check by path may not see a prefixed request, so one without a journal must do nothing.
    async fn skip_authentication(&mut self) -> Result<Line, CliError> {
        let Observation { attempt, has_effect } = self.probe(Probe::Anonymous).await?;
        let line = match has_effect {
            true => Line::new(Verdict::Admitted).fail(advice::SKIPS_AUTHENTICATION),
            false => Line::new(Verdict::Refused),
        };
        Ok(line.detail(format!("this upstream answered {} under the prefix", attempt.status)))
    }

    async fn find_catch_all(&mut self) -> Result<Line, CliError> {
        let Observation { attempt, has_effect } = self.probe(Probe::IgnoredPrefix).await?;
        let line = match attempt.status {
            _ if has_effect => Line::new(Verdict::Admitted).fail(advice::CATCH_ALL),
            200..300 | 303 => Line::new(Verdict::Waits).advise(advice::FALLBACK_PAGE),
            _ => Line::new(Verdict::Refused),
        };
        Ok(line.detail(format!("the API answered {}", attempt.status)))
    }

    /// Alters a resend behind the gateway, which would refuse that, and sends it once.
    async fn probe(&mut self, probe: Probe) -> Result<Observation, CliError> {
        let rig = &mut self.rig;
        let (_run, exchange) = rig.first_resend().await?;
        let response = match probe {
            Probe::Unaltered => rig.relay.forward(&exchange.request, "").await?,
            Probe::Anonymous => {
                rig.relay.forward(&without_credentials(&exchange.request)?, "").await?
            }
            Probe::IgnoredPrefix => {
                rig.relay.forward_without_journal(&exchange.request, IGNORED_PREFIX).await?
            }
        };
        relay::block(exchange);
        let moved = rig.counts.measure(Duration::ZERO, |_| true).await?;
        Ok(Observation {
            attempt: response.as_ref().map(Attempt::of).unwrap_or_default(),
            has_effect: counts::has_effect(&moved, &self.clean.moved),
        })
    }
}

impl Rig<'_> {
    /// The prefixed attempt of a new request whose first attempt was lost on its way to the API.
    async fn first_resend(&mut self) -> Result<(Run, Exchange), CliError> {
        let (mut run, first) = self.begin(self.gateway.address).await?;
        first.respond(None);
        let resend = self.next_attempt(&mut run, self.gateway.address).await?;
        Ok((run, resend))
    }
}

fn without_credentials(request: &Request<Bytes>) -> Result<Request<Bytes>, CliError> {
    let is_credential = |name: &str| {
        mentions(name, &CREDENTIAL_NAMES) && !mentions(name, &["idempoten", "user-agent"])
    };
    let mut anonymous = request.clone();
    for name in request.headers().keys().filter(|name| is_credential(name.as_str())) {
        anonymous.headers_mut().remove(name);
    }
    if let Some(query) = request.uri().query() {
        let pairs = query.split('&');
        let kept = pairs.filter(|pair| !pair.split('=').next().is_some_and(is_credential));
        let target = format!("{}?{}", request.uri().path(), Vec::from_iter(kept).join("&"));
        *anonymous.uri_mut() = target.parse::<Uri>().map_err(failed)?;
    }
    Ok(anonymous)
}
