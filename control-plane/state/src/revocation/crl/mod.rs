//! Certificate revocation lists (RFC 5280 section 5) of external authorities.
//!
//! A [`CrlSource`] follows the lists of one issuer key and one scope. They apply to the certificates of every
//! key of that CA. Every entry is stored, so that a listed certificate cannot be registered.
//!
//! Broker nodes receive only the effects on known certificates:
//!
//! | | certificateHold | any other reason |
//! |---|---|---|
//! | leaf | denied as suspended, with its own status unchanged | its own status becomes revoked |
//! | CA certificate | an [`IssuerHold`](revoq_credentials::IssuerHold) | a [`RevokedSerial`](revoq_credentials::RevokedSerial) |
//!
//! A hold ends with its entry. A revocation outlasts both the entry and the source.

mod list;
pub(crate) mod sequence;
mod source;
mod step;

pub use list::{CrlEntry, CrlHeader, CrlNumber, CrlVersion, ListedSerial, RevocationList};
pub use source::{
    CertificateListing, CrlFailure, CrlRematch, CrlSource, CrlSourceConfig, PendingImport, subject,
};
pub use step::{CrlBatch, CrlStep};
