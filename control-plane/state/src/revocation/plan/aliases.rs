//! Finds the devices that a denial selects only by an [`Alias`].

use std::collections::BTreeSet;

use revoq_credentials::{
    AuthorityName, Certificate, CertificateId, DeviceName, Revision, RevocationReason, Selector, State,
    Status, TenantName, Transition,
};
use revoq_rows::{ReadError, Reader, decode_row};

use super::DenialTarget;
use crate::authorities::plan::links::is_linked;
use crate::certificates::{Alias, AliasedDevice};
use crate::cluster::epoch;
use crate::keys;
use crate::limits::PAGE_SIZE_MAX;
use crate::query::{self, renewals, successor};

/// The devices that `targets` select only by an alias, and that `revision` does not deny as strongly.
pub(super) fn missed_devices(
    reader: &dyn Reader,
    targets: &[DenialTarget],
    revision: Revision,
) -> Result<BTreeSet<(TenantName, DeviceName)>, ReadError> {
    let mut search =
        AliasSearch { reader, revision, substitute: Substitute::Revocation, found: BTreeSet::new() };
    for target in targets {
        search.substitute = match target {
            DenialTarget::Selected(Selector::Device { .. }, Transition::Suspend) => {
                Substitute::SuspendedDevice
            }
            DenialTarget::Selected(_, Transition::Suspend) => Substitute::SuspendedCertificate,
            DenialTarget::Selected(_, Transition::Revoke(RevocationReason::Superseded)) => {
                Substitute::Supersession
            }
            _ => Substitute::Revocation,
        };
        match target {
            DenialTarget::Selected(selector, _) => search.by_selector(selector)?,
            // A bulk revocation selects by neither label nor time.
            DenialTarget::Unstated(tenant) => search.by_prefix(keys::name_aliases(tenant, None))?,
            DenialTarget::Pruned(scope) => search.by_prefix(keys::aliases(scope.as_ref()))?,
            DenialTarget::Serial(_) | DenialTarget::Crl(..) => {}
        }
    }
    Ok(search.found)
}

/// The denial that can stand in for one that has missed a certificate. A suspension of another kind, such as a CRL
/// hold, cannot, because another command lifts it. A revocation that reaches successors always can.
#[derive(Clone, Copy)]
enum Substitute {
    SuspendedCertificate,
    SuspendedDevice,
    Supersession,
    Revocation,
}

/// Collects the devices that have a certificate without the `substitute` at `revision`.
struct AliasSearch<'a> {
    reader: &'a dyn Reader,
    revision: Revision,
    substitute: Substitute,
    found: BTreeSet<(TenantName, DeviceName)>,
}

