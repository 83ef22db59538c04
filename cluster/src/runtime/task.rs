//! Task spawning. In a simulation, tasks pause and stop with their machine.

use std::future::Future;

use futures_util::future::BoxFuture;
use tokio::task::{JoinError, JoinHandle, JoinSet};

/// Erases a future's type, so that tokio's task machinery is compiled once for each output type
/// instead of once for each call site.
pub(crate) fn erased<F: Future + Send + 'static>(task: F) -> BoxFuture<'static, F::Output> {
    Box::pin(task)
}

/// Spawns `task`.
pub(crate) fn spawn<F>(task: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let task = erased(task);
    #[cfg(feature = "testing")]
    if let Some(machine) = crate::testing::simulation::Machine::current() {
        return machine.spawn(task);
    }
    tokio::spawn(task)
}

/// Spawns `task` into `tasks`.
pub(crate) fn spawn_into(tasks: &mut JoinSet<()>, task: impl Future<Output = ()> + Send + 'static) {
    let task = erased(task);
    #[cfg(feature = "testing")]
    if let Some(machine) = crate::testing::simulation::Machine::current() {
        let task = machine.hosted(task);
        machine.keep(tasks.spawn(task));
        return;
    }
    tasks.spawn(task);
}

/// Runs `work` on the blocking thread pool, or inline in a simulation.
///
/// # Errors
/// If `work` panics or the runtime is shutting down.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    #[cfg(feature = "testing")]
    if crate::testing::simulation::Machine::current().is_some() {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await
}
