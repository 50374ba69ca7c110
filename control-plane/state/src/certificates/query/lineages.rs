//! Queries about [lineages](revoq_credentials::lineage).

use minicbor::{Decode, Encode};
use revoq_credentials::lineage::{Exemption, Lineage, LineageChange, LineageId, position_of};
use revoq_credentials::{Certificate, Fingerprint, TenantName};
use revoq_rows::{ReadError, Reader};

use super::renewals;
use crate::certificates::keys;
use crate::read::row;
use crate::recovery::query::gaps;

/// The numbers of certificates with one lineage.
#[derive(Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct LineageCounts {
    /// Those that have a row.
    #[n(0)]
    pub(crate) stored: u64,
    /// Those that are not permanently denied by fingerprint.
    #[n(1)]
    pub(crate) current: u64,
}

/// The stored state of the item that `change` concerns.
pub(crate) fn item(reader: &dyn Reader, change: &LineageChange) -> Result<Option<LineageChange>, ReadError> {
    row(reader, &keys::lineage_item(change))
}

pub(crate) fn of_certificate(reader: &dyn Reader, of: &Fingerprint) -> Result<Option<LineageId>, ReadError> {
    Ok(match item(reader, &LineageChange::Certificate(*of, None))? {
        Some(LineageChange::Certificate(_, id)) => id,
        _ => None,
    })
}

pub(crate) fn lineage(
    reader: &dyn Reader,
    tenant: &TenantName,
    id: LineageId,
) -> Result<Option<Box<Lineage>>, ReadError> {
    Ok(match item(reader, &LineageChange::Definition(tenant.clone(), id, None))? {
        Some(LineageChange::Definition(.., lineage)) => lineage,
        _ => None,
    })
}

pub(crate) fn exemption(
    reader: &dyn Reader,
    tenant: &TenantName,
    subject: &str,
) -> Result<Option<Exemption>, ReadError> {
    Ok(match item(reader, &LineageChange::Exemption(tenant.clone(), subject.to_owned(), None))? {
        Some(LineageChange::Exemption(.., exemption)) => exemption,
        _ => None,
    })
}

pub(crate) fn counts(
    reader: &dyn Reader,
    tenant: &TenantName,
    id: LineageId,
) -> Result<LineageCounts, ReadError> {
    Ok(row(reader, &keys::lineage_counts(tenant, id))?.unwrap_or_default())
}

/// Whether a certificate may have existed in a history that a recovery lost.
pub(crate) fn may_have_lost_successors(
    reader: &dyn Reader,
    certificate: &Certificate,
) -> Result<bool, ReadError> {
    let gaps = gaps(reader)?;
    if gaps.is_empty() || renewals::is_registered(reader, certificate)? {
        return Ok(gaps.iter().any(|gap| certificate.not_before <= gap.end()));
    }
    let later = position_of(&certificate.serial).and_then(|position| position.later_gaps(&gaps));
    Ok(later.is_none_or(|later| !later.is_empty()))
}
