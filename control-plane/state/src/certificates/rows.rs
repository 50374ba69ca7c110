//! Stored rows for device certificates.

use minicbor::{Decode, Encode};
use revoq_credentials::{AuthorityName, Revision};

/// Additional data of a registered certificate, stored in its own row. Certificates registered by the first
/// release have no such row until they are linked.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Registration {
    /// The intermediates that were registered with the certificate and are on its path, nearest first.
    #[n(0)]
    pub companions: Vec<Companion>,
    /// The authorities that the certificate is linked to.
    /// [`Certificate::authority`](revoq_credentials::Certificate::authority) is included only if that
    /// authority became trusted after the certificate was registered.
    #[n(1)]
    pub authorities: Vec<AuthorityName>,
    /// The revision at which a first-use rule registered the certificate as suspended. This field has no
    /// effect once the certificate's state changes; see
    /// [`query::awaits_approval`](crate::query::awaits_approval).
    #[n(2)]
    pub suspended_at: Option<Revision>,
    /// The revision that registered the certificate, if
    /// [`Feature::DurableRevocation`](revoq_credentials::Feature) was in use then.
    #[n(3)]
    pub registered_at: Option<Revision>,
    /// In a command, the revision of the last CA that the proposer knew when it chose `authorities`. It is absent before
    /// format 4, and from the stored row.
    #[n(4)]
    pub hierarchy_revision: Option<Revision>,
}

/// A certificate's own authority, and those that it is linked to.
pub(crate) fn authorities_above<'a>(
    own: Option<&'a AuthorityName>,
    registration: Option<&'a Registration>,
) -> impl Iterator<Item = &'a AuthorityName> {
    own.into_iter().chain(registration.into_iter().flat_map(|of| &of.authorities))
}

/// An intermediate certificate that was registered with a leaf.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Companion {
    /// The issuer name, in DER.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub issuer: Vec<u8>,
    /// The certificate.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub der: Vec<u8>,
}
