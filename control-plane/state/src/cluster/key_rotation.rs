//! Rotation of the key-encryption key. The state knows the keys only by their ids.
//!
//! ```text
//!  Begin ──▶ a majority stores the key ──▶ Activate ──▶ Reseal … ──▶ Finish ──▶ replicas erase the old key
//! ```
//!
//! From `Activate` on, `apply` refuses bytes that any other key has sealed. Once no row has such bytes, none
//! ever will.

use std::fmt;

use minicbor::{Decode, Encode};
use revoq_credentials::{AuthorityName, Millis, SealedTicketKeys, TenantName};

/// The subject of the audit entries of a rotation.
pub(crate) const SUBJECT: &str = "key-encryption key";

/// The first byte of sealed bytes that begin with the id of their key.
const FORMAT_WITH_KEY_ID: u8 = 2;

/// Identifies a key-encryption key by the revision at which its rotation began.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct SealingKeyId(#[n(0)] pub u64);

impl SealingKeyId {
    /// The key with which a cluster is bootstrapped. Its ciphertexts have no label.
    pub const FIRST: SealingKeyId = SealingKeyId(0);

    /// Labels a ciphertext of this key.
    pub fn label(self, ciphertext: Vec<u8>) -> Vec<u8> {
        if self == SealingKeyId::FIRST {
            return ciphertext;
        }
        [&[FORMAT_WITH_KEY_ID], self.0.to_be_bytes().as_slice(), &ciphertext].concat()
    }

    /// Splits sealed bytes into the id of their key and the ciphertext.
    pub fn split(sealed: &[u8]) -> (SealingKeyId, &[u8]) {
        match sealed.strip_prefix(&[FORMAT_WITH_KEY_ID]).and_then(<[u8]>::split_first_chunk) {
            Some((id, ciphertext)) => (SealingKeyId(u64::from_be_bytes(*id)), ciphertext),
            None => (SealingKeyId::FIRST, sealed),
        }
    }

    /// The key that opens `sealed`.
    pub fn of(sealed: &[u8]) -> SealingKeyId {
        SealingKeyId::split(sealed).0
    }
}

impl fmt::Display for SealingKeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The key-encryption keys in use. The default describes a cluster that has never rotated its key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct SealingKeys {
    /// The key that seals new rows.
    #[n(0)]
    pub current: SealingKeyId,
    /// The key that may still seal some rows.
    #[n(1)]
    pub previous: Option<SealingKeyId>,
    /// The only key that can be activated.
    #[n(2)]
    pub pending: Option<SealingKeyId>,
    /// When the current key was activated.
    #[n(3)]
    pub rotated: Option<Millis>,
}

impl SealingKeys {
    /// The keys that are needed to open every row.
    pub fn needed(self) -> impl Iterator<Item = SealingKeyId> {
        self.previous.into_iter().chain([self.current])
    }

    /// Whether neither this state, which is that of revision `applied`, nor any later one needs `key`.
    pub fn is_obsolete(self, key: SealingKeyId, applied: u64) -> bool {
        key.0 <= applied && ![Some(self.current), self.previous, self.pending].contains(&Some(key))
    }
}

/// A step of a rotation.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum KeyRotationStep {
    /// Makes this command's revision the id of the pending key, which abandons any earlier pending key.
    #[n(0)]
    Begin,
    /// Makes the pending key, which has sealed `ticket_keys`, the current key.
    #[n(1)]
    Activate {
        /// New ticket keys, because the previous key opens the existing ones in any copy of the state.
        #[n(0)]
        ticket_keys: SealedTicketKeys,
        /// The new value of [`Cluster::sealed_authority_key`](crate::Cluster::sealed_authority_key).
        #[cbor(n(1), with = "minicbor::bytes")]
        cluster_authority: Vec<u8>,
    },
    /// Replaces each value with the bytes beside it. A value that has changed meanwhile is skipped.
    #[n(2)]
    Reseal(#[n(0)] Vec<(SealedValue, minicbor::bytes::ByteVec)>),
    /// Records that this key seals every row.
    #[n(3)]
    Finish(#[n(0)] SealingKeyId),
}

/// A sealed private key and its row.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SealedValue {
    /// The table of the row.
    #[n(0)]
    pub table: SealedTable,
    /// The authority's tenant.
    #[n(1)]
    pub tenant: TenantName,
    /// The authority.
    #[n(2)]
    pub name: AuthorityName,
    /// The sealed key.
    #[cbor(n(3), with = "minicbor::bytes")]
    pub sealed: Vec<u8>,
}

/// A table whose rows hold sealed keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum SealedTable {
    /// Issuing authorities.
    #[n(0)]
    Authorities,
    /// Authorities that await their certificate.
    #[n(1)]
    AuthorityRequests,
    /// The client secret for single sign-on. Its tenant and name have no meaning.
    #[n(460)]
    SsoProvider,
    /// The HMAC secrets and headers of JWT issuers.
    #[n(230)]
    JwtIssuers,
    /// The secrets and headers of webhooks, whose names follow the same rule as those of authorities.
    #[n(220)]
    Webhooks,
    /// The passwords and private keys of bridges, which are named likewise.
    #[n(420)]
    Bridges,
}