impl AliasSearch<'_> {
    /// Follows the aliases that a selector matches.
    fn by_selector(&mut self, selector: &Selector) -> Result<(), ReadError> {
        let reader = self.reader;
        match selector {
            Selector::Device { tenant, name } => self.by_prefix(keys::name_aliases(tenant, Some(name))),
            Selector::Label { tenant, key, value } => {
                if !reader.scan_prefix(keys::name_aliases(tenant, None), 1)?.is_empty() {
                    for name in query::rows(reader, keys::labelled(tenant, key, value), usize::MAX)? {
                        self.by_prefix(keys::name_aliases(tenant, Some(&name)))?;
                    }
                }
                self.by_prefix(keys::label_aliases(tenant, key, value))
            }
            Selector::IssuedBefore { tenant, authority, time } => {
                let (prefix, end) = revoq_rows::prefix(keys::time_aliases(tenant));
                // Without a rule, an operator has made both registrations, and the second replaces the first.
                let has_rule = epoch::authority_with_rule(reader, tenant)?.is_some();
                self.by_range(keys::issued(prefix, *time), &end, |alias| {
                    Ok(alias.time < *time
                        && (has_rule || alias.granted.is_none())
                        && authority.as_ref().map_or(Ok(true), |name| may_be_below(reader, alias, name))?)
                })
            }
            _ => Ok(()),
        }
    }

    /// Follows the aliases below a key prefix.
    fn by_prefix(&mut self, prefix: Vec<u8>) -> Result<(), ReadError> {
        let (from, to) = revoq_rows::prefix(prefix);
        self.by_range(from, &to, |_| Ok(true))
    }

    fn by_range(
        &mut self,
        mut from: Vec<u8>,
        to: &[u8],
        is_selected: impl Fn(&Alias) -> Result<bool, ReadError>,
    ) -> Result<(), ReadError> {
        while let page = self.reader.scan(&from, to, PAGE_SIZE_MAX)?
            && let Some((last, _)) = page.last()
        {
            from = successor(last);
            for (key, bytes) in &page {
                let alias: Alias = decode_row(key, bytes)?;
                if !self.is_overridden(&alias) && is_selected(&alias)? && !self.is_denied(&alias)? {
                    self.found.insert(alias.device);
                }
            }
        }
        Ok(())
    }

    /// Whether a manual registration has followed the denial. Zero stands for an unknown revision.
    fn is_overridden(&self, alias: &Alias) -> bool {
        self.revision != Revision(0) && alias.granted > Some(self.revision)
    }

    fn is_denied(&self, Alias { device: (tenant, name), created, .. }: &Alias) -> Result<bool, ReadError> {
        let reader = self.reader;
        // The fence of the revision does not cover a later denial.
        let aliased: Option<AliasedDevice> = query::row(reader, &keys::aliased_device(tenant, name))?;
        if aliased.is_some_and(|device| device.changed > self.revision) {
            return Ok(false);
        }
        let Some(device) = query::device(reader, tenant, name)?.filter(|device| device.created == *created)
        else {
            return Ok(true);
        };
        for certificate in query::rows_of_device(reader, tenant, name)? {
            let is_substituted = match self.substitute {
                Substitute::SuspendedCertificate => is_suspended(reader, certificate.id)?,
                Substitute::SuspendedDevice => device.status.state.is_denied(),
                Substitute::Supersession => certificate.status.state >= State::Revoked,
                Substitute::Revocation => false,
            };
            if !is_substituted && device.status.state < State::Revoked && !has_ended(reader, &certificate)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Whether a certificate or one of its predecessors is suspended, other than by a CRL.
fn is_suspended(reader: &dyn Reader, id: CertificateId) -> Result<bool, ReadError> {
    let (mut unvisited, mut seen) = (vec![id], BTreeSet::from([id]));
    while let Some(id) = unvisited.pop() {
        if query::row_by_id(reader, &id)?.status.state == State::Suspended
            || renewals::ancestry(reader, &id)?.holds_successors
        {
            return Ok(true);
        }
        unvisited.extend(renewals::predecessors(reader, &id)?.into_iter().filter(|one| seen.insert(*one)));
    }
    Ok(false)
}

/// Whether a certificate can never be accepted again, and neither can a successor that a recovery has lost.
fn has_ended(reader: &dyn Reader, certificate: &Certificate) -> Result<bool, ReadError> {
    let Certificate { id, status, not_after, .. } = certificate;
    let is_revoked = |status: Status| status.state >= State::Revoked;
    Ok(renewals::imposed_by(reader, certificate)?.is_some_and(is_revoked)
        || renewals::ancestry(reader, id)?.inherited.is_some_and(is_revoked)
        || ((is_revoked(*status) || *not_after < query::horizon(reader)?)
            && !query::lineages::may_have_lost_successors(reader, certificate)?))
}

/// The links of a deleted certificate are unknown, but its successors may still be valid.
fn may_be_below(reader: &dyn Reader, alias: &Alias, authority: &AuthorityName) -> Result<bool, ReadError> {
    match query::row::<Certificate>(reader, &keys::certificate(&alias.certificate))? {
        Some(row) if row.status.state != State::Deleted => is_linked(reader, &row, &row.tenant, authority),
        _ => Ok(true),
    }
}
