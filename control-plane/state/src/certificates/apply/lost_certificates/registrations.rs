//! External certificates whose registration a recovery may have lost.
//!
//! A first-use rule cannot tell such a certificate from one that was never presented, so it treats every
//! certificate that predates the recovery as lost. It rejects the certificate if a denial may have selected the lost
//! registration. Otherwise it keeps the differences between the two registrations as [aliases](Alias).

use std::collections::BTreeSet;

use revoq_credentials::lineage::HistoryGap;
use revoq_credentials::{
    AuthorityName, Certificate, Device, DeviceName, Labels, Millis, Taken, TenantName, Transition,
};
use revoq_rows::{ReadError, Reader};

use super::{past_rules, pending};
use crate::apply::transaction::CommandTransaction;
use crate::certificates::command::NewCertificate;
use crate::certificates::rows::{Alias, Registration};
use crate::cluster::epoch::{self, USED_UNCONFIRMED};
use crate::limits::REPAIR_MAX;
use crate::query::lineages::gaps;
use crate::{keys, query};

/// The registration that a certificate may have had.
struct LostRegistration {
    /// The first gap in which the certificate may have been registered.
    gap: HistoryGap,
    /// The earliest time of that.
    time: Millis,
    /// The device names and labels that current and past rules derive.
    identities: BTreeSet<(DeviceName, Labels)>,
}

impl LostRegistration {
    /// Returns `None` if the certificate is newer than every recovery.
    fn of(
        reader: &dyn Reader,
        (tenant, authority): (&TenantName, Option<&AuthorityName>),
        registration: Option<&Registration>,
        not_before: Millis,
        der: &[u8],
    ) -> Result<Option<LostRegistration>, ReadError> {
        let mut all = gaps(reader)?;
        // A replayed registration precedes the recovery that replays it.
        if !all.is_empty() && query::restored(reader)?.is_some() {
            all.pop();
        }
        let Some(gap) = all.into_iter().find(|gap| not_before <= gap.until.max(gap.from)) else {
            return Ok(None);
        };
        let authorities =
            authority.into_iter().chain(registration.into_iter().flat_map(|of| &of.authorities));
        let companions = registration.into_iter().flat_map(|of| &of.companions).map(|one| &*one.der);
        let rules = past_rules::of_certificate(reader, tenant, authorities, companions.chain([der]))?;
        let identities = rules.iter().filter_map(|rule| rule.describe(der).ok()).collect();
        Ok(Some(LostRegistration { gap, time: not_before.max(gap.from.min(gap.until)), identities }))
    }

    fn of_first_use(
        reader: &dyn Reader,
        new: &NewCertificate,
        taken: &Taken,
    ) -> Result<Option<LostRegistration>, ReadError> {
        let (owner, registration) = ((&new.tenant, new.authority.as_ref()), new.registration.as_ref());
        let mut lost = LostRegistration::of(reader, owner, registration, new.not_before, &new.der)?;
        if let Some(lost) = &mut lost {
            lost.identities.insert((new.device.clone(), taken.labels.clone()));
        }
        Ok(lost)
    }

    /// Also returns the certificate's device and registration. Returns `None` if this cluster has issued it.
    fn of_stored(
        reader: &dyn Reader,
        certificate: &Certificate,
    ) -> Result<Option<(LostRegistration, Device, Registration)>, ReadError> {
        let Certificate { id, tenant, device, authority, not_before, .. } = certificate;
        let (Some(registration), Some(device)) =
            (query::registration(reader, id)?, query::device(reader, tenant, device)?)
        else {
            return Ok(None);
        };
        let (owner, der) = ((tenant, authority.as_ref()), query::certificate_der(reader, id)?);
        let lost = LostRegistration::of(reader, owner, Some(&registration), *not_before, &der)?;
        Ok(lost.map(|lost| (lost, device, registration)))
    }

    /// Whether a device precedes the gap. A denial by label finds such a device by the labels that it has.
    fn has_survived(&self, device: &Device) -> bool {
        device.created < self.gap.from
    }

    /// Stores each name, label and time that the lost registration may have had, and that the new one lacks.
    fn store_aliases(
        &self,
        transaction: &mut CommandTransaction<'_>,
        certificate: &Certificate,
        device: &Device,
    ) -> Result<(), ReadError> {
        let (Certificate { id, tenant, issued, .. }, mut prefixes) = (certificate, Vec::new());
        if self.time < *issued {
            prefixes.push(keys::issued(keys::time_aliases(tenant), *issued));
        }
        for (name, labels) in &self.identities {
            if *name != device.name {
                prefixes.push(keys::name_aliases(tenant, Some(name)));
            }
            if query::device(transaction, tenant, name)?.is_some_and(|other| self.has_survived(&other)) {
                continue;
            }
            for (key, value) in labels {
                if device.labels.get(key) != Some(value) {
                    prefixes.push(keys::label_aliases(tenant, key, value));
                }
            }
        }
        let (owner, revision) = ((tenant.clone(), device.name.clone()), transaction.revision);
        let alias = Alias { device: owner, created: device.created, certificate: *id, time: self.time };
        for key in prefixes.into_iter().map(|prefix| keys::with_id(prefix, id)) {
            if !transaction.exists(&key)? {
                transaction.put(key, &alias);
                transaction.put(keys::aliased_device(tenant, &device.name), &revision);
            }
        }
        Ok(())
    }
}

