//! The [`Enveloped`] values that are only sent, and so need no reader of an older format.

use protocol::{Claim, CommandOutput};

use crate::codec::{CompactForm, Enveloped};
use crate::compact;
use crate::control::metadata::ForwardChange;
use crate::control::queries::Answer;
use crate::error::SubmitError;
use crate::meta::Summary;
use crate::raft::{IndeterminateRecord, RecordLookup};
use crate::router::{FollowerReplay, Forward};

impl Enveloped for Forward<'_> {
    const COMPACT: Option<CompactForm<Self>> = Some(compact::forward());
}

impl Enveloped for Claim {}
impl Enveloped for ForwardChange {}
impl Enveloped for Summary {}
impl Enveloped for Option<FollowerReplay> {}
impl Enveloped for Result<Answer, SubmitError> {}
impl Enveloped for Result<CommandOutput, SubmitError> {}
impl Enveloped for Result<RecordLookup, SubmitError> {}
impl Enveloped for Result<Vec<IndeterminateRecord>, SubmitError> {}
