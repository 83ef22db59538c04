//! Keeps requests away from a service's backup replicas while an ordinary one can take them.
//!
//! Ordinary replicas race each other, so a request that finds one busy goes to the next. A backup
//! must not join that race, because it may have other data. It gets a turn of its own, after every
//! ordinary replica has failed to connect. Nothing has been sent by then.
//!
//! The exception is a request that [seeks its database](Upstream::seek_database).

use std::sync::Arc;

use tokio::time::Instant;

use super::Upstream;
use super::connection::Connection;
use super::dial::ConnectError;
use super::replica::Replica;

/// The times by which one attempt to connect must end.
#[derive(Clone, Copy)]
pub(super) struct Deadlines {
    /// When a request stops waiting outside the accept queue of a busy server.
    pub(super) send_by: Instant,
    pub(super) connect_by: Instant,
}

impl Connection {
    pub(crate) fn is_to_backup(&self) -> bool {
        self.replica.is_backup
    }
}

impl Upstream {
    pub(super) fn has_backups(&self) -> bool {
        self.replicas.last().is_some_and(|replica| replica.is_backup)
    }

    /// Connects to one kind of replica, or else to the other.
    pub(super) async fn connect_in_turns(
        &self,
        fresh: bool,
        deadlines: Deadlines,
    ) -> Result<Box<Connection>, ConnectError> {
        let (mut first, mut second): (Vec<_>, Vec<_>) =
            self.replicas.iter().cloned().partition(|replica| !replica.is_backup);
        let is_down = |replicas: &[Arc<Replica>]| replicas.iter().all(|it| it.health.is_down());
        if is_down(&first) && !is_down(&second) {
            std::mem::swap(&mut first, &mut second);
        }

        // The second turn must still end early enough for the request's lease.
        let now = Instant::now();
        let early = Deadlines {
            send_by: deadlines.send_by.min(now + self.accept_wait / 2),
            connect_by: deadlines.connect_by.min(now + self.accept_wait * 3 / 4),
        };
        match self.connect_to_any(&self.rank(first), fresh, early).await {
            // A wait for this process's own connections says nothing about the replicas.
            Err(ConnectError::Exhausted) => Err(ConnectError::Exhausted),
            Err(error) if Instant::now() >= deadlines.connect_by => Err(error),
            Err(_) => self.connect_to_any(&self.rank(second), fresh, deadlines).await,
            connected => connected,
        }
    }

    /// The replicas of the same kind as `replica`, including itself.
    pub(super) fn peers_of(&self, replica: &Replica) -> impl Iterator<Item = &Arc<Replica>> {
        let is_backup = replica.is_backup;
        self.replicas.iter().filter(move |other| other.is_backup == is_backup)
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use axum::body::Body;
    use http::Request;
    use tokio::net::TcpSocket;

    use super::*;
    use crate::config::process::upstream::UpstreamSettings;
    use crate::gateway::tests::stub::{Step, Stub};
    use crate::gateway::upstream::SendError;
    use crate::gateway::upstream::pool::Pool;

    const OK: &str = "HTTP/1.1 204 No Content\r\n\r\n";

    fn upstream(ordinary: SocketAddr, backup: SocketAddr) -> Upstream {
        let urls = |address| vec![format!("http://{address}").parse().unwrap()];
        let settings =
            UpstreamSettings { urls: urls(ordinary), backups: urls(backup), ..Default::default() };
        let pool = Arc::new(Pool::new(Default::default(), 8, 0, Arc::new(|| Duration::ZERO)));
        Upstream::start("", &settings, &pool)
    }

    async fn exchange(upstream: &Upstream) -> Result<(), SendError> {
        let request = Request::post("/orders").body(Body::empty()).unwrap();
        upstream.connection().await.unwrap().send(upstream, request, None).await.map(drop)
    }

    #[tokio::test]
    async fn backup_gets_nothing_from_a_busy_or_failing_replica() {
        let stubs = [Stub::always(vec![Step::Reset]).await, Stub::responding(OK).await];
        let upstream = upstream(stubs[0].address, stubs[1].address);
        let _busy = upstream.connection().await.unwrap();
        for _ in 0..3 {
            assert!(matches!(exchange(&upstream).await, Err(SendError::Lost(_))));
        }
        assert_eq!(stubs.map(|stub| stub.seen().len()), [3, 0]);
    }

    #[tokio::test]
    async fn request_that_has_waited_for_a_connection_still_tries_the_ordinary_replica() {
        let stubs = [Stub::responding(OK).await, Stub::responding(OK).await];
        let upstream = upstream(stubs[0].address, stubs[1].address);
        let send_by = Instant::now() - Duration::from_secs(1);
        let late = Deadlines { send_by, connect_by: send_by + Duration::from_secs(60) };
        assert!(!upstream.connect_in_turns(false, late).await.unwrap().replica.is_backup);
    }

    #[tokio::test]
    async fn backup_serves_only_until_the_replica_listens_again() {
        let backup = Stub::responding(OK).await;
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let upstream = upstream(socket.local_addr().unwrap(), backup.address);
        exchange(&upstream).await.unwrap();
        assert_eq!(backup.seen().len(), 1);

        let _listener = socket.listen(8).unwrap();
        assert!(!upstream.connection().await.unwrap().replica.is_backup);
    }

    #[tokio::test]
    async fn backup_serves_while_it_alone_passes_its_checks() {
        let stubs = [Stub::responding(OK).await, Stub::responding(OK).await];
        let upstream = upstream(stubs[0].address, stubs[1].address);
        for (passes, uses_backup) in
            [([false, true], true), ([false, false], false), ([true, true], false)]
        {
            for (replica, has_passed) in upstream.replicas.iter().zip(passes) {
                replica.health.checked(has_passed, &"checked");
            }
            assert_eq!(upstream.connection().await.unwrap().replica.is_backup, uses_backup);
        }
    }

    #[tokio::test]
    async fn journal_that_every_ordinary_replica_declines_is_not_sent_to_the_backup() {
        let stubs = [Stub::responding(OK).await, Stub::responding(OK).await];
        let mut upstream = upstream(stubs[0].address, stubs[1].address);
        let connection = upstream.connection().await.unwrap();
        upstream.avoid(&connection);
        assert!(upstream.note_declined());
        assert!(!upstream.connection().await.unwrap().replica.is_backup);
    }
}
