//! Keeps an [`Alias`] for each name, label and time that a lost registration may have had, and that the certificate's
//! new registration lacks. Aliases last as long as the certificate's row or its denial.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use revoq_credentials::{
    Certificate, CertificateId, Device, DeviceName, Fingerprint, LabelKey, LabelValue, Millis, Revision,
    Taken, TenantName, Transition,
};
use revoq_rows::{ReadError, Reader};

use super::registrations::{Identity, LostRegistration};
use super::rules::NEEDS_CONFIRMATION;
use super::{rules, unknown_issuers};
use crate::certificates::NewCertificate;
use crate::formats::{keys, query};
use crate::recovery::apply::lost_certificates::pending::{self, Issuance};
use crate::recovery::apply::lost_certificates::registrations::{LostPeriod, denial_in_force};
use crate::recovery::query::gaps;
use crate::transaction::CommandTransaction;
use crate::{certificates, read, revocation};

/// A certificate that may be registered for the second time.
#[derive(Encode, Decode)]
pub(super) struct Reregistration {
    #[n(0)]
    certificate: CertificateId,
    #[n(1)]
    device: (TenantName, DeviceName),
    #[n(2)]
    issued: Millis,
    /// The names and labels that rules have derived so far. Each is an alias, unless the device had it.
    #[n(3)]
    names: BTreeSet<DeviceName>,
    #[n(4)]
    labels: BTreeSet<(LabelKey, LabelValue)>,
    /// See [`Alias::granted`].
    #[n(5)]
    granted: Option<Revision>,
    /// The other device names that a lost successor may have.
    #[n(6)]
    successor_names: BTreeSet<DeviceName>,
}

impl Reregistration {
    pub(super) fn of(reader: &dyn Reader, certificate: &Certificate) -> Result<Option<Self>, ReadError> {
        read::row(reader, &keys::reregistration(&certificate.fingerprint, &certificate.id))
    }

    /// Stores the row, with the aliases that it does not have yet.
    pub(super) fn store(
        mut self,
        transaction: &mut CommandTransaction<'_>,
        certificate: &Certificate,
        lost: &LostRegistration,
        device: &Device,
    ) -> Result<(), ReadError> {
        let tenant = &device.tenant;
        let mut prefixes = Vec::new();
        let own = keys::reregistration(&certificate.fingerprint, &certificate.id);
        if lost.time < self.issued && !transaction.exists(&own)? {
            prefixes.push(certificates::keys::issued(keys::time_aliases(tenant), self.issued));
        }
        for Identity { name, labels, .. } in &lost.identities {
            if self.names.insert(name.clone()) {
                prefixes.push(keys::name_aliases(tenant, Some(name)));
            }
            for (key, value) in labels {
                if self.labels.insert((key.clone(), value.clone())) && device.labels.get(key) != Some(value) {
                    prefixes.push(keys::label_aliases(tenant, key, value));
                }
            }
        }
        for name in lost.possible_names(transaction, certificate)? {
            if name != device.name && self.successor_names.insert(name.clone()) {
                transaction.put_index_entry(certificates::keys::with_id(
                    keys::renamed_from(tenant, &name),
                    &certificate.id,
                ));
            }
        }
        transaction.put(own, &self);
        if prefixes.is_empty() {
            return Ok(());
        }
        let key = keys::aliased_device(tenant, &device.name);
        let earlier = read::row::<AliasedDevice>(transaction, &key)?.map_or(0, |row| row.aliases);
        let changed = transaction.revision;
        let aliases = earlier + prefixes.len() as u64;
        transaction.put(key, &AliasedDevice { changed, aliases });
        let total = query::alias_count(transaction)? + prefixes.len() as u64;
        transaction.put(keys::alias_count(), &total);
        let Reregistration { certificate, device: owner, granted, .. } = self;
        let alias = Alias { device: owner, created: device.created, certificate, time: lost.time, granted };
        for prefix in prefixes {
            transaction.put(certificates::keys::with_id(prefix, &certificate), &alias);
        }
        Ok(())
    }

