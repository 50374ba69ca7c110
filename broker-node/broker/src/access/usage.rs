//! Tracks which credentials have authenticated, for batched and deduplicated reports to the control plane.
//!
//! An issued certificate is accepted without a lookup, so only its report shows whether the cluster has recorded it. The
//! certificate is therefore kept until the report is committed.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use revoq_credentials::{Fingerprint, Principal, TenantName};
use revoq_overload::Share;
use tokio::sync::Notify;

use crate::cache::SharedCache;
use crate::pool::{PoolPermit, Tenancy, TenantPool};

/// A credential is reported at most once in this interval, in milliseconds, so `last_used` is approximate.
const REPORT_INTERVAL_MS: u64 = 3_600_000;
/// The maximum number of credentials that are remembered as reported.
const REPORTED_MAX: usize = 262_144;
/// The maximum number of a broker node's uncommitted reports of credential use. Further credentials are
/// reported at their next connect.
const PENDING_MAX: usize = 400_000; // limit: lookups
/// The maximum size of the issued certificates that a broker node keeps for its uncommitted reports. Further
/// ones are reported at their next connect.
const PENDING_CERTIFICATE_BYTES_MAX: usize = 128 << 20; // limit: lookups

/// Collects the usage reports that the watch driver sends.
pub(crate) struct CredentialUsageTracker {
    reported: SharedCache<u64>,
    pending: Mutex<HashMap<Fingerprint, PendingUse>>,
    uncommitted: TenantPool,
    certificate_bytes: TenantPool,
    recorded: Notify,
    /// Counts the reports that were deferred to the next connect.
    refused: Counter,
}

struct PendingUse {
    _permit: PoolPermit,
    issued: Option<Box<IssuedCertificate>>,
}

/// A certificate that the key of one of the tenant's authorities has signed.
pub(crate) struct IssuedCertificate {
    pub(crate) tenant: TenantName,
    pub(crate) der: Bytes,
    _permit: PoolPermit,
}

impl CredentialUsageTracker {
    /// Creates the tracker. `refused` counts the reports that it has no room for.
    pub(crate) fn new(tenancy: Tenancy, refused: Counter) -> CredentialUsageTracker {
        CredentialUsageTracker {
            reported: SharedCache::new(REPORTED_MAX),
            pending: Mutex::default(),
            uncommitted: TenantPool::new(PENDING_MAX, tenancy.clone()),
            certificate_bytes: TenantPool::new(PENDING_CERTIFICATE_BYTES_MAX, tenancy),
            recorded: Notify::new(),
            refused,
        }
    }

    /// Records that a client connected at `now`, in boot time. `issued_leaf` is the DER of its certificate, if that was
    /// accepted without a lookup.
    pub(crate) fn record_connect(&self, principal: &Principal, issued_leaf: Option<&Bytes>, now: u64) {
        if let Some(fingerprint) = principal.certificate() {
            self.record(&principal.tenant, fingerprint, issued_leaf, now);
        }
        self.record_secret(principal, now);
    }

    /// Records that a client authenticated with a password, token or JWT.
    pub(crate) fn record_secret(&self, principal: &Principal, now: u64) {
        if let Some(secret) = &principal.secret {
            self.record(&principal.tenant, secret.fingerprint, None, now);
        }
    }

    fn record(&self, tenant: &TenantName, fingerprint: Fingerprint, issued_leaf: Option<&Bytes>, now: u64) {
        if !self.try_record(tenant, fingerprint, issued_leaf, now)
            && (self.refused.inc() + 1).is_power_of_two()
        {
            let deferred = self.refused.get();
            tracing::warn!(
                deferred,
                "too many usage reports are pending: some wait for their clients to reconnect"
            );
        }
    }

    /// Returns false if too many of the tenant's reports are pending.
    fn try_record(
        &self,
        tenant: &TenantName,
        fingerprint: Fingerprint,
        issued_leaf: Option<&Bytes>,
        now: u64,
    ) -> bool {
        let share = Share::of(tenant);
        if self.reported.find(&fingerprint).is_some_and(|at| now < at.saturating_add(REPORT_INTERVAL_MS)) {
            return true;
        }
        let mut pending = self.pending.lock();
        if let Entry::Vacant(entry) = pending.entry(fingerprint) {
            let Some(permit) = self.uncommitted.try_acquire(share, 1) else { return false };
            let mut issued = None;
            if let Some(der) = issued_leaf.cloned() {
                let Some(permit) = self.certificate_bytes.try_acquire(share, der.len()) else { return false };
                issued = Some(Box::new(IssuedCertificate { tenant: tenant.clone(), der, _permit: permit }));
            }
            entry.insert(PendingUse { _permit: permit, issued });
        }
        self.reported.insert_for(share, fingerprint, now);
        self.recorded.notify_one();
        true
    }

    pub(crate) async fn until_pending(&self) {
        while self.pending.lock().is_empty() {
            self.recorded.notified().await;
        }
    }

    /// Takes up to `max` credentials to report, if any are pending.
    pub(crate) fn take(&self, max: usize) -> Option<UsageReport<'_>> {
        let mut pending = self.pending.lock();
        let used: Vec<_> = pending.extract_if(|_, _| true).take(max).collect();
        if pending.is_empty() {
            pending.shrink_to_fit();
        }
        (!used.is_empty()).then(|| UsageReport { tracker: self, used })
    }

    /// Ensures that the next use of a credential is reported. A credential that is registered again stays
    /// inactive until that report.
    pub(crate) fn forget(&self, fingerprint: &Fingerprint) {
        self.reported.remove(fingerprint);
    }
}

