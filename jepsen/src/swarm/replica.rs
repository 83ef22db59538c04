//! One replica of the API, which can fail, drain and crash.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use super::application::Application;
use super::server::{Condition, Server, listen};
use crate::http::AbortOnDrop;

pub(super) struct Replica {
    address: SocketAddr,
    server: Server,
    listener: Option<AbortOnDrop>,
}

impl Replica {
    /// Starts two replicas. The second one imitates gunicorn's synchronous workers.
    pub(super) async fn pair(
        addresses: [SocketAddr; 2],
        application: &Arc<Application>,
    ) -> io::Result<[Self; 2]> {
        let mut replicas = addresses.map(|address| {
            let (application, is_gunicorn) = (application.clone(), address == addresses[1]);
            let server = Server { application, is_gunicorn, condition: Default::default() };
            Self { address, server, listener: None }
        });
        for replica in &mut replicas {
            replica.heal().await?;
        }
        Ok(replicas)
    }

    pub(super) fn set(&self, condition: Condition) {
        self.server.condition.send_replace(condition);
    }

    /// Makes the replica healthy, and restarts it if it has exited.
    pub(super) async fn heal(&mut self) -> io::Result<()> {
        let has_exited = *self.server.condition.borrow() == Condition::Exited;
        if let Some(mut listener) = self.listener.take_if(|_| has_exited) {
            listener.0.abort();
            drop((&mut listener.0).await);
        }
        self.set(Condition::Healthy);
        if self.listener.is_none() {
            self.listener = Some(listen(self.address, self.server.clone()).await?);
        }
        Ok(())
    }
}
