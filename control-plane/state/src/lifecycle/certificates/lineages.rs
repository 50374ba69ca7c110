//! Gives successors their [lineages](revoq_credentials::lineage), and announces them to broker nodes.

use std::collections::{BTreeMap, BTreeSet};

use revoq_credentials::lineage::{Lineage, LineageChange, LineageId, PredecessorPath};
use revoq_credentials::{
    Authority, AuthorityName, Certificate, Change, Fingerprint, Revision, State, TenantName, x509,
};
use revoq_rows::{ReadError, Reader, decode_row};

use super::ancestry;
use crate::certificates::query::lineages::LineageCounts;
use crate::certificates::query::{lineages, renewals, row_by_id};
use crate::transaction::CommandTransaction;
use crate::{authorities, certificates, revocation};

/// Stores a change and announces it, unless it is already in effect.
pub(crate) fn publish(
    transaction: &mut CommandTransaction<'_>,
    change: LineageChange,
) -> Result<(), ReadError> {
    use LineageChange::{Certificate, Definition, Exemption};
    let is_removal = matches!(change, Certificate(_, None) | Definition(.., None) | Exemption(.., None));
    if lineages::item(transaction, &change)?.as_ref() != (!is_removal).then_some(&change) {
        match is_removal {
            true => transaction.delete(certificates::keys::lineage_item(&change)),
            false => transaction.put(certificates::keys::lineage_item(&change), &change),
        }
        transaction.changes.push(Change::Lineage(change));
    }
    Ok(())
}

/// Adds a certificate's authority path and lineage to the lineages of all its successors.
pub(crate) fn pass_on(
    transaction: &mut CommandTransaction<'_>,
    first: &Certificate,
) -> Result<(), ReadError> {
    let mut unvisited = vec![first.clone()];
    while let Some(predecessor) = unvisited.pop() {
        for id in renewals::successors(transaction, &predecessor.id)? {
            let successor = row_by_id(transaction, &id)?;
            if inherit(transaction, &predecessor, &successor)? {
                unvisited.push(successor);
            }
        }
    }
    Ok(())
}

/// Like [`pass_on`], for only one successor. Returns whether its lineage changed.
pub(super) fn inherit(
    transaction: &mut CommandTransaction<'_>,
    predecessor: &Certificate,
    successor: &Certificate,
) -> Result<bool, ReadError> {
    let (mut authorities, mut paths) = stored(transaction, predecessor)?;
    if predecessor.authority != successor.authority {
        add_own_path(transaction, predecessor, &mut authorities, &mut paths)?;
    }
    extend(transaction, successor, authorities, paths)
}

/// Adds to a certificate's lineage, and returns whether it changed.
pub(crate) fn extend(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    more_authorities: BTreeSet<AuthorityName>,
    more_paths: Vec<PredecessorPath>,
) -> Result<bool, ReadError> {
    let Some(issuer) = certificate.authority.clone() else { return Ok(false) };
    let (mut authorities, mut paths) = stored(transaction, certificate)?;
    authorities.extend(more_authorities.into_iter().filter(|name| *name != issuer));
    paths.extend(more_paths);
    if authorities.is_empty() && paths.is_empty() {
        return Ok(false);
    }
    let paths: BTreeMap<_, _> = paths.into_iter().map(|path| (identity(&path), path)).collect();
    let hash =
        Fingerprint::of(&revoq_rows::encode(&(&issuer, &authorities, paths.keys().collect::<Vec<_>>())));
    let id = LineageId(u64::from_be_bytes(*hash.0.first_chunk().expect("a hash has 32 bytes")).max(1));
    if !transaction.exists(&certificates::keys::lineage_counts(&certificate.tenant, id))? {
        let lineage = Box::new(Lineage { issuer, authorities, paths: paths.into_values().collect() });
        publish(transaction, LineageChange::Definition(certificate.tenant.clone(), id, Some(lineage)))?;
    }
    set(transaction, certificate, Some(id))
}

/// Equal for the paths of all certificates from one issuer.
fn identity(path: &PredecessorPath) -> Fingerprint {
    let issuer = x509::CertificateSummary::of(&path.sample)
        .map(|sample| (sample.issuer, x509::signer_hint(&path.sample)));
    Fingerprint::of(&revoq_rows::encode(&(issuer, &path.intermediates, &path.authorities, path.registered)))
}

