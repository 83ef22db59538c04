//! Tests the path prefix of `journal = "required"`: it skips no authentication, and no route runs
//! it without the library.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Uri};

use super::body::mentions;
use super::report::{Line, Verdict};
use super::scenarios::Session;
use super::trace::Attempt;
use super::{advice, counts, failed, gaps, relay};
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
    Anonymous,
    AnonymousWithPrefix,
    IgnoredPrefix,
}

struct Observation {
    attempt: Attempt,
    has_effect: bool,
}

impl Session<'_> {
    pub(super) async fn check_prefix(&mut self) -> Result<(), CliError> {
        let line = self.compare_authentication().await?;
        self.report.add("request without credentials", line);
        let line = self.find_catch_all().await?;
        self.report.add("prefix without the library", line);
        self.report.leave_untested(gaps::proxies());
        Ok(())
    }

    async fn compare_authentication(&mut self) -> Result<Line, CliError> {
        let ordinary = self.probe(Probe::Anonymous).await?;
        if ordinary.has_effect {
            let line = Line::new(Verdict::Unchecked).detail("the ordinary path serves it too");
            return Ok(line.leaving(gaps::authentication()));
        }
        let Observation { attempt, has_effect } = self.probe(Probe::AnonymousWithPrefix).await?;
        let expected = ordinary.attempt.status;
        let detail =
            format!("this upstream answers {} with the prefix, {expected} without", attempt.status);

        // Past the authentication, a handler may also fail because it has no user.
        let is_turned_away = matches!(attempt.status, 401 | 403 | 404) && !attempt.has_begun();
        Ok(if has_effect || !(attempt.status == expected || is_turned_away) {
            Line::new(Verdict::Admitted).detail(detail).fail(advice::SKIPS_AUTHENTICATION)
        } else {
            Line::new(Verdict::Refused).detail(detail)
        })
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

    /// Alters a new request behind the gateway, which would refuse it, and sends it once.
    async fn probe(&mut self, probe: Probe) -> Result<Observation, CliError> {
        let rig = &mut self.rig;
        let (_run, exchange) = rig.begin(rig.gateway.address).await?;
        let anonymous = without_credentials(&exchange.request)?;
        let response = match probe {
            Probe::Anonymous => rig.relay.forward_without_journal(&anonymous, "").await?,
            Probe::AnonymousWithPrefix => rig.relay.forward(&anonymous, "").await?,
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