/// Whether a denial that is still in force may have selected the lost registration of a certificate.
pub(crate) fn may_be_denied(
    reader: &dyn Reader,
    new: &NewCertificate,
    taken: &Taken,
) -> Result<bool, ReadError> {
    let Some(lost) = LostRegistration::of_first_use(reader, new, taken)? else { return Ok(false) };
    for (name, mut labels) in lost.identities.iter().cloned() {
        if let Some(device) = query::device(reader, &new.tenant, &name)? {
            if name != new.device && device.status.state.is_denied() {
                return Ok(true);
            }
            if lost.has_survived(&device) {
                labels.clear();
            }
        }
        let earlier =
            NewCertificate { device: name, taken: Some(Taken { labels, ..taken.clone() }), ..new.clone() };
        let missed = pending::transitions(reader, &earlier, (lost.time, Some(lost.gap)), false)?;
        if missed.last() == Some(&Transition::Suspend)
            || missed
                .iter()
                .any(|transition| matches!(transition, Transition::Revoke(_) | Transition::Delete))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Lets later denials of a lost registration find the certificate that a rule is about to register for `device`.
pub(crate) fn reconcile(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCertificate,
    certificate: &mut Certificate,
    device: &Device,
) -> Result<(), ReadError> {
    if let Some(taken) = &new.taken
        && query::derives_denials(transaction)?
        && let Some(lost) = LostRegistration::of_first_use(transaction, new, taken)?
    {
        // An approval by time must not select a certificate that was presented after that time.
        if !taken.needs_approval {
            certificate.issued = certificate.issued.min(lost.time);
            note_use_of_rule(transaction, certificate)?;
        }
        lost.store_aliases(transaction, certificate, device)?;
    }
    Ok(())
}

/// Does the same for a certificate that a rule may have registered between a recovery and the migration to format 4.
pub(crate) fn migrate(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    if gaps(transaction)?.first().is_some_and(|gap| gap.until <= certificate.issued)
        && let Some((lost, device, _)) = LostRegistration::of_stored(transaction, certificate)?
        && lost.gap.until <= certificate.issued
        && (device.made_by.is_some() || lost.identities.iter().any(|(name, _)| *name == device.name))
    {
        note_use_of_rule(transaction, certificate)?;
        lost.store_aliases(transaction, certificate, &device)?;
    }
    Ok(())
}

/// Stores the aliases of new templates for the next certificates below an authority that a rule has registered again.
/// Those templates may repeat a change that the recovery lost. Returns whether certificates remain.
pub(crate) fn update_aliases(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    authority: &AuthorityName,
) -> Result<bool, ReadError> {
    let progress = keys::alias_update(tenant, authority);
    let Some(next) = transaction.get(&progress)? else { return Ok(false) };
    let start = gaps(transaction)?.iter().map(|gap| gap.from.min(gap.until)).min().unwrap_or_default();
    let mut page = Vec::new();
    // A deleted certificate may have left its device a successor. The indexes are in key order.
    for index in [keys::of_authority(tenant, Some(authority)), keys::deleted_predecessors(tenant)] {
        let (index, end) = revoq_rows::prefix(index);
        let from = keys::issued(index, start).max(next.to_vec());
        page.extend(transaction.scan(&from, &end, REPAIR_MAX - page.len())?);
    }
    for (key, _) in &page {
        let certificate = query::row_by_id(transaction, &query::id_from_index_key(key)?)?;
        let time_alias =
            keys::with_id(keys::issued(keys::time_aliases(tenant), certificate.issued), &certificate.id);
        // Such a certificate is either backdated or has an alias for its time.
        if let Some((lost, device, registration)) = LostRegistration::of_stored(transaction, &certificate)?
            && registration.registered_at > Some(lost.gap.revision)
            && (certificate.issued <= lost.time || transaction.exists(&time_alias)?)
        {
            lost.store_aliases(transaction, &certificate, &device)?;
        }
    }
    match page.last().filter(|_| page.len() == REPAIR_MAX) {
        Some((last, _)) => transaction.put_bytes(progress, query::successor(last)),
        None => transaction.delete(progress),
    }
    Ok(page.len() == REPAIR_MAX)
}

/// Records that the denial of a certificate has changed, if its device has an alias.
pub(crate) fn note_denial(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    let (key, revision) =
        (keys::aliased_device(&certificate.tenant, &certificate.device), transaction.revision);
    if transaction.exists(&key)? {
        transaction.put(key, &revision);
    }
    Ok(())
}

/// Keeps an unconfirmed rule [in doubt](epoch::unconfirmed_rules), even if it ends.
fn note_use_of_rule(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    let Some(authority) = &certificate.authority else { return Ok(()) };
    if epoch::predates_recovery(transaction, &certificate.tenant, authority)? {
        transaction.put(keys::confirmed_rule(&certificate.tenant, authority), &USED_UNCONFIRMED);
    }
    Ok(())
}
