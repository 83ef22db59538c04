//! What a digest says about the escapes of its request's query, from feature version 16.
//!
//! A fingerprint covers the query as it was sent, and a proxy may encode that again. The digest of
//! a request with a query therefore also has the one that the usual escapes would give. It is no
//! part of the details, which the shard cannot read, an import lacks and an erasure removes.

use std::borrow::Cow;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Notes, RequestDigest};
use crate::envelope;
use crate::lease::Fence;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Escapes {
    /// The digest with the usual escapes, if the request had others.
    normalized: Option<[u8; 32]>,
    /// In a claim: the digests of the released requests that its sender has found to be others.
    ruled_out: Vec<[u8; 32]>,
    /// In a rejection: whether the key is free for the claim, unless it is this request.
    is_question: bool,
}

envelope! { struct Escapes {
    ;
    1 @ 16 => normalized,
    2 @ 16 => ruled_out,
    3 @ 16 => is_question,
}}

impl Escapes {
    pub(super) fn bytes(&self) -> usize {
        size_of_val(self.normalized.as_slice()) + size_of_val(&self.ruled_out[..])
    }
}

impl RequestDigest {
    fn escapes(&self) -> Option<&Escapes> {
        self.notes.as_ref()?.escapes.as_ref()
    }

    fn escapes_mut(&mut self) -> &mut Escapes {
        Arc::make_mut(self.notes.get_or_insert_default()).escapes.get_or_insert_default()
    }

    /// The fingerprint's digest with the usual escapes in the query. It is `None` without a query,
    /// and for a request from before feature version 16.
    pub fn normalized(&self) -> Option<[u8; 32]> {
        let escapes = self.escapes().filter(|escapes| !escapes.is_question)?;
        Some(escapes.normalized.unwrap_or(self.fingerprint.digest))
    }

    /// Sets [`Self::normalized`]. The digest can then be decoded only from feature version 16.
    pub fn set_normalized(&mut self, digest: [u8; 32]) {
        self.escapes_mut().normalized = (digest != self.fingerprint.digest).then_some(digest);
    }

    /// Whether this request is known to differ from `stored` in its escapes at most.
    pub(crate) fn respells(&self, stored: &Self) -> bool {
        self.fingerprint.version == stored.fingerprint.version
            && self.normalized() == Some(stored.normalized().unwrap_or(stored.fingerprint.digest))
    }

    /// This digest with the `details` by which a claim's sender can tell whether it is its own.
    pub(crate) fn as_question(&self, details: &[u8]) -> Self {
        let mut question = self.clone();
        question.escapes_mut().is_question = true;
        Arc::make_mut(question.notes.get_or_insert_default()).details = details.to_vec();
        question
    }

    /// The digest with which a claim goes on after a rejection for `stored`, which is another
    /// request. `None` if that rejection is final.
    pub fn ruling_out(&self, stored: &Self) -> Option<Self> {
        let is_question = stored.escapes().is_some_and(|escapes| escapes.is_question);
        if !is_question || self.normalized().is_none() {
            return None;
        }

        let mut answer = self.clone();
        answer.escapes_mut().ruled_out.push(stored.fingerprint.digest);
        Some(answer)
    }

    pub(crate) fn rules_out(&self, stored: &Self) -> bool {
        self.escapes().is_some_and(|own| own.ruled_out.contains(&stored.fingerprint.digest))
    }

    /// What a record keeps of a claim's digest.
    pub(crate) fn for_record(&self) -> Self {
        let mut kept = self.clone();
        if self.escapes().is_some_and(|escapes| !escapes.ruled_out.is_empty()) {
            kept.escapes_mut().ruled_out.clear();
        }
        if let Some(notes) = kept.notes.as_mut().filter(|notes| notes.predecessor.is_some()) {
            Arc::make_mut(notes).predecessor = None;
        }
        kept
    }
}

/// The encoding of a digest's notes, which are no envelope. The first two variants have the bytes
/// of the `Option` that earlier releases read, and those releases refuse the others.
#[derive(Serialize, Deserialize)]
enum Form<'a> {
    Default,
    Plain(Cow<'a, Notes>),
    WithEscapes(
        Cow<'a, Notes>,
        #[serde(serialize_with = "crate::envelope::since::<16, _, _>")] Cow<'a, Escapes>,
    ),
    WithContext(
        Cow<'a, Notes>,
        Option<Cow<'a, Escapes>>,
        #[serde(serialize_with = "crate::envelope::since::<18, _, _>")] Cow<'a, [u8]>,
    ),
    WithPredecessor(
        Cow<'a, Notes>,
        Option<Cow<'a, Escapes>>,
        Cow<'a, [u8]>,
        #[serde(serialize_with = "crate::envelope::since::<23, _, _>")] Fence,
    ),
}

pub(super) fn serialize<S: Serializer>(
    notes: &Option<Arc<Notes>>,
    output: S,
) -> Result<S::Ok, S::Error> {
    let form = match notes.as_deref() {
        None => Form::Default,
        Some(notes @ Notes { predecessor: Some(fence), .. }) => Form::WithPredecessor(
            Cow::Borrowed(notes),
            notes.escapes.as_ref().map(Cow::Borrowed),
            Cow::Borrowed(&notes.context),
            *fence,
        ),
        Some(notes) if !notes.context.is_empty() => Form::WithContext(
            Cow::Borrowed(notes),
            notes.escapes.as_ref().map(Cow::Borrowed),
            Cow::Borrowed(&notes.context),
        ),
        Some(notes) => match &notes.escapes {
            None => Form::Plain(Cow::Borrowed(notes)),
            Some(escapes) => Form::WithEscapes(Cow::Borrowed(notes), Cow::Borrowed(escapes)),
        },
    };
    form.serialize(output)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<Option<Arc<Notes>>, D::Error> {
    Ok(match Form::deserialize(input)? {
        Form::Default => None,
        Form::Plain(notes) => Some(Arc::new(notes.into_owned())),
        Form::WithEscapes(notes, escapes) => {
            Some(Arc::new(Notes { escapes: Some(escapes.into_owned()), ..notes.into_owned() }))
        }
        Form::WithContext(notes, escapes, context) => Some(Arc::new(Notes {
            escapes: escapes.map(Cow::into_owned),
            context: context.into_owned(),
            ..notes.into_owned()
        })),
        Form::WithPredecessor(notes, escapes, context, fence) => Some(Arc::new(Notes {
            escapes: escapes.map(Cow::into_owned),
            context: context.into_owned(),
            predecessor: Some(fence),
            ..notes.into_owned()
        })),
    })
}
