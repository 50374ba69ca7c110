//! The denials that miss successors until the cluster has format 4.
//!
//! In format 3, only the row of a predecessor passes a denial on. The denial of a CA changes no such row, and a
//! deleted predecessor has none.

use std::collections::BTreeSet;

use revoq_credentials::RevocationReason::Superseded;
use revoq_credentials::x509::{CertificateSummary, name_id};
use revoq_credentials::{
    AuditEntry, Authority, Feature, Fingerprint, RevokedSerial, Selector, Serial, State, TenantName,
    Transition, audit,
};
use revoq_rows::{ReadError, Reader};

use super::unmigrated::{for_each_certificate, listing};
use crate::command::Operation;
use crate::compat::replay;
use crate::keys;
use crate::limits::PAGE_SIZE_MAX;
use crate::plan::{DenialTarget, listable_issuers};
use crate::query::{self, crls, renewals};
use crate::revocation::crl::CrlSource;

/// Whether a denial that precedes the migration may miss successors. The `targets` belong to one tenant.
pub(crate) fn misses_successors(reader: &dyn Reader, targets: &[DenialTarget]) -> Result<bool, ReadError> {
    if check(reader, targets, |denied, tenant| denied.may_miss_successors(reader, tenant))? {
        return Ok(true);
    }
    // A tenant keeps its successors when it disables renewal.
    let mut has_successors = false;
    if let [DenialTarget::Selected(Selector::IssuedBefore { tenant, .. }, Transition::Suspend)] = targets
        && query::is_in_use(reader, Feature::Renewal)?
    {
        for_each_certificate(reader, tenant, |certificate| {
            has_successors |= renewals::succession(reader, &certificate.id)?.is_some();
            Ok(())
        })?;
    }
    Ok(has_successors)
}

/// Whether the migration should begin before a denial. This reads only a few rows, so that the denial is not delayed.
pub fn needs_format_4(reader: &dyn Reader, targets: &[DenialTarget]) -> Result<bool, ReadError> {
    Ok(!query::derives_denials(reader)?
        && check(reader, targets, |_, tenant| renewals::has_exchanged_certificates(reader, tenant))?)
}

/// Decides for selectors, and leaves the decision for serial numbers to `by_serial`.
fn check(
    reader: &dyn Reader,
    targets: &[DenialTarget],
    by_serial: impl FnOnce(DeniedSerials, &TenantName) -> Result<bool, ReadError>,
) -> Result<bool, ReadError> {
    if !query::is_in_use(reader, Feature::Renewal)? {
        return Ok(false);
    }
    let (mut denied, mut denied_in) = (DeniedSerials::default(), None);
    for target in targets {
        match target {
            DenialTarget::Selected(Selector::IssuedBefore { tenant, .. }, Transition::Suspend) => {
                return Ok(renewals::policy(reader, tenant)?.is_some());
            }
            // The migration applies the other denials to the successors, or exempts them.
            _ if query::derives_denials(reader)? => {}
            DenialTarget::Selected(_, Transition::Revoke(Superseded))
            | DenialTarget::Serial(RevokedSerial { reason: Superseded, .. }) => {}
            DenialTarget::Selected(Selector::Authority { tenant, name }, transition) => {
                // The row outlasts the deletion.
                let authority: Option<Authority> = query::row(reader, &keys::authority(tenant, name))?;
                let is_retired = authority.and_then(|of| of.status.reason) == Some(Superseded);
                return Ok(!(is_retired && *transition == Transition::Delete)
                    && renewals::has_successors_elsewhere(reader, tenant, name)?);
            }
            DenialTarget::Selected(..) | DenialTarget::Pruned(_) => {}
            DenialTarget::Unstated(tenant) => {
                if renewals::has_exchanged_certificates(reader, tenant)? {
                    return Ok(true);
                }
            }
            DenialTarget::Serial(RevokedSerial { tenant, issuer, serial, .. }) => {
                denied.revoked.insert((name_id(issuer), serial.clone()));
                denied_in = Some(tenant);
            }
            DenialTarget::Crl(tenant, name) => {
                denied.sources.extend(crls::source(reader, tenant, name)?);
                denied_in = Some(tenant);
            }
        }
    }
    denied_in.map_or(Ok(false), |tenant| by_serial(denied, tenant))
}

/// The serial numbers that a change denies.
#[derive(Default)]
struct DeniedSerials {
    /// With the name ids of their issuers.
    revoked: BTreeSet<(Fingerprint, Serial)>,
    sources: Vec<CrlSource>,
}

impl DeniedSerials {
    /// Whether they include a CA or a deleted predecessor. This can read the whole audit log.
    fn may_miss_successors(&self, reader: &dyn Reader, tenant: &TenantName) -> Result<bool, ReadError> {
        if renewals::has_exchanged_certificates(reader, tenant)?
            && (self.sources.iter().any(|source| source.is_locked_out)
                || self.include_any(reader, &listable_issuers(reader, tenant)?)?)
        {
            return Ok(true);
        }
        let mut after = 0;
        while let page = query::audit(reader, after, PAGE_SIZE_MAX)?
            && let Some(last) = page.last()
        {
            after = last.number;
            for entry in page.iter().filter(|entry| audit::tenant(entry).as_ref() == Some(tenant)) {
                if self.include_any(reader, &deleted_predecessor(reader, entry)?)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn include_any(&self, reader: &dyn Reader, certificates: &[Vec<u8>]) -> Result<bool, ReadError> {
        for der in certificates {
            let name =
                CertificateSummary::of(der).and_then(|summary| Some((summary.issuer, summary.serial?)));
            if name.is_some_and(|name| self.revoked.contains(&name))
                || listing(reader, &self.sources, der)?.is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// The DER chain of the certificate that an entry added, if it was deleted without denying its successors.
fn deleted_predecessor(reader: &dyn Reader, entry: &AuditEntry) -> Result<Vec<Vec<u8>>, ReadError> {
    let operation = replay::action_for(entry).ok().and_then(|action| action.operation);
    let Some(Operation::RestoreCertificate { certificate, .. }) = operation else { return Ok(Vec::new()) };
    let row = query::row_by_fingerprint(reader, &certificate.fingerprint)?;
    if row.is_some_and(|row| row.status.state != State::Deleted)
        || query::denied(reader, &certificate.fingerprint)?
            .is_some_and(|denial| denial.reason != Some(Superseded))
    {
        return Ok(Vec::new());
    }
    let companions = certificate.registration.into_iter().flat_map(|of| of.companions).map(|of| of.der);
    Ok([certificate.der].into_iter().chain(companions).collect())
}