    /// The strongest denial in force that selects a name or label which this row lacks.
    pub(super) fn missed_denial(
        &self,
        reader: &dyn Reader,
        lost: &LostRegistration,
    ) -> Result<Option<Transition>, ReadError> {
        let mut denials = Vec::new();
        for Identity { name, labels, state } in &lost.identities {
            let name = (!self.names.contains(name)).then_some(name);
            let mut labels = labels.clone();
            labels.retain(|key, value| !self.labels.contains(&(key.clone(), value.clone())));
            let issuance = Issuance { time: lost.time, gap: Some(lost.gap) };
            let missed = pending::of_identity(reader, &self.device.0, name, &labels, issuance, self.granted)?;
            denials.extend(denial_in_force(name.and(*state), &missed));
        }
        let strongest = denials.into_iter().max_by_key(|denial| *denial != Transition::Suspend);
        // An operator may have overridden the denial of a device, whose revision is unknown, so this must be reversible.
        Ok(strongest.map(|denial| if self.granted.is_some() { Transition::Suspend } else { denial }))
    }
}

/// The lost registration whose aliases a new certificate gets.
pub(crate) fn lost_registration(
    reader: &dyn Reader,
    new: &NewCertificate,
    period: Option<LostPeriod>,
) -> Result<Option<LostRegistration>, ReadError> {
    match period {
        Some(period) if super::keeps_aliases(reader)? => {
            LostRegistration::of_new(reader, new, period).map(Some)
        }
        _ => Ok(None),
    }
}

/// Lets later denials of a lost registration find the certificate that is about to be registered for `device`.
pub(crate) fn add_for_new(
    transaction: &mut CommandTransaction<'_>,
    lost: &LostRegistration,
    taken: Option<&Taken>,
    certificate: &Certificate,
    device: &Device,
) -> Result<(), ReadError> {
    if taken.is_some_and(|taken| !taken.needs_approval) {
        note_use_of_rule(transaction, certificate)?;
    }
    remove_deleted(transaction, &certificate.fingerprint)?;
    let granted = taken.is_none().then_some(transaction.revision);
    add(transaction, lost, certificate, device, granted)
}

/// Does the same for a certificate that was registered between a recovery and the migration to format 4.
pub(crate) fn migrate(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    if gaps(transaction)?.first().is_some_and(|gap| gap.resumed() <= certificate.issued)
        && let Some((lost, device)) = LostRegistration::of_stored(transaction, certificate)?
        && lost.gap.resumed() <= certificate.issued
    {
        let granted = if (device.made_by.is_some() && certificate.authority.is_some())
            || lost.identities.iter().any(|identity| identity.name == device.name)
        {
            note_use_of_rule(transaction, certificate)?;
            None
        } else {
            let registration = certificates::query::registration(transaction, &certificate.id)?;
            Some(registration.and_then(|of| of.registered_at).unwrap_or_default())
        };
        add(transaction, &lost, certificate, &device, granted)?;
    }
    Ok(())
}

fn add(
    transaction: &mut CommandTransaction<'_>,
    lost: &LostRegistration,
    certificate: &Certificate,
    device: &Device,
    granted: Option<Revision>,
) -> Result<(), ReadError> {
    match granted {
        None => unknown_issuers::note_first_use(transaction, certificate, lost.gap)?,
        // No rule can have registered it.
        Some(_) if certificate.authority.is_none() && certificate.subject_text == certificate.issuer_text => {
            return Ok(());
        }
        Some(_) => unknown_issuers::note_manual(transaction, certificate)?,
    }
    let Certificate { id, issued, .. } = *certificate;
    let row = Reregistration::of(transaction, certificate)?.unwrap_or_else(|| Reregistration {
        certificate: id,
        device: (device.tenant.clone(), device.name.clone()),
        issued,
        names: [device.name.clone()].into(),
        labels: BTreeSet::new(),
        granted,
        successor_names: BTreeSet::new(),
    });
    row.store(transaction, certificate, lost, device)
}

/// Keeps an unconfirmed rule in doubt, even if it ends.
fn note_use_of_rule(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    let Some(authority) = &certificate.authority else { return Ok(()) };
    if rules::predates_recovery(transaction, &certificate.tenant, authority)? {
        transaction.put(keys::confirmed_rule(&certificate.tenant, authority), &NEEDS_CONFIRMATION);
    }
    Ok(())
}

