//! Links before format 3, when broker nodes may know only the authority in a certificate's row. An authority then
//! denies its linked certificates one by one, by fingerprint.

use revoq_credentials::{Authority, Certificate, Status};
use revoq_rows::{ReadError, Reader};

use crate::certificates::Registration;
use crate::certificates::query::rows_of_index;
use crate::error::Error;
use crate::format::format_3;
use crate::lifecycle::authorities::links::{check_at_most, update_denial};
use crate::limits::LINKED_PER_AUTHORITY_MAX;
use crate::read::{KeyRange, row};
use crate::transaction::CommandTransaction;
use crate::{authorities, certificates};

/// Refuses more links than one command can deny.
pub(crate) fn check_count(
    transaction: &CommandTransaction<'_>,
    Authority { tenant, name, .. }: &Authority,
    added: usize,
) -> Result<(), Error> {
    if !format_3::has_authority_paths(transaction)? {
        let existing =
            transaction.scan_prefix(authorities::keys::linked(tenant, name), LINKED_PER_AUTHORITY_MAX)?.len()
                + added;
        let remedy = "revoke those that were registered before the authority was trusted by label or by time";
        check_at_most("linked_per_authority_max", existing, LINKED_PER_AUTHORITY_MAX, remedy)?;
    }
    Ok(())
}

/// The most severe status that a certificate inherits: from its device, or from a linked authority that
/// denies it by fingerprint.
pub(crate) fn inherited_status(
    reader: &dyn Reader,
    certificate: &Certificate,
    device: Status,
) -> Result<Status, ReadError> {
    let mut worst = device;
    if format_3::has_authority_paths(reader)? {
        return Ok(worst);
    }
    for name in certificates::query::registration(reader, &certificate.id)?.unwrap_or_default().authorities {
        let authority: Option<Authority> =
            row(reader, &authorities::keys::authority(&certificate.tenant, &name))?;
        if let Some(authority) = authority
            && authority.status.state.is_denied()
            && authority.status.state > worst.state
        {
            worst = authority.status;
        }
    }
    Ok(worst)
}

/// Unlinks a certificate from deleted authorities, so that older broker nodes accept the certificate once
/// such an authority is trusted again.
pub(crate) fn unlink_deleted_authorities(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    registration: &mut Registration,
) -> Result<(), ReadError> {
    for name in std::mem::take(&mut registration.authorities) {
        if authorities::query::authority(transaction, &certificate.tenant, &name)?.is_some() {
            registration.authorities.push(name);
        } else {
            transaction.delete(certificates::keys::with_id(
                authorities::keys::linked(&certificate.tenant, &name),
                &certificate.id,
            ));
        }
    }
    Ok(())
}

/// Updates the denials of an authority's linked certificates, while broker nodes may need them. The proposer
/// has made sure that there are at most [`LINKED_PER_AUTHORITY_MAX`].
pub(crate) fn update_linked_denials(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
) -> Result<(), ReadError> {
    if format_3::has_authority_paths(transaction)? {
        return Ok(());
    }
    let range = KeyRange::prefix(authorities::keys::linked(&authority.tenant, &authority.name));
    for certificate in rows_of_index(transaction, &range, LINKED_PER_AUTHORITY_MAX)? {
        update_denial(transaction, &certificate)?;
    }
    Ok(())
}