fn stored(
    reader: &dyn Reader,
    certificate: &Certificate,
) -> Result<(BTreeSet<AuthorityName>, Vec<PredecessorPath>), ReadError> {
    let id = renewals::ancestry(reader, &certificate.id)?.lineage;
    let lineage = id.map(|id| lineages::lineage(reader, &certificate.tenant, id)).transpose()?.flatten();
    Ok(lineage.map_or_default(|lineage| (lineage.authorities, lineage.paths)))
}

fn add_own_path(
    reader: &dyn Reader,
    certificate: &Certificate,
    authorities: &mut BTreeSet<AuthorityName>,
    paths: &mut Vec<PredecessorPath>,
) -> Result<(), ReadError> {
    let Certificate { id, tenant, authority, .. } = certificate;
    let registration = certificates::query::registration(reader, id)?;
    let all = all_authorities(reader, tenant)?;
    if all.iter().any(|one| Some(&one.name) == authority.as_ref() && one.sealed_key.is_some()) {
        authorities.extend(authority.clone());
        return Ok(());
    }
    let registration = registration.unwrap_or_default();
    let sample = certificates::query::certificate_der(reader, id)?;
    let linked: BTreeSet<_> = authority.iter().cloned().chain(registration.authorities).collect();
    if sample.is_empty() {
        // It was restored without its DER, so any external authority may be above it.
        let external =
            all.into_iter().filter(|one| one.sealed_key.is_none() && !one.status.state.is_denied());
        authorities.extend(external.map(|one| one.name).chain(linked));
    } else if !linked.is_empty() || !x509::is_signed_by(&sample, &sample) {
        let deletions = all.iter().filter(|one| one.status.state == State::Deleted).map(|one| one.changed);
        let registered = deletions.filter(|deleted| *deleted <= registration.registered_at).max().flatten();
        paths.push(PredecessorPath {
            sample,
            intermediates: registration.companions.into_iter().map(|one| one.der.into()).collect(),
            authorities: linked.into_iter().collect(),
            registered: registered.unwrap_or(Revision(0)),
        });
    }
    Ok(())
}

/// A tenant's authorities, including the deleted ones.
pub(crate) fn all_authorities(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<Authority>, ReadError> {
    let rows = reader.scan_prefix(authorities::keys::authorities(tenant), usize::MAX)?;
    rows.iter().map(|(key, bytes)| decode_row(key, bytes)).collect()
}

/// Replaces a certificate's lineage, and returns whether it changed.
pub(crate) fn set(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    new: Option<LineageId>,
) -> Result<bool, ReadError> {
    let mut old = None;
    if !ancestry::update(transaction, &certificate.id, |own| old = std::mem::replace(&mut own.lineage, new))?
    {
        return Ok(false);
    }
    count(transaction, &certificate.tenant, new, |counts| counts.stored += 1)?;
    announce(transaction, certificate, new)?;
    count(transaction, &certificate.tenant, old, |counts| counts.stored -= 1).map(|()| true)
}

/// Keeps a certificate's lineage in the view until the certificate is permanently denied.
pub(super) fn announce(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    lineage: Option<LineageId>,
) -> Result<(), ReadError> {
    let Certificate { tenant, fingerprint, status, .. } = certificate;
    let state =
        revocation::query::denied(transaction, fingerprint)?.map_or(status.state, |denial| denial.state);
    let old = lineages::of_certificate(transaction, fingerprint)?;
    let new = lineage.filter(|_| state < State::Revoked);
    if old != new {
        publish(transaction, LineageChange::Certificate(*fingerprint, new))?;
        count(transaction, tenant, new, |counts| counts.current += 1)?;
        count(transaction, tenant, old, |counts| counts.current -= 1)?;
    }
    Ok(())
}

/// Changes the counts of a lineage, and removes it with its last certificate.
fn count(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    id: Option<LineageId>,
    change: impl FnOnce(&mut LineageCounts),
) -> Result<(), ReadError> {
    let Some(id) = id.filter(|id| *id != LineageId::EMPTY) else { return Ok(()) };
    let mut counts = lineages::counts(transaction, tenant, id)?;
    change(&mut counts);
    if counts == LineageCounts::default() {
        transaction.delete(certificates::keys::lineage_counts(tenant, id));
        return publish(transaction, LineageChange::Definition(tenant.clone(), id, None));
    }
    transaction.put(certificates::keys::lineage_counts(tenant, id), &counts);
    Ok(())
}