/// A report in flight. Unless it is confirmed, its credentials become pending again.
pub(crate) struct UsageReport<'a> {
    tracker: &'a CredentialUsageTracker,
    used: Vec<(Fingerprint, PendingUse)>,
}

impl UsageReport<'_> {
    pub(crate) fn encode(&self) -> Vec<Bytes> {
        self.used.iter().map(|(fingerprint, _)| Bytes::copy_from_slice(&fingerprint.0)).collect()
    }

    /// Confirms everything except the issued certificates that `keep` selects.
    pub(crate) fn retain_issued(&mut self, keep: impl Fn(&Fingerprint) -> bool) {
        self.used.retain(|(fingerprint, used)| used.issued.is_some() && keep(fingerprint));
    }

    pub(crate) fn issued(&self) -> impl Iterator<Item = (Fingerprint, &IssuedCertificate)> {
        self.used.iter().filter_map(|(fingerprint, used)| Some((*fingerprint, used.issued.as_deref()?)))
    }

    pub(crate) fn confirm(mut self) {
        self.used.clear();
    }
}

impl Drop for UsageReport<'_> {
    fn drop(&mut self) {
        self.tracker.pending.lock().extend(self.used.drain(..));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(usage: &CredentialUsageTracker, tenant: &str, fingerprint: Fingerprint, now: u64) -> bool {
        usage.try_record(&tenant.parse().expect("a name"), fingerprint, None, now)
    }

    #[test]
    fn the_certificates_of_pending_reports_are_bounded() {
        let usage = CredentialUsageTracker::new(Tenancy::shared(), Counter::default());
        let der = Bytes::from(vec![0; PENDING_CERTIFICATE_BYTES_MAX / 20]);
        let record = |tenant: &str, number| {
            usage.try_record(&tenant.parse().expect("a name"), Fingerprint([number; 32]), Some(&der), 0)
        };
        let kept = (0..30).filter(|number| record("a", *number)).count();
        assert!((10..20).contains(&kept) && record("b", 99), "{kept}");
        let mut report = usage.take(99).expect("a report");
        report.retain_issued(|fingerprint| fingerprint.0[0] == 99);
        assert_eq!(report.issued().map(|(_, issued)| issued.tenant.as_str()).collect::<Vec<_>>(), ["b"]);
        assert!(record("a", 29), "the next use is reported");
    }

    fn confirmed(usage: &CredentialUsageTracker, max: usize) -> Vec<Fingerprint> {
        let Some(report) = usage.take(max) else { return Vec::new() };
        let used = report.used.iter().map(|(fingerprint, _)| *fingerprint).collect();
        report.confirm();
        used
    }

    #[test]
    fn a_certificate_is_reported_once_per_interval() {
        let usage = CredentialUsageTracker::new(Tenancy::default(), Counter::default());
        let one = Fingerprint([1; 32]);
        record(&usage, "a", one, 0);
        record(&usage, "a", one, 1);
        assert_eq!(confirmed(&usage, 10), [one]);
        record(&usage, "a", one, 2);
        assert!(confirmed(&usage, 10).is_empty());
        record(&usage, "a", one, REPORT_INTERVAL_MS);
        assert_eq!(confirmed(&usage, 10), [one]);
        usage.forget(&one);
        record(&usage, "a", one, REPORT_INTERVAL_MS + 1);
        assert_eq!(confirmed(&usage, 10), [one]);
    }

    #[test]
    fn a_report_is_deferred_when_too_many_are_pending() {
        let usage = CredentialUsageTracker::new(Tenancy::default(), Counter::default());
        let numbered = |number: usize| Fingerprint::of(&number.to_be_bytes());
        assert!((0..PENDING_MAX).all(|number| record(&usage, "a", numbered(number), 0)));
        assert!(!record(&usage, "a", numbered(PENDING_MAX), 0));
        confirmed(&usage, 1);
        assert!(record(&usage, "a", numbered(PENDING_MAX), 1), "the next use is reported");
    }

    #[test]
    fn a_batch_is_bounded_and_can_be_requeued() {
        let usage = CredentialUsageTracker::new(Tenancy::default(), Counter::default());
        for number in 0..10 {
            record(&usage, "a", Fingerprint([number; 32]), 0);
        }
        let batch = usage.take(4).expect("a report");
        assert_eq!(batch.used.len(), 4);
        assert_eq!(confirmed(&usage, 10).len(), 6);
        drop(batch);
        assert_eq!(confirmed(&usage, 10).len(), 4);
    }

    #[test]
    fn the_pending_reports_of_a_tenant_leave_room_for_another() {
        let usage = CredentialUsageTracker::new(Tenancy::shared(), Counter::default());
        let _pending = usage.uncommitted.try_acquire(Share::of("a"), PENDING_MAX / 10 * 9);
        let recorded = ["a", "b"].map(|tenant| record(&usage, tenant, Fingerprint([1; 32]), 0));
        assert_eq!(recorded, [false, true]);
    }
}
