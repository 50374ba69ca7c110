//! Renewal of the cluster authority.
//!
//! ```text
//!  Renew ──▶ each node gets a new certificate ──▶ Confirm … ──▶ Retire
//!  └─────────────── overlap: both authorities are trusted ───────────┘
//! ```
//!
//! The [`Cluster`] row always holds the newest authority.

use minicbor::{Decode, Encode};
use revoq_credentials::{Fingerprint, Millis, NodeId};

use super::key_rotation::SealingKeyId;
use super::rows::Cluster;

/// The subject of the audit entries of a renewal.
pub(crate) const SUBJECT: &str = "cluster authority";

/// The renewals of the cluster authority. The default describes a cluster that has its first authority.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct AuthorityRenewals {
    /// The number of renewals.
    #[n(0)]
    pub count: u32,
    /// Present during an overlap.
    #[n(1)]
    pub previous: Option<PreviousAuthority>,
    /// The administrators' certificates that the previous authority issued.
    #[n(2)]
    pub administrators: Vec<Fingerprint>,
}

impl AuthorityRenewals {
    /// The number of the current authority, from 1.
    pub fn generation(&self) -> u32 {
        self.count + 1
    }
}

/// The authority that is being replaced. The keys are sealed with a key that is derived from the current
/// issuing key, so a rotation of the key-encryption key need not reseal them.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PreviousAuthority {
    /// The root certificate, DER.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub root: Vec<u8>,
    /// The issuing certificate, DER.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub issuing: Vec<u8>,
    /// The key of `issuing`.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub sealed_issuing_key: Vec<u8>,
    /// The key of the *current* root, which cross-signs `root`.
    #[cbor(n(3), with = "minicbor::bytes")]
    pub sealed_cross_signing_key: Vec<u8>,
}

/// The renewals of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct NodeRenewals {
    /// The last generation that the node confirmed.
    #[n(0)]
    pub(crate) confirmed: u32,
    /// At most two certificates that identify a broker node, besides the one with which it joined.
    #[n(1)]
    pub(crate) certificates: Vec<Fingerprint>,
}

/// A new cluster authority.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RenewedAuthority {
    /// The successor of the current generation.
    #[n(0)]
    pub generation: u32,
    /// The new row.
    #[n(1)]
    pub cluster: Cluster,
    /// The key that sealed the new issuing key.
    #[n(2)]
    pub sealed_with: SealingKeyId,
    /// The authority that it replaces.
    #[n(3)]
    pub previous: PreviousAuthority,
}

/// A step of a renewal. A step that is repeated, or names the wrong generation, changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum AuthorityStep {
    /// Begins an overlap, unless there is one.
    #[n(0)]
    Renew(#[n(0)] Box<RenewedAuthority>),
    /// Adds a certificate that identifies a broker node to replicas. The mesh and the node's exit proof keep
    /// using the certificate with which it joined.
    #[n(1)]
    RenewBroker {
        /// The broker node.
        #[n(0)]
        node: NodeId,
        /// The certificate in use, which stays valid because the response may be lost.
        #[n(1)]
        current: Fingerprint,
        /// The new certificate.
        #[n(2)]
        renewed: Fingerprint,
        /// Its expiry time.
        #[n(3)]
        not_after: Millis,
    },
    /// Records that a node trusts an authority, and presents a certificate from it.
    #[n(2)]
    Confirm {
        /// The node.
        #[n(0)]
        node: NodeId,
        /// The authority.
        #[n(1)]
        generation: u32,
    },
    /// Ends the overlap. Every replica must have confirmed, so that this cannot cost the quorum.
    #[n(3)]
    Retire {
        /// The authority that remains.
        #[n(0)]
        generation: u32,
        /// Whether broker nodes and administrators may be locked out.
        #[n(1)]
        force: bool,
    },
}
