//! Idempotent requests: the first attempt is applied, and retries return its outcome.

use minicbor::{Decode, Encode};
use revoq_credentials::{Fingerprint, Millis, Outcome};

/// Identifies a request that may be retried. All fields are hashes, so the log reveals no input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct IdempotentRequest {
    /// The hash of the caller and its idempotency key.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub key: [u8; 32],
    /// The hash of the whole request.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub request: [u8; 32],
    /// The hash of the name of the caller's tenant, if it has one. It is ignored before format 7.
    #[n(2)]
    pub tenant: Option<Fingerprint>,
}

/// The stored outcome of a completed request.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct StoredOutcome {
    /// The hash of the whole request, as in [`IdempotentRequest`].
    #[cbor(n(0), with = "minicbor::bytes")]
    pub(crate) request: [u8; 32],
    /// The original outcome.
    #[n(1)]
    pub(crate) outcome: Outcome,
    /// When the key can be reused.
    #[n(2)]
    pub(crate) until: Millis,
    /// The tenant whose share it counts towards, as in [`IdempotentRequest`].
    #[n(3)]
    pub(crate) tenant: Option<Fingerprint>,
}
