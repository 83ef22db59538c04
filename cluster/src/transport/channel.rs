//! One outbound connection in use: it sends requests and pings, and reads their responses.

use std::sync::Arc;

use tokio::io::AsyncRead;

use super::Response;
use super::connection::Connection;
use super::frame::{self, Frame, FrameError, FrameReader};
use super::keepalive::PeerActivity;
use super::outgoing::Outgoing;
use super::pending::Pending;
use super::pings::Pings;
use super::tcp::Local;
use crate::types::NodeId;

#[derive(Default)]
pub(super) struct Channel {
    pub(super) outgoing: Arc<Outgoing>,
    pub(super) pings: Pings,
}

/// Why a connection has ended.
#[derive(Debug)]
pub(super) enum Ending {
    Closed,
    Failed(FrameError),
    /// The peer acknowledged nothing for too long.
    Stalled,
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
            end = self.read_responses(reader, peer, pending, local, &signs) => {
                end.map_or_else(Ending::Failed, |()| Ending::Closed)
            }
            Err(error) = self.outgoing.write_to(&mut writer, &signs) => {
                Ending::Failed(error.into())
            }
            () = signs.silent(|| self.ping(local)) => Ending::Stalled,
            never = local.tune(&stream, peer) => match never {},
        }
    }

    pub(super) fn ping(&self, local: &Local) {
        self.pings.send(&self.outgoing, &local.guard);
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
