//! Finds the certificates that expire soon, at a cost proportional to their number.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use revoq_credentials::expiry::{REPORTED_AFTER_EXPIRY_MS, Validity, WARNING_MS};
use revoq_credentials::{
    AdmissionVerdict, Certificate, DeviceCredential, DeviceName, Millis, RejectionCause, TenantName,
};
use revoq_rows::{ReadError, Reader};

use super::AdmissionEvaluator;
use crate::certificates::query::expiry::index_range;
use crate::certificates::query::{certificate_statuses, id_from_index_key, row_by_id, rows_of_device};
use crate::keys::{table, tenant_of};
use crate::limits::count;
use crate::read::{KeyRange, successor};
use crate::{authorities, certificates, cluster, tenants};

/// The maximum number of certificates that one step of a [`DeviceExpiryScan`] examines.
const SCAN_STEP: usize = count!(200, model: 2);

/// The expiry times of the device certificates that can need renewal.
pub fn reported_period(now: Millis) -> RangeInclusive<Millis> {
    now.minus(REPORTED_AFTER_EXPIRY_MS)..=now.plus(WARNING_MS)
}

/// Summarizes the device authorities, except denied and abandoned ones.
pub fn authorities(reader: &dyn Reader, now: Millis) -> Result<ExpirySummary, ReadError> {
    let mut summary = ExpirySummary::default();
    for authority in authorities::query::all_authorities(reader)? {
        let validity = Validity { not_before: authority.not_before, not_after: authority.not_after };
        if !authority.state.is_denied()
            && !validity.is_abandoned(now)
            && is_active(reader, &authority.tenant)?
        {
            summary.add(validity, now, || format!("{}/{}", authority.tenant, authority.name));
        }
    }
    Ok(summary)
}

/// Summarizes the certificates of administrators, except abandoned ones and those of denied tenants.
pub fn administrators(reader: &dyn Reader, now: Millis) -> Result<ExpirySummary, ReadError> {
    let mut summary = ExpirySummary::default();
    for administrator in cluster::query::administrators(reader)? {
        // The start is not stored, so every administrator gets the longest warning.
        let validity = Validity { not_before: Millis(0), not_after: administrator.not_after };
        if administrator.shows.is_none()
            && !validity.is_abandoned(now)
            && administrator.tenant.as_ref().map_or(Ok(true), |tenant| is_active(reader, tenant))?
        {
            summary.add(validity, now, || administrator.full_name());
        }
    }
    Ok(summary)
}

fn is_active(reader: &dyn Reader, tenant: &TenantName) -> Result<bool, ReadError> {
    Ok(tenants::query::tenant(reader, tenant)?.is_some_and(|tenant| !tenant.status.state.is_denied()))
}

/// Decides which device certificates need renewal.
pub struct RenewalCheck<'a> {
    reader: &'a dyn Reader,
    admissions: AdmissionEvaluator<'a>,
    now: Millis,
    /// Caches [`RenewalCheck::covered_until`], so that a device's certificates are read once.
    devices: BTreeMap<(TenantName, DeviceName), Millis>,
}

