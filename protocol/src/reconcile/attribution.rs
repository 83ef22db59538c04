//! Decides whether the answer to a lookup is about the request that was looked up.
//!
//! Suppose that Alice's payment for order 7 is blocked, and the lookup asks for order 7. If the API
//! has no payment for that order, Alice has not paid, whoever else may have tried. But a payment
//! that it has may be Bob's, or an earlier instalment. Its response must then not reach Alice, and
//! her request may not have run.
//!
//! # Rules
//!
//! - A miss counts only if the lookup searches the request's account. *Prevents:* a payment in
//!   another account runs again.
//! - A hit completes the key only if the lookup identifies the request, or if it is a success and
//!   the user has declared that its reference is paid at most once. *Prevents:* a request that
//!   never ran is completed, or one that has paid gets the decline of an earlier card.
//! - The found response is stored only if it cannot be another caller's. *Prevents:* a caller reads
//!   another's payment by sending its order number or its expired key.

/// The key by which a lookup selects requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SearchedKey {
    /// None, or one that other operations' requests may have too.
    #[default]
    None,
    /// The client's key, or the fields of a natural key. Any caller can send the same.
    Chosen,
    /// A key that is computed from the record's name, which its earlier generations had too.
    Scoped,
    /// A key that no other generation of any record has.
    Derived,
}

/// What a lookup can tell about one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attribution {
    /// The key that it selects.
    pub key: SearchedKey,
    /// Whether it selects a reference that, by the user's declaration, is paid at most once.
    pub has_unique_reference: bool,
    /// Whether it names every account that the request has named.
    pub names_account: bool,
    /// Whether other callers can use the record's name, as guests can.
    pub is_name_shared: bool,
    /// Whether the account may have other callers, with record names of their own.
    pub has_other_callers: bool,
}

/// What a found outcome does to the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hit {
    /// It completes the key with the found response.
    Response,
    /// It completes the key without headers or a body.
    StatusOnly,
    /// It may be the outcome of another request, so a person decides.
    Ambiguous,
}

impl Attribution {
    /// Whether a miss shows that the request has not executed.
    pub const fn trusts_miss(&self) -> bool {
        self.names_account
    }

    /// What a found outcome with this status does to the key.
    pub const fn hit(&self, status: u16) -> Hit {
        let has_own_name = self.names_account && !self.is_name_shared;
        let is_only_caller = has_own_name && !self.has_other_callers;
        let identifies_request = match self.key {
            SearchedKey::None => false,
            SearchedKey::Chosen => is_only_caller,
            SearchedKey::Scoped => has_own_name,
            SearchedKey::Derived => true,
        };
        let is_paid = self.has_unique_reference && self.names_account && status / 100 == 2;

        if identifies_request || (is_paid && is_only_caller) {
            Hit::Response
        } else if is_paid {
            Hit::StatusOnly
        } else {
            Hit::Ambiguous
        }
    }
}
