//! The reads that prepare commands about authorities.

mod cas;
mod descendants;
mod gaps;
pub(crate) mod intermediates;
mod issuers;
pub(crate) mod links;
pub(crate) mod namesakes;
mod overlaps;
mod searches;

use revoq_credentials::PathCertificate;
use revoq_credentials::authority_path::AuthorityIndex;
use revoq_rows::{ReadError, Reader};

use crate::authorities;
use crate::certificates::{Companion, Registration};
pub(crate) use cas::{KeySearch, KnownCas};
pub use gaps::gaps;
pub(crate) use intermediates::registered_issuers_of;
pub use issuers::{known_issuers, listable_issuers, uncovered_issuers};
pub use links::{MissingAuthorityLink, MissingLinkScan, link_operations, missing_links};
pub use namesakes::{check_namesakes, check_source_namesakes};
pub use overlaps::{CrossTenantOverlap, crosses_tenants, overlaps};

/// The authorities of all tenants, including the deleted ones.
pub(crate) fn all_authorities(reader: &dyn Reader) -> Result<AuthorityIndex, ReadError> {
    Ok(AuthorityIndex::new(authorities::query::all_authorities(reader)?.into_iter()))
}

fn companions(registration: &Registration) -> Vec<PathCertificate> {
    registration.companions.iter().filter_map(|Companion { der, .. }| PathCertificate::new(der)).collect()
}
