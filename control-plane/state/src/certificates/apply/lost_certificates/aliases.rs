//! Keeps an [`Alias`] for each name, label and time that a lost registration may have had, and that the certificate's
//! new registration lacks. Aliases last as long as the certificate's row or its denial.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use revoq_credentials::audit::CONTROL_PLANE_ACTOR;
use revoq_credentials::{
    Authority, AuthorityName, Certificate, CertificateId, Device, DeviceName, Fingerprint, LabelKey,
    LabelValue, Millis, Revision, Selector, Taken, TenantName, Transition,
};
use revoq_rows::{ReadError, Reader};

use super::registrations::{Identity, LostRegistration, denial_in_force};
use super::{pending, unknown_issuers};
use crate::apply::transaction::CommandTransaction;
use crate::certificates::rows::{Alias, AliasedDevice};
use crate::cluster::epoch::{self, NEEDS_CONFIRMATION};
use crate::command::{Command, Operation};
use crate::error::Error;
use crate::limits::REPAIR_MAX;
use crate::query::lineages::gaps;
use crate::revocation::apply::transitions;
use crate::{audit, keys, query};

/// The number of certificates that one command updates. Each is parsed, and the commands of other tenants wait.
const UPDATES_MAX: usize = 100;

/// The comment of a denial that new templates have caused.
const DENIAL_COMMENT: &str = "new first-use templates derive a denied device name or label";

/// A certificate that a rule may have registered for the second time.
#[derive(Encode, Decode)]
struct Reregistration {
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
}

