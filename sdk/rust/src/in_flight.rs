//! Lets `close` refuse new work, and wait for the work that has yet to report an outcome.

use std::sync::Mutex;

use tokio::sync::watch;

use crate::recovery::lock;
use crate::{Error, Problem};

tokio::task_local! {
    /// The receiver of the run or the request that is being polled.
    static OWN: Mutex<Option<watch::Receiver<bool>>>;
}

/// Says whether the client is closed, and has a receiver for each run or request. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct InFlight(watch::Sender<bool>);

impl InFlight {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(false))
    }

    /// Counts `future` from now until it is dropped. A closed client admits only nested runs.
    pub(crate) fn track<F: Future>(
        &self,
        future: F,
    ) -> Result<impl Future<Output = F::Output> + use<F>, Error> {
        let receiver = self.0.subscribe();
        let is_nested = OWN.try_with(|_| ()).is_ok();
        if *receiver.borrow() && !is_nested {
            let detail = "the client is closed, so the work was not called";
            return Err(Error::Unavailable(Problem::local(detail)));
        }
        Ok(OWN.scope(Mutex::new(Some(receiver)), future))
    }

    /// Waits for all that have begun, apart from the caller's own, which cannot end meanwhile.
    pub(crate) async fn close(&self) {
        self.0.send_replace(true);
        let _outside_any_run = OWN.try_with(|own| {
            lock(own).take_if(|receiver| receiver.same_channel(&self.0.subscribe()));
        });
        self.0.closed().await;
    }
}
