//! The sending half of an HTTP/1.1 client connection.
//!
//! If hyper queues a request just as its connection ends, it neither sends nor fails that request
//! until the `SendRequest` is dropped (<https://github.com/hyperium/hyper/issues/4122>). This
//! sender drops it as soon as the connection has ended, so the caller gets the request back unsent.

use std::pin::pin;

use http::{Request, Response};
use http_body::Body;
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use thiserror::Error;
use tokio::task::JoinHandle;

pub(crate) struct Http1Sender<B> {
    /// `None` once a request has seen the connection end.
    open: Option<Open<B>>,
}

struct Open<B> {
    requests: SendRequest<B>,
    /// Reads and writes the socket.
    task: JoinHandle<()>,
}

#[derive(Debug, Error)]
pub(crate) enum Http1Error {
    #[error("the connection is closed")]
    Closed,
    #[error(transparent)]
    Hyper(#[from] hyper::Error),
}

/// Why a request got no response.
pub(crate) struct NoResponse<B> {
    pub(crate) error: Http1Error,
    /// The request, if the connection did not take it.
    pub(crate) unsent: Option<Box<Request<B>>>,
}

impl<B: Body + 'static> Http1Sender<B> {
    /// Runs `connection`, which must own the other half of `requests`, in a task of its own.
    pub(crate) fn spawn(
        requests: SendRequest<B>,
        connection: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        Self { open: Some(Open { requests, task: tokio::spawn(connection) }) }
    }

    /// Waits until the connection can take a request.
    pub(crate) async fn ready(&mut self) -> Result<(), Http1Error> {
        let open = self.open.as_mut().ok_or(Http1Error::Closed)?;
        Ok(open.requests.ready().await?)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.open.as_ref().is_none_or(|open| open.requests.is_closed())
    }

    /// Sends a request and waits for the response head.
    pub(crate) async fn send(
        &mut self,
        request: Request<B>,
    ) -> Result<Response<Incoming>, NoResponse<B>> {
        let Some(open) = &mut self.open else {
            return Err(NoResponse { error: Http1Error::Closed, unsent: Some(Box::new(request)) });
        };
        let mut response = pin!(open.requests.try_send_request(request));
        let result = tokio::select! {
            biased;
            result = &mut response => result,
            _ = &mut open.task => {
                self.open = None;
                response.await
            }
        };
        result.map_err(|mut failure| NoResponse {
            unsent: failure.take_message().map(Box::new),
            error: failure.into_error().into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::hint::spin_loop;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use hyper::client::conn::http1::handshake;
    use hyper_util::rt::TokioIo;
    use tokio::io::duplex;
    use tokio::time::timeout;

    use super::*;

    /// Each round shifts the two threads against each other, to hit a window of a few instructions.
    const ROUNDS: usize = 20_000;

    /// Bounds a spinning wait, because the two threads may share a core.
    const SPINS_MAX: usize = 5_000;

    fn spin(times: usize) {
        (0..times).for_each(|_| spin_loop());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn request_that_races_with_the_end_of_its_connection_comes_back_unsent() {
        for round in 0..ROUNDS {
            let (socket, _server) = duplex(1);
            let (requests, connection) = handshake(TokioIo::new(socket)).await.unwrap();
            let is_ending = Arc::new(AtomicBool::new(false));
            let signal = Arc::clone(&is_ending);
            let mut sender = Http1Sender::spawn(requests, async move {
                signal.store(true, Ordering::Release);
                spin(round % 101);
                drop(connection);
            });
            let _ = (0..SPINS_MAX).any(|_| is_ending.load(Ordering::Acquire));
            spin(round % 53);

            for _ in 0..2 {
                let result = sender.send(Request::new("order".to_owned()));
                let result = timeout(Duration::from_secs(10), result).await;
                let failure = result.unwrap_or_else(|_| panic!("round {round} hangs")).unwrap_err();
                assert_eq!(failure.unsent.unwrap().body(), "order");
                assert!(sender.is_closed());
            }
        }
    }
}
