//! Lineages: what broker nodes know about the origin of issued certificates.
//!
//! A successor is accepted only if the authority paths of its predecessors are. Those paths are its
//! [`Lineage`]. All certificates with the same history share one, and admission evaluates it against the
//! tenant's authorities, so denying a CA is one change however many certificates descend from it.
//!
//! A recovery may lose the rows of certificates that devices already hold. A certificate from such a
//! [`HistoryGap`] is rejected until it has a row again, so that every selector finds it.

mod gaps;
mod serial;
mod tenant;

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};

use crate::ids::{Fingerprint, Revision};
use crate::names::{AuthorityName, TenantName};
use crate::state::State;
pub use gaps::{HistoryGap, HistoryPosition, gap_of_issue};
pub use serial::{has_external_origin, has_tag, issued_serial, mark_external_origin, position_of};
pub(crate) use tenant::TenantLineages;

/// How far issued certificates are backdated, to allow for devices whose clock is behind.
pub const BACKDATED_MS: u64 = 5 * 60 * 1_000;

/// Identifies a [`Lineage`] within its tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct LineageId(#[n(0)] pub u64);

impl LineageId {
    /// Marks a certificate as recorded, although it has no predecessor from another issuer.
    pub const EMPTY: LineageId = LineageId(0);
}

/// The authority paths of a certificate's predecessors.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Lineage {
    /// The authority that issued the certificate itself.
    #[n(0)]
    pub issuer: AuthorityName,
    /// The other authorities that issued a predecessor, or may have.
    #[n(1)]
    pub authorities: BTreeSet<AuthorityName>,
    /// The paths of registered predecessors.
    #[n(2)]
    pub paths: Vec<PredecessorPath>,
}

/// The path above registered predecessors; see [`CertificateChain`](crate::CertificateChain).
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PredecessorPath {
    /// One of the predecessors, in DER. Only its issuer name and its signature matter.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub sample: Vec<u8>,
    /// The intermediates, in DER.
    #[n(1)]
    pub intermediates: Vec<minicbor::bytes::ByteVec>,
    /// The linked authorities.
    #[n(2)]
    pub authorities: Vec<AuthorityName>,
    /// The last deletion of an authority before the predecessors were registered.
    #[n(3)]
    pub registered: Revision,
}

/// Limits the effect of a CA's denial on the successors that other authorities issued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Exemption {
    /// The state that successors inherit instead: active or suspended.
    #[n(0)]
    pub state: State,
    /// Whether the denial was made by a release in which it did not reach successors.
    #[n(1)]
    pub is_from_upgrade: bool,
}

/// A change to the lineages in a view. `None` removes the item.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum LineageChange {
    /// Defines a lineage, before any certificate refers to it.
    #[n(0)]
    Definition(#[n(0)] TenantName, #[n(1)] LineageId, #[n(2)] Option<Box<Lineage>>),
    /// Sets the lineage of a certificate. It is removed once the certificate is permanently denied.
    #[n(1)]
    Certificate(#[n(0)] Fingerprint, #[n(1)] Option<LineageId>),
    /// Sets the exemption of an authority, serial number or revocation list, named as in the audit log.
    #[n(2)]
    Exemption(#[n(0)] TenantName, #[n(1)] String, #[n(2)] Option<Exemption>),
    /// Replaces the gaps in the cluster's history.
    #[n(3)]
    Gaps(#[n(0)] Vec<HistoryGap>),
}
