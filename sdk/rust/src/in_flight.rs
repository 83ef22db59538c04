//! Lets `close` wait for the runs and the protected requests that have yet to report an outcome.

use std::sync::{Mutex, PoisonError};

use tokio::sync::watch;

tokio::task_local! {
    /// The receiver of the run or the request that is being polled.
    static OWN: Mutex<Option<watch::Receiver<()>>>;
}

/// Has a receiver for each run or request. Clones count together.
#[derive(Clone, Debug)]
pub(crate) struct InFlight(watch::Sender<()>);

impl InFlight {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(()))
    }

    /// Counts `future` from now until it is dropped.
    pub(crate) fn track<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        OWN.scope(Mutex::new(Some(self.0.subscribe())), future)
    }

    /// Waits for all but the caller's own run or request, which cannot end meanwhile.
    pub(crate) async fn others_ended(&self) {
        let is_ours =
            |receiver: &mut watch::Receiver<()>| receiver.same_channel(&self.0.subscribe());
        let _outside_any_run = OWN.try_with(|own| {
            own.lock().unwrap_or_else(PoisonError::into_inner).take_if(is_ours);
        });
        self.0.closed().await;
    }
}
