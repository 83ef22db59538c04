//! Sends and receives handshake messages, authenticating them against the transcript.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::HandshakeError;
use super::message::{Hello, Opening, Verdict};
use super::seal::{ClusterKey, Role, Transcript};
use crate::transport::connection::Session;

/// The maximum size of a handshake message. The largest is a verdict with a reason.
pub(super) const MESSAGE_BYTES_MAX: usize = 1024;

/// One side of a handshake.
pub(super) struct Exchange<'a, S> {
    pub(super) stream: &'a mut S,
    pub(super) role: Role,
    transcript: Transcript<'a>,
    /// Other keys that the peer may use. Its first seal selects the key for all that follow.
    fallbacks: &'a [ClusterKey],
}

impl<'a, S: AsyncRead + AsyncWrite + Session + Unpin> Exchange<'a, S> {
    /// `keys` must not be empty.
    pub(super) fn new(keys: &'a [ClusterKey], stream: &'a mut S, role: Role) -> Self {
        let mut transcript = Transcript::new(&keys[0]);
        if let Some(session) = stream.session() {
            transcript.note(Role::Dialer, &session);
        }
        Self { stream, role, transcript, fallbacks: &keys[1..] }
    }

    pub(super) async fn say(&mut self, message: &[u8]) -> Result<(), HandshakeError> {
        self.transcript.note(self.role, message);
        self.write(message).await
    }

    pub(super) async fn say_sealed(&mut self, message: &[u8]) -> Result<(), HandshakeError> {
        let seal = self.transcript.seal(self.role, message);
        self.transcript.note(self.role, message);
        self.write(&[message, &seal].concat()).await
    }

    /// Sends the verdict. The peer may send its own at the same time, so neither enters the
    /// transcript.
    pub(super) async fn say_verdict(&mut self, verdict: &Verdict) -> Result<(), HandshakeError> {
        let message = verdict.encode();
        let seal = self.transcript.seal(self.role, &message);
        self.write(&[&message[..], &seal].concat()).await
    }

    pub(super) async fn receive_verdict(&mut self) -> Result<Verdict, HandshakeError> {
        Verdict::decode(&self.receive_sealed().await?).ok_or(HandshakeError::Stranger("no verdict"))
    }

    pub(super) async fn trade_verdicts(
        &mut self,
        ours: &Verdict,
    ) -> Result<Verdict, HandshakeError> {
        self.say_verdict(ours).await?;
        self.receive_verdict().await
    }

    pub(super) async fn receive_opening(&mut self) -> Result<Opening, HandshakeError> {
        let message = self.read().await?;
        let opening = Opening::decode(&message).ok_or(HandshakeError::Stranger("no opening"))?;
        self.transcript.note(self.role.other(), &message);
        Ok(opening)
    }

    pub(super) async fn receive_hello(&mut self) -> Result<Hello, HandshakeError> {
        let message = self.receive_sealed().await?;
        self.transcript.note(self.role.other(), &message);
        Hello::decode(&message).ok_or(HandshakeError::Stranger("no hello"))
    }

    async fn receive_sealed(&mut self) -> Result<Vec<u8>, HandshakeError> {
        let sealed = self.read().await?;
        let (message, seal) =
            sealed.split_last_chunk().ok_or(HandshakeError::Stranger("message without a seal"))?;
        let mut fallbacks = std::mem::take(&mut self.fallbacks).iter();
        while !self.transcript.verify(self.role.other(), message, seal) {
            let unknown = HandshakeError::Stranger("proof of another secret or another cluster");
            self.transcript.set_key(fallbacks.next().ok_or(unknown)?);
        }
        Ok(message.to_vec())
    }

    async fn write(&mut self, message: &[u8]) -> Result<(), HandshakeError> {
        let length = u32::try_from(message.len()).expect("messages are short").to_le_bytes();
        self.stream.write_all(&[&length, message].concat()).await.map_err(closed)?;
        self.stream.flush().await.map_err(closed)
    }

    /// Reads one message. Validates its length before allocating.
    async fn read(&mut self) -> Result<Vec<u8>, HandshakeError> {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length).await.map_err(closed)?;
        let length = u32::from_le_bytes(length) as usize;
        if length > MESSAGE_BYTES_MAX {
            return Err(HandshakeError::Stranger("message too long for a handshake"));
        }
        let mut message = vec![0; length];
        self.stream.read_exact(&mut message).await.map_err(closed)?;
        Ok(message)
    }
}

/// Classifies an I/O error during the handshake.
fn closed(error: io::Error) -> HandshakeError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof
        | io::ErrorKind::ConnectionReset
        | io::ErrorKind::BrokenPipe => HandshakeError::Closed,
        // A TLS error. The peer's rejection of a certificate can arrive this late.
        io::ErrorKind::InvalidData => HandshakeError::Tls(error),
        _ => HandshakeError::Io(error),
    }
}
