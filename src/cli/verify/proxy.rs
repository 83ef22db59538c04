//! Finds a proxy before the application, and tests what its error does to a key.
//!
//! No kill can be timed between a handler's commit and its response. But a proxy cannot tell how
//! far a dead handler had come, so one request obtains its error, and another gets that error in
//! the place of its response.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use nix::sys::signal::Signal;
use tokio::time::timeout;

use super::report::{Line, Verdict};
use super::rig::Rig;
use super::scenarios::Session;
use super::{counts, gaps, processes};
use crate::advice::probed;
use crate::cli::CliError;

/// How long a proxy gets to pass a request on, beyond the time that the request usually takes.
const FORWARDING_WAIT: Duration = Duration::from_secs(1);

/// How long it gets to notice that its application has died.
const ERROR_WAIT: Duration = Duration::from_secs(5);

impl Session<'_> {
    pub(super) async fn check_proxy(&mut self) -> Result<(), CliError> {
        // With a journal, the marker decides, and not the status.
        let has_journal = self.clean.settings.resume().is_some();
        if self.rig.args.run.is_none() || has_journal || self.clean.is_refused() {
            return Ok(());
        }
        if !cfg!(target_os = "linux") {
            self.report.leave_untested(gaps::proxy_errors());
            return Ok(());
        }

        let error = self.rig.obtain_proxy_error(self.clean.duration).await?;
        self.rig.counts.reset().await?;
        let Some(error) = error else { return Ok(()) };
        let name = format!("proxy's {} after the handler", error.status().as_u16());

        let (mut run, exchange) = self.rig.begin(self.rig.gateway.address).await?;
        self.rig.forward(&mut run, &exchange.request, "").await?;
        run.trace.is_faulted = true;
        exchange.respond(Some(error));
        self.rig.finish(&mut run).await?;
        self.measure(&mut run.trace).await?;

        let trace = run.trace;
        let excess = counts::excess(&trace.moved, &self.clean.moved);
        let is_repeated = excess.iter().any(|excess| *excess > 0);
        let is_freed = trace.attempts.len() > 1 && !self.clean.may_run_again();
        let line = match (is_repeated, is_freed) {
            (true, _) => Line::new(Verdict::Twice).fail_with(probed::undeclared_proxy()),
            (false, true) => Line::new(Verdict::Once).warn_with(probed::undeclared_proxy()),
            (false, false) if trace.waits => Line::new(Verdict::Waits),
            (false, false) => Line::new(Verdict::Once),
        };
        self.report.add(&name, line.moved(&trace.moved));
        Ok(())
    }
}

impl Rig<'_> {
    /// Kills whatever is behind the server at `--upstream` while that holds a request. Returns the
    /// server's error, or `None` if it is no proxy.
    async fn obtain_proxy_error(
        &mut self,
        usual: Duration,
    ) -> Result<Option<Response<Bytes>>, CliError> {
        self.application.keep_running().await?;
        let behind = self.application.behind_listener();
        if behind.is_empty() {
            return Ok(None);
        }
        let request = self.new_request().await?;

        let response = {
            processes::signal(&behind, Signal::SIGSTOP);
            let mut attempt = pin!(self.relay.forward(&request, ""));
            if timeout(usual * 2 + FORWARDING_WAIT, &mut attempt).await.is_ok() {
                // The request did not need them. They are shells, supervisors or the like.
                processes::signal(&behind, Signal::SIGCONT);
                return Ok(None);
            }
            processes::signal(&behind, Signal::SIGKILL);
            timeout(ERROR_WAIT, attempt).await.ok().and_then(Result::ok).flatten()
        };

        let error = response.filter(|response| response.status().is_server_error());
        self.application.has_proxy |= error.is_some();
        self.application.kill();
        self.application.keep_running().await?;
        Ok(error)
    }
}