impl Reregistration {
    /// Stores the row, with the aliases that it does not have yet.
    fn store(
        mut self,
        transaction: &mut CommandTransaction<'_>,
        fingerprint: &Fingerprint,
        lost: &LostRegistration,
        device: &Device,
    ) -> Result<(), ReadError> {
        let (tenant, mut prefixes) = (&device.tenant, Vec::new());
        if lost.time < self.issued && !transaction.exists(&keys::reregistration(fingerprint))? {
            prefixes.push(keys::issued(keys::time_aliases(tenant), self.issued));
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
        transaction.put(keys::reregistration(fingerprint), &self);
        if prefixes.is_empty() {
            return Ok(());
        }
        let key = keys::aliased_device(tenant, &device.name);
        let earlier = query::row::<AliasedDevice>(transaction, &key)?.map_or(0, |row| row.aliases);
        let (changed, aliases) = (transaction.revision, earlier + prefixes.len() as u64);
        transaction.put(key, &AliasedDevice { changed, aliases });
        let total = query::alias_count(transaction)? + prefixes.len() as u64;
        transaction.put(keys::alias_count(), &total);
        let Reregistration { certificate, device: owner, .. } = self;
        let alias = Alias { device: owner, created: device.created, certificate, time: lost.time };
        for prefix in prefixes {
            transaction.put(keys::with_id(prefix, &certificate), &alias);
        }
        Ok(())
    }

    /// The strongest denial in force that selects a name or label which this row lacks.
    fn missed_denial(
        &self,
        reader: &dyn Reader,
        lost: &LostRegistration,
    ) -> Result<Option<Transition>, ReadError> {
        let mut denials = Vec::new();
        for Identity { name, labels, state } in &lost.identities {
            let name = (!self.names.contains(name)).then_some(name);
            let mut labels = labels.clone();
            labels.retain(|key, value| !self.labels.contains(&(key.clone(), value.clone())));
            let missed =
                pending::of_identity(reader, &self.device.0, (name, &labels), (lost.time, lost.gap))?;
            denials.extend(denial_in_force(name.and(*state), &missed));
        }
        Ok(denials.into_iter().max_by_key(|denial| *denial != Transition::Suspend))
    }
}

/// Lets later denials of a lost registration find the certificate that a rule is about to register for `device`.
pub(crate) fn add_for_first_use(
    transaction: &mut CommandTransaction<'_>,
    lost: &LostRegistration,
    taken: &Taken,
    certificate: &mut Certificate,
    device: &Device,
) -> Result<(), ReadError> {
    if !query::derives_denials(transaction)? {
        return Ok(());
    }
    // An approval by time must not select a certificate that was presented after that time.
    if !taken.needs_approval {
        certificate.issued = certificate.issued.min(lost.time);
        note_use_of_rule(transaction, certificate)?;
    }
    add(transaction, lost, certificate, device)
}

/// Does the same for a certificate that a rule may have registered between a recovery and the migration to format 4.
pub(crate) fn migrate(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    if gaps(transaction)?.first().is_some_and(|gap| gap.until <= certificate.issued)
        && let Some((lost, device)) = LostRegistration::of_stored(transaction, certificate)?
        && lost.gap.until <= certificate.issued
        && (device.made_by.is_some() || lost.identities.iter().any(|identity| identity.name == device.name))
    {
        note_use_of_rule(transaction, certificate)?;
        add(transaction, &lost, certificate, &device)?;
    }
    Ok(())
}

fn add(
    transaction: &mut CommandTransaction<'_>,
    lost: &LostRegistration,
    certificate: &Certificate,
    device: &Device,
) -> Result<(), ReadError> {
    unknown_issuers::note_registration(transaction, certificate, lost.gap)?;
    let Certificate { id, fingerprint, issued, .. } = *certificate;
    let known = query::row::<Reregistration>(transaction, &keys::reregistration(&fingerprint))?;
    let row = known.unwrap_or_else(|| Reregistration {
        certificate: id,
        device: (device.tenant.clone(), device.name.clone()),
        issued,
        names: [device.name.clone()].into(),
        labels: BTreeSet::new(),
    });
    row.store(transaction, &fingerprint, lost, device)
}

/// Keeps an unconfirmed rule [in doubt](epoch::unconfirmed_rules), even if it ends.
fn note_use_of_rule(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    let Some(authority) = &certificate.authority else { return Ok(()) };
    if epoch::predates_recovery(transaction, &certificate.tenant, authority)? {
        transaction.put(keys::confirmed_rule(&certificate.tenant, authority), &NEEDS_CONFIRMATION);
    }
    Ok(())
}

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

/// Starts an [`update`] from the first certificate.
pub(crate) fn request_update(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    authority: &AuthorityName,
) {
    let progress = AliasUpdate { requested: transaction.revision, next: Vec::new() };
    transaction.put(keys::alias_update(tenant, authority), &progress);
}

/// Whether an [`update`] has begun, which shows that the authority was linked after `revision`.
pub(super) fn has_begun_since(
    reader: &dyn Reader,
    of: &Authority,
    revision: Revision,
) -> Result<bool, ReadError> {
    let progress: Option<AliasUpdate> = query::row(reader, &keys::alias_update(&of.tenant, &of.name))?;
    Ok(progress.is_some_and(|progress| progress.requested >= revision && !progress.next.is_empty()))
}

/// Applies new templates, which may repeat a lost change, to the next certificates below an authority. Returns whether
/// it did: that needs a request, and links from a later scan.
pub(crate) fn update(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    authority: &AuthorityName,
    scanned: Option<Revision>,
) -> Result<bool, Error> {
    let progress = keys::alias_update(tenant, authority);
    let Some(AliasUpdate { requested, next }) = query::row(transaction, &progress)? else { return Ok(false) };
    if scanned.is_some_and(|scanned| scanned < requested) {
        return Ok(false);
    }
    let start = gaps(transaction)?.iter().map(|gap| gap.from.min(gap.until)).min().unwrap_or_default();
    let mut page = Vec::new();
    let below = match query::authority(transaction, tenant, authority)? {
        Some(_) => keys::of_authority(tenant, Some(authority)),
        // It may have been deleted before all certificates were linked. This index sorts after the authority's, so the
        // update starts again.
        None => keys::of_tenant(tenant),
    };
    // A deleted certificate may have left its device a successor. The indexes are in key order.
    for index in [below, keys::deleted_predecessors(tenant)] {
        let (index, end) = revoq_rows::prefix(index);
        let from = keys::issued(index, start).max(next.clone());
        page.extend(transaction.scan(&from, &end, REPAIR_MAX + 1 - page.len())?);
    }
    let mut updated = 0;
    for (examined, (key, _)) in page.into_iter().enumerate() {
        if examined == REPAIR_MAX || updated == UPDATES_MAX {
            transaction.put(progress, &AliasUpdate { requested, next: key.to_vec() });
            return Ok(true);
        }
        let certificate = query::row_by_id(transaction, &query::id_from_index_key(&key)?)?;
        let known: Option<Reregistration> =
            query::row(transaction, &keys::reregistration(&certificate.fingerprint))?;
        if let Some(known) = known.filter(|known| known.certificate == certificate.id)
            && let Some((lost, device)) = LostRegistration::of_stored(transaction, &certificate)?
        {
            if let Some(denial) = known.missed_denial(transaction, &lost)? {
                deny(transaction, &device, denial)?;
            }
            known.store(transaction, &certificate.fingerprint, &lost, &device)?;
            updated += 1;
        }
    }
    transaction.delete(progress);
    Ok(true)
}

/// Denies a whole device, so that no approval and no reactivation by label lifts the denial. The audit entry is that of
/// an operator's denial, so a restore replays it.
fn deny(
    transaction: &mut CommandTransaction<'_>,
    device: &Device,
    transition: Transition,
) -> Result<(), Error> {
    if transitions::next(transaction, device.status, transition)?.is_err() {
        return Ok(());
    }
    let selector = Selector::Device { tenant: device.tenant.clone(), name: device.name.clone() };
    transitions::change(transaction, &selector, transition, DENIAL_COMMENT)?;
    let operation = Operation::Transition { selector, transition, comment: DENIAL_COMMENT.to_owned() };
    let command = Command::new(CONTROL_PLANE_ACTOR, transaction.time, operation);
    Ok(audit::apply::entries::append(transaction, &command)?)
}

/// Records that the denial of a certificate has changed, if its device has an alias.
pub(crate) fn note_denial(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    let (key, changed) =
        (keys::aliased_device(&certificate.tenant, &certificate.device), transaction.revision);
    if let Some(row) = query::row::<AliasedDevice>(transaction, &key)? {
        transaction.put(key, &AliasedDevice { changed, ..row });
    }
    Ok(())
}

/// Removes the aliases of a certificate, once it has neither a row nor a denial.
pub(crate) fn remove_unused(
    transaction: &mut CommandTransaction<'_>,
    fingerprint: &Fingerprint,
) -> Result<(), ReadError> {
    let key = keys::reregistration(fingerprint);
    let Some(Reregistration { certificate, device: (tenant, device), issued, names, labels }) =
        query::row(transaction, &key)?
    else {
        return Ok(());
    };
    if transaction.exists(&keys::certificate(&certificate))?
        || transaction.exists(&keys::denied(fingerprint))?
    {
        return Ok(());
    }
    transaction.delete(key);
    let device = keys::aliased_device(&tenant, &device);
    let Some(mut row) = query::row::<AliasedDevice>(transaction, &device)? else { return Ok(()) };
    let mut total = query::alias_count(transaction)?;
    let names = names.iter().map(|name| keys::name_aliases(&tenant, Some(name)));
    let labels = labels.iter().map(|(key, value)| keys::label_aliases(&tenant, key, value));
    for prefix in names.chain(labels).chain([keys::issued(keys::time_aliases(&tenant), issued)]) {
        let alias = keys::with_id(prefix, &certificate);
        if transaction.exists(&alias)? {
            transaction.delete(alias);
            (row.aliases, total) = (row.aliases - 1, total.saturating_sub(1));
        }
    }
    transaction.put(keys::alias_count(), &total);
    match row.aliases {
        0 => transaction.delete(device),
        _ => transaction.put(device, &row),
    }
    Ok(())
}