/// The name of a certificate's device, and those that its lost registration may have had.
pub(crate) fn device_names(
    reader: &dyn Reader,
    certificate: &Certificate,
) -> Result<BTreeSet<DeviceName>, ReadError> {
    let others = Reregistration::of(reader, certificate)?.into_iter().flat_map(|known| known.successor_names);
    Ok(others.chain([certificate.device.clone()]).collect())
}

/// Records that the denial of a certificate has changed, if its device has an alias.
pub(crate) fn note_denial(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    let key = keys::aliased_device(&certificate.tenant, &certificate.device);
    let changed = transaction.revision;
    if let Some(row) = read::row::<AliasedDevice>(transaction, &key)? {
        transaction.put(key, &AliasedDevice { changed, ..row });
    }
    Ok(())
}

/// Removes the aliases of a certificate, once it has neither a row nor a denial.
pub(crate) fn remove_unused(
    transaction: &mut CommandTransaction<'_>,
    fingerprint: &Fingerprint,
) -> Result<(), ReadError> {
    if transaction.exists(&revocation::keys::denied(fingerprint))? {
        Ok(())
    } else {
        remove_deleted(transaction, fingerprint)
    }
}

/// Removes the aliases of a certificate's registrations that have no row.
fn remove_deleted(
    transaction: &mut CommandTransaction<'_>,
    fingerprint: &Fingerprint,
) -> Result<(), ReadError> {
    for known in read::rows::<Reregistration>(transaction, keys::reregistrations(fingerprint), usize::MAX)? {
        if !transaction.exists(&certificates::keys::certificate(&known.certificate))? {
            transaction.delete(keys::reregistration(fingerprint, &known.certificate));
            remove(transaction, known)?;
        }
    }
    Ok(())
}

fn remove(transaction: &mut CommandTransaction<'_>, known: Reregistration) -> Result<(), ReadError> {
    let Reregistration {
        certificate, device: (tenant, device), issued, names, labels, successor_names, ..
    } = known;
    for name in &successor_names {
        transaction.delete(certificates::keys::with_id(keys::renamed_from(&tenant, name), &certificate));
    }
    let device = keys::aliased_device(&tenant, &device);
    let Some(mut row) = read::row::<AliasedDevice>(transaction, &device)? else { return Ok(()) };
    let mut total = query::alias_count(transaction)?;
    let names = names.iter().map(|name| keys::name_aliases(&tenant, Some(name)));
    let labels = labels.iter().map(|(key, value)| keys::label_aliases(&tenant, key, value));
    for prefix in names.chain(labels).chain([certificates::keys::issued(keys::time_aliases(&tenant), issued)])
    {
        let alias = certificates::keys::with_id(prefix, &certificate);
        if transaction.exists(&alias)? {
            transaction.delete(alias);
            row.aliases -= 1;
            total = total.saturating_sub(1);
        }
    }
    transaction.put(keys::alias_count(), &total);
    match row.aliases {
        0 => transaction.delete(device),
        _ => transaction.put(device, &row),
    }
    Ok(())
}

/// A device name, label or time by which a denial may have selected a registration that a recovery lost, but does not
/// select the certificate's new registration.
///
/// It is unknown whether the lost registration ever existed. A later denial therefore does not follow an alias, but is
/// in doubt until the device is denied too.
#[derive(Encode, Decode)]
pub(crate) struct Alias {
    /// The device of the new registration.
    #[n(0)]
    pub(crate) device: (TenantName, DeviceName),
    /// When that device was created. The alias can outlast it, and does not apply to a later device with its name.
    #[n(1)]
    pub(crate) created: Millis,
    #[n(2)]
    pub(crate) certificate: CertificateId,
    /// The earliest time of the lost registration.
    #[n(3)]
    pub(crate) time: Millis,
    /// The revision of a manual registration, which overrides the denials before it.
    #[n(4)]
    pub(crate) granted: Option<Revision>,
}

/// A device name that aliases refer to.
#[derive(Encode, Decode)]
pub(crate) struct AliasedDevice {
    /// The revision that last added an alias, or changed the denial of one of the device's certificates.
    #[n(0)]
    pub(crate) changed: Revision,
    /// The number of aliases.
    #[n(1)]
    pub(crate) aliases: u64,
}
