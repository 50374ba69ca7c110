//! External certificates whose registration a recovery may have lost.
//!
//! A first-use rule cannot tell such a certificate from one that was never presented. Every certificate that predates
//! the recovery therefore counts as registered at the earliest possible time, under the current rule.

use revoq_credentials::lineage::HistoryGap;
use revoq_credentials::{Device, Labels, Millis, RevocationReason, State, Transition};
use revoq_rows::{ReadError, Reader};

use super::pending::{self, Issuance};
use crate::certificates::NewCertificate;
use crate::recovery::query;
use crate::recovery::query::gaps;
use crate::tenants;

/// When a certificate may have had a registration that is lost.
#[derive(Clone, Copy)]
pub(crate) struct LostPeriod {
    /// The first gap in which it may have been registered.
    pub(crate) gap: HistoryGap,
    /// The earliest time of that.
    pub(crate) time: Millis,
}

impl LostPeriod {
    /// Returns `None` if the certificate is newer than every recovery.
    pub(crate) fn of(reader: &dyn Reader, not_before: Millis) -> Result<Option<LostPeriod>, ReadError> {
        let gap = gaps(reader)?.into_iter().find(|gap| not_before <= gap.end());
        Ok(gap.map(|gap| LostPeriod { gap, time: not_before.max(gap.from.min(gap.until)) }))
    }

    /// Also returns `None` if this cluster has issued the certificate.
    pub(crate) fn of_new(reader: &dyn Reader, new: &NewCertificate) -> Result<Option<LostPeriod>, ReadError> {
        if new.is_issued_here() { Ok(None) } else { LostPeriod::of(reader, new.not_before) }
    }

    /// Like [`of_new`](Self::of_new), but a replayed registration precedes the recovery that replays it.
    pub(crate) fn of_restored(
        reader: &dyn Reader,
        new: &NewCertificate,
    ) -> Result<Option<LostPeriod>, ReadError> {
        let replaying = query::restored(reader)?.and(gaps(reader)?.pop());
        Ok(LostPeriod::of_new(reader, new)?.filter(|period| Some(period.gap) != replaying))
    }

    /// Whether a denial that is still in force would have selected the lost registration.
    pub(crate) fn is_denied(
        self,
        reader: &dyn Reader,
        new: &NewCertificate,
        labels: &Labels,
    ) -> Result<bool, ReadError> {
        let device = tenants::query::device(reader, &new.tenant, &new.device)?;
        let labels = lost_labels(labels.clone(), device.as_ref(), self.gap);
        let issuance = Issuance { time: self.time, gap: Some(self.gap) };
        let missed = pending::of_certificate(reader, new, &new.device, &labels, issuance, false, |_| false)?;
        Ok(denial_in_force(None, &missed).is_some())
    }
}

/// The labels that were lost with a registration. A device that precedes the gap still has its own.
pub(crate) fn lost_labels(derived: Labels, device: Option<&Device>, gap: HistoryGap) -> Labels {
    if device.is_some_and(|device| device.created < gap.from.min(gap.resumed())) {
        Labels::new()
    } else {
        derived
    }
}

/// The denial that results from the state of a device and from the transitions that a certificate has missed.
///
/// The certificate may never have been selected, so a revocation has no reason that would block its key.
pub(crate) fn denial_in_force(device: Option<State>, missed: &[Transition]) -> Option<Transition> {
    let is_final = |transition: &Transition| matches!(transition, Transition::Revoke(_) | Transition::Delete);
    if device == Some(State::Revoked) || missed.iter().any(is_final) {
        return Some(Transition::Revoke(RevocationReason::default()));
    }
    (device == Some(State::Suspended) || missed.last() == Some(&Transition::Suspend))
        .then_some(Transition::Suspend)
}
