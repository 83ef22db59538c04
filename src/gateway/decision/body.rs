//! Reduces a request body to what the decision depends on, so that it is parsed only once.

use std::sync::Arc;

use bytes::Bytes;
use http::header::CONTENT_ENCODING;
use http::request::Parts;

use super::head::is_keyed;
use crate::admission::Reservation;
use crate::config::{OperationSettings, RouteMatch};
use crate::net::body::decompress::{Content, TooLarge};
use crate::net::offload;
use crate::problem::Problem;
use crate::protocols::{Extent, Message, Role};
use crate::request::field_key::UnreadKey;
use crate::request::input::HttpRequest;

/// What a body and the query show about their request.
#[derive(Clone)]
pub(in crate::gateway) struct BodyFacts {
    pub(super) message: Message,
    pub(super) key: FieldKey,
}

/// What the `key_from` fields hold.
#[derive(Clone)]
pub(super) enum FieldKey {
    /// They hold no key, or the decision does not depend on them.
    Absent,
    Present,
    Invalid(Problem),
    Unreadable(UnreadKey),
}

/// What an entry point has of a body.
pub(in crate::gateway) struct Buffered {
    /// What the decision asked for.
    pub(in crate::gateway) extent: Extent,
    /// At least that much, as it was sent. `None` if the body exceeds `limit` or is not needed.
    pub(in crate::gateway) bytes: Option<Bytes>,
    /// The size limit, which also applies after decompression.
    pub(in crate::gateway) limit: u64,
    pub(in crate::gateway) reservation: Reservation,
}

impl Buffered {
    /// Reads the body, on the blocking pool if it may be large.
    ///
    /// # Errors
    ///
    /// If a body that may hold the key is too large. Passing it could execute a key twice.
    pub(in crate::gateway) async fn parse(
        self,
        route: &RouteMatch<'_>,
        head: &Parts,
    ) -> Result<BodyFacts, Problem> {
        let bytes = match &self.bytes {
            Some(_) if head.headers.contains_key(CONTENT_ENCODING) => self.limit as usize,
            Some(bytes) => bytes.len(),
            None => 0,
        };
        let settings = Arc::clone(route.settings);
        let request = HttpRequest::of_head(head);
        offload::run(bytes, move || self.read(&settings, request)).await
    }

    /// `request` has only its head so far.
    fn read(
        self,
        settings: &OperationSettings,
        mut request: HttpRequest,
    ) -> Result<BodyFacts, Problem> {
        let Self { extent, bytes, limit, reservation } = self;
        let bytes = bytes.filter(|it| extent != Extent::Nothing || it.is_empty());
        match &bytes {
            Some(it) => request.content = Content::held(&request.headers, it, limit, reservation)?,
            None if matches!(extent, Extent::Nothing | Extent::WholeIfSmall) => {}
            None => return Err(TooLarge { limit }.into()),
        }
        let message = settings.protocol().message(&request.content.body);
        if message.role() == Role::Harmless || is_keyed(settings, &request.headers) {
            return Ok(BodyFacts { message, key: FieldKey::Absent });
        }
        let key = match request.field_key(settings, settings.key_max) {
            Ok(Some(_)) => FieldKey::Present,
            Ok(None) if extent == Extent::WholeIfSmall && bytes.is_none() => {
                FieldKey::Unreadable(UnreadKey::too_large(settings, limit))
            }
            Ok(None) => {
                let unread = request.unread_key(settings, bytes.is_none());
                unread.map_or(FieldKey::Absent, FieldKey::Unreadable)
            }
            Err(problem) => FieldKey::Invalid(problem),
        };
        Ok(BodyFacts { message, key })
    }
}