impl<'a> RenewalCheck<'a> {
    /// Creates a check for one page of certificates.
    pub fn new(reader: &'a dyn Reader, now: Millis) -> Result<RenewalCheck<'a>, ReadError> {
        Ok(RenewalCheck {
            reader,
            admissions: AdmissionEvaluator::new(reader)?,
            now,
            devices: BTreeMap::new(),
        })
    }

    /// Whether a certificate is [overdue](Validity::is_overdue), and its device depends on it: it is not
    /// denied, and the device has not connected with a certificate that expires later.
    pub fn needs_renewal(&mut self, certificate: &Certificate) -> Result<bool, ReadError> {
        Ok(validity(certificate).is_overdue(self.now)
            && !self.is_denied(certificate)?
            && self.covered_until(certificate)? <= certificate.not_after)
    }

    /// The latest expiry among the certificates of the same device that were used and are not denied.
    fn covered_until(
        &mut self,
        Certificate { tenant, device, .. }: &Certificate,
    ) -> Result<Millis, ReadError> {
        let key = (tenant.clone(), device.clone());
        if let Some(until) = self.devices.get(&key) {
            return Ok(*until);
        }
        let mut until = Millis(0);
        for other in rows_of_device(self.reader, tenant, device)? {
            if other.not_after > until && other.first_used.is_some() && !self.is_denied(&other)? {
                until = other.not_after;
            }
        }
        self.devices.insert(key, until);
        Ok(until)
    }

    fn is_denied(&mut self, certificate: &Certificate) -> Result<bool, ReadError> {
        // The verdict names only its first cause, which may be the expiry of the authority.
        if certificate.status.state.is_denied()
            || certificate_statuses(self.reader, certificate)?.worst().is_denied()
        {
            return Ok(true);
        }
        let principal =
            self.admissions.principal(&DeviceCredential::Certificate(Box::new(certificate.clone())))?;
        Ok(!matches!(
            self.admissions.view().verdict(&principal, certificate.not_after),
            AdmissionVerdict::Allow | AdmissionVerdict::Deny(RejectionCause::Expired)
        ))
    }
}

fn validity(certificate: &Certificate) -> Validity {
    Validity { not_before: certificate.not_before, not_after: certificate.not_after }
}

/// Summarizes the device certificates of all tenants that need renewal. It needs the [index](crate::certificates::query::expiry::is_indexed), and
/// each step may read a newer state.
#[derive(Debug)]
pub struct DeviceExpiryScan {
    now: Millis,
    next: Vec<u8>,
    /// The certificates found so far.
    pub summary: ExpirySummary,
}

impl DeviceExpiryScan {
    /// Starts a scan.
    pub fn new(now: Millis) -> DeviceExpiryScan {
        DeviceExpiryScan { now, next: table(certificates::keys::EXPIRING), summary: ExpirySummary::default() }
    }

    /// Examines the next few certificates of one tenant. Returns their number, or `None` at the end.
    pub fn step(&mut self, reader: &dyn Reader) -> Result<Option<usize>, ReadError> {
        let (_, end) = revoq_rows::prefix(table(certificates::keys::EXPIRING));
        let Some((key, _)) = reader.scan(&self.next, &end, 1)?.pop() else { return Ok(None) };
        let tenant = tenant_of(&key)?;
        let KeyRange { from, to } = index_range(&tenant, &reported_period(self.now));
        let entries = if key < to { reader.scan(&from.max(key), &to, SCAN_STEP)? } else { Vec::new() };
        self.next = match entries.get(SCAN_STEP - 1) {
            Some((last, _)) => successor(last),
            None => revoq_rows::prefix(certificates::keys::expiring(&tenant, Millis(u64::MAX))).1,
        };
        let mut check = RenewalCheck::new(reader, self.now)?;
        for (key, _) in &entries {
            let certificate = row_by_id(reader, &id_from_index_key(key)?)?;
            if check.needs_renewal(&certificate)? {
                self.summary
                    .add(validity(&certificate), self.now, || format!("{tenant}/{}", certificate.device));
            }
        }
        Ok(Some(entries.len()))
    }
}

/// Summarizes the expiry of a set of certificates.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExpirySummary {
    /// The number of certificates that are [overdue](Validity::is_overdue), but still valid.
    pub expiring: u64,
    /// The number of expired certificates.
    pub expired: u64,
    /// The expiry time and the holder of the most urgent certificate: the first overdue one to expire, or the
    /// first of all if none is overdue.
    pub first: Option<(Millis, String)>,
}

impl ExpirySummary {
    /// Adds a certificate to the set.
    pub fn add(&mut self, validity: Validity, now: Millis, holder: impl FnOnce() -> String) {
        let is_overdue = validity.is_overdue(now);
        let had_overdue = self.expiring + self.expired > 0;
        if self
            .first
            .as_ref()
            .is_none_or(|(first, _)| (!is_overdue, validity.not_after) < (!had_overdue, *first))
        {
            self.first = Some((validity.not_after, holder()));
        }
        if validity.not_after < now {
            self.expired += 1;
        } else if is_overdue {
            self.expiring += 1;
        }
    }
}
