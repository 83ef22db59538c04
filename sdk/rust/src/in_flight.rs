//! Lets `close` wait for the runs and the protected requests that have yet to report an outcome.

use std::sync::{Arc, Mutex};

use tokio::sync::watch;

use crate::recovery::lock;

tokio::task_local! {
    /// The receiver of the run or the request that is being polled.
    static OWN: Mutex<Option<watch::Receiver<()>>>;
    /// The receiver of the batch that is being polled.
    static BATCH: Mutex<Option<watch::Receiver<()>>>;
}

/// Has a receiver for each run or request. Clones count together.
///
/// New work joins the current channel. Each wait replaces it, so later work cannot prolong that.
#[derive(Clone, Debug)]
pub(crate) struct InFlight(Arc<Mutex<Channels>>);

#[derive(Debug)]
struct Channels {
    earlier: Vec<watch::Sender<()>>,
    current: watch::Sender<()>,
}

impl InFlight {
    pub(crate) fn new() -> Self {
        let channels = Channels { earlier: Vec::new(), current: watch::Sender::new(()) };
        Self(Arc::new(Mutex::new(channels)))
    }

    /// Counts `future` from now until it is dropped.
    pub(crate) fn track<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        let receiver = lock(&self.0).current.subscribe();
        OWN.scope(Mutex::new(Some(receiver)), future)
    }

    /// Counts a whole batch, whose later items begin only when the earlier ones have ended.
    pub(crate) async fn track_batch<F: Future>(&self, batch: F) -> F::Output {
        let receiver = lock(&self.0).current.subscribe();
        BATCH.scope(Mutex::new(Some(receiver)), batch).await
    }

    /// Waits for all that have begun, apart from the caller's own, which cannot end meanwhile.
    pub(crate) async fn others_ended(&self) {
        let begun = self.seal();
        let is_ours = |receiver: &mut watch::Receiver<()>| {
            begun.iter().any(|channel| receiver.same_channel(&channel.subscribe()))
        };
        for caller in [&OWN, &BATCH] {
            let _outside_any_run = caller.try_with(|own| {
                lock(own).take_if(is_ours);
            });
        }

        for channel in &begun {
            channel.closed().await;
        }
    }

    /// Returns the channels of the work that has begun, which no other work will join.
    fn seal(&self) -> Vec<watch::Sender<()>> {
        let mut channels = lock(&self.0);
        let sealed = std::mem::replace(&mut channels.current, watch::Sender::new(()));
        channels.earlier.push(sealed);
        channels.earlier.retain(|channel| !channel.is_closed());
        channels.earlier.clone()
    }
}
