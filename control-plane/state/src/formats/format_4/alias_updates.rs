//! Applies new first-use templates, which may repeat a lost change, to the certificates that are registered again.

use minicbor::{Decode, Encode};
use revoq_credentials::{Authority, AuthorityName, Certificate, Revision, Selector, TenantName};
use revoq_rows::{ReadError, Reader};

use super::aliases::Reregistration;
use super::registrations::LostRegistration;
use crate::error::Error;
use crate::formats::keys;
use crate::limits::REPAIR_MAX;
use crate::recovery::apply::lost_certificates;
use crate::recovery::query::gaps;
use crate::transaction::CommandTransaction;
use crate::{authorities, certificates, read};

/// The number of certificates that one command updates. Each is parsed, and the commands of other tenants wait.
const UPDATES_MAX: usize = 100;

/// The comment of a denial that new templates have caused.
const DENIAL_COMMENT: &str = "new first-use templates derive a denied device name or label";

/// The progress of applying new templates below an authority.
#[derive(Encode, Decode)]
struct AliasUpdate {
    /// The certificates that it concerns are linked once a scan from this revision is complete.
    #[n(0)]
    requested: Revision,
    /// The index key at which it continues.
    #[cbor(n(1), with = "minicbor::bytes")]
    next: Vec<u8>,
}

/// Starts an update from the first certificate.
pub(crate) fn request(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    authority: &AuthorityName,
) {
    let progress = AliasUpdate { requested: transaction.revision, next: Vec::new() };
    transaction.put(keys::alias_update(tenant, authority), &progress);
}

/// Whether an update has begun, which shows that the authority was linked after `revision`.
pub(super) fn has_begun_since(
    reader: &dyn Reader,
    of: &Authority,
    revision: Revision,
) -> Result<bool, ReadError> {
    let progress: Option<AliasUpdate> = read::row(reader, &keys::alias_update(&of.tenant, &of.name))?;
    Ok(progress.is_some_and(|progress| progress.requested >= revision && !progress.next.is_empty()))
}

/// Updates the next certificates below an authority. Returns whether it did: that needs a request, and links
/// from a later scan.
pub(crate) fn advance(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    authority: &AuthorityName,
    scanned: Option<Revision>,
) -> Result<bool, Error> {
    let progress = keys::alias_update(tenant, authority);
    let Some(AliasUpdate { requested, next }) = read::row(transaction, &progress)? else { return Ok(false) };
    if scanned.is_some_and(|scanned| scanned < requested) {
        return Ok(false);
    }
    let start = gaps(transaction)?.iter().map(|gap| gap.from.min(gap.until)).min().unwrap_or_default();
    let mut page = Vec::new();
    let below = match authorities::query::authority(transaction, tenant, authority)? {
        Some(_) => certificates::keys::of_authority(tenant, Some(authority)),
        // It may have been deleted before all certificates were linked. This index sorts after the authority's, so the
        // update starts again.
        None => certificates::keys::of_tenant(tenant),
    };
    // A deleted certificate may have left its device a successor. The indexes are in key order.
    for index in [below, certificates::keys::deleted_predecessors(tenant)] {
        let (index, end) = revoq_rows::prefix(index);
        let from = certificates::keys::issued(index, start).max(next.clone());
        page.extend(transaction.scan(&from, &end, REPAIR_MAX + 1 - page.len())?);
    }
    let mut updated = 0;
    for (examined, (key, _)) in page.into_iter().enumerate() {
        if examined == REPAIR_MAX || updated == UPDATES_MAX {
            transaction.put(progress, &AliasUpdate { requested, next: key.to_vec() });
            return Ok(true);
        }
        let certificate =
            certificates::query::row_by_id(transaction, &certificates::query::id_from_index_key(&key)?)?;
        updated += usize::from(update(transaction, &certificate)?);
    }
    transaction.delete(progress);
    Ok(true)
}

/// Applies all templates to a certificate, and returns whether it may have had a lost registration.
fn update(transaction: &mut CommandTransaction<'_>, certificate: &Certificate) -> Result<bool, Error> {
    let Some(known) = Reregistration::of(transaction, certificate)? else { return Ok(false) };
    let Some((lost, device)) = LostRegistration::of_stored(transaction, certificate)? else {
        return Ok(false);
    };
    if let Some(denial) = known.missed_denial(transaction, &lost)? {
        // The whole device is denied, so that no approval and no reactivation by label lifts the denial.
        let selector = Selector::Device { tenant: device.tenant.clone(), name: device.name.clone() };
        lost_certificates::deny(transaction, selector, device.status, denial, DENIAL_COMMENT)?;
    }
    known.store(transaction, certificate, &lost, &device)?;
    lost_certificates::link_uncertain_successors(transaction, certificate)?;
    Ok(true)
}
