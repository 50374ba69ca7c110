//! The reads that prepare a command about certificates and authorities.
//!
//! Paths are built and verified here, by the replica that proposes a command. [`apply`](crate::apply())
//! verifies a signature only to confirm that a denial which matches by name applies, and to relate a new CA
//! certificate to the known ones.

mod cas;
mod coverage;
mod first_use;
mod gaps;
mod intermediates;
mod issuers;
mod links;
mod overlaps;
mod precautions;
mod registration;
mod serials;
mod unmigrated;
mod usage;

pub(crate) use cas::KnownCas;
pub use coverage::{coverage_gaps, import_warnings};
pub use first_use::{FirstUseMatch, FirstUsePlanner};
pub use gaps::{UnknownIssuers, gaps};
pub(crate) use intermediates::registered_issuers_of;
pub use issuers::{known_issuers, listable_issuers, uncovered_issuers};
pub use links::{
    MissingAuthorityLink, MissingLinkScan, exceeds_listed_denials, has_indirect_links, link_operations,
    missing_links,
};
pub use overlaps::{CrossTenantOverlap, crosses_tenants, overlaps};
pub use precautions::{incomplete_certificates, precautions};
pub use registration::{CertificatePlacement, CertificatePlacer, place_certificate, revoked_predecessor};
pub use serials::{SerialIssuer, serial_issuers};
pub use unmigrated::{denied_only_in_format_4, unindexed_links};
pub(crate) use usage::changes_on_use;
pub use usage::unrecorded_uses;

use crate::authority_path::{AuthorityIndex, PathCertificate};
use crate::query;
use crate::records::{Companion, Registration};
use revoq_rows::{ReadError, Reader};

/// The authorities of all tenants, including the deleted ones.
fn all_authorities(reader: &dyn Reader) -> Result<AuthorityIndex, ReadError> {
    Ok(AuthorityIndex::new(query::all_authorities(reader)?.into_iter()))
}

fn companions(registration: &Registration) -> Vec<PathCertificate> {
    registration.companions.iter().filter_map(|Companion { der, .. }| PathCertificate::new(der)).collect()
}
