//! One outbound connection in use: it sends requests and pings, and reads their responses.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::AsyncRead;
use tokio::sync::Notify;

use super::Response;
use super::connection::Connection;
use super::frame::{self, Frame, FrameError, FrameReader};
use super::keepalive::PeerActivity;
use super::lane_watch::Probe;
use super::outgoing::Outgoing;
use super::pending::Pending;
use super::pings::Pings;
use super::tcp::Local;
use crate::types::NodeId;

#[derive(Default)]
pub(super) struct Channel {
    pub(super) outgoing: Arc<Outgoing>,
    pub(super) pings: Pings,
    /// Whether anything has arrived since the last probe.
    was_heard: AtomicBool,
    given_up: Notify,
}

/// Why a connection has ended.
#[derive(Debug)]
pub(super) enum Ending {
    Closed,
    Failed(FrameError),
    /// The peer acknowledged nothing for too long.
    Stalled,
    /// Another process has taken the place of either end.
    Displaced,
}

impl Channel {
    pub(super) async fn run(
        &self,
        stream: Connection,
        peer: NodeId,
        pending: &Pending,
        local: &Local,
    ) -> Ending {
        let reader = FrameReader::new(stream.clone());
        let mut writer = stream.clone();
        let signs = PeerActivity::default();

        tokio::select! {
            biased;
            () = stream.displaced() => Ending::Displaced,
            end = self.read_responses(reader, peer, pending, local, &signs) => {
                end.map_or_else(Ending::Failed, |()| Ending::Closed)
            }
            Err(error) = self.outgoing.write_to(&mut writer, &signs) => {
                Ending::Failed(error.into())
            }
            () = signs.silent(|| self.ping(local)) => Ending::Stalled,
            () = self.given_up.notified() => Ending::Stalled,
            never = local.tune(&stream, peer) => match never {},
        }
    }

    /// Ends the connection as stalled.
    pub(super) fn give_up(&self) {
        self.given_up.notify_one();
    }

    fn ping(&self, local: &Local) {
        self.pings.send(&self.outgoing, &local.guard);
    }

    /// Sends a ping, and returns what has happened since the last call.
    pub(super) fn probe(&self, local: &Local) -> Probe {
        self.ping(local);
        let was_heard = self.was_heard.swap(false, Ordering::Relaxed);
        Probe { was_heard, round_trip: self.pings.latest() }
    }

    async fn read_responses(
        &self,
        mut reader: FrameReader<impl AsyncRead + Unpin>,
        peer: NodeId,
        pending: &Pending,
        local: &Local,
        signs: &PeerActivity,
    ) -> Result<(), FrameError> {
        while reader.fill().await? {
            signs.seen();
            self.was_heard.store(true, Ordering::Relaxed);
            while let Some(Frame { head, body }) = reader.take()? {
                match head.kind {
                    frame::RESPONSE => pending.respond(head.call, Response::Body(body)),
                    frame::REFUSED => pending.respond(head.call, Response::Refused),
                    frame::LOST => pending.respond(head.call, Response::Lost),
                    frame::PONG if body.len() == 8 => {
                        pending.record_activity();
                        if let Some(round) = self.pings.on_pong(head.call, body, &local.guard) {
                            local.guard.sample(peer, round);
                        }
                    }
                    kind => return Err(FrameError::Kind(kind)),
                }
            }

            // A peer whose large response is still arriving is not silent.
            if reader.buffered() > 0 {
                pending.record_activity();
            }
        }
        Ok(())
    }
}
