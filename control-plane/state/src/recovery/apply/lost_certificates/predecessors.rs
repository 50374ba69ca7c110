//! Finds the predecessors of a lost certificate. In doubt, it descends from everything that it could.

use revoq_credentials::limits::POSSIBLE_PREDECESSORS_MAX;
use revoq_credentials::lineage::{BACKDATED_MS, HistoryGap, has_external_origin, has_tag, position_of};
use revoq_credentials::{Certificate, Millis, RevocationReason, Selector, Serial, State, Status, Transition};
use revoq_rows::{ReadError, Reader};

use crate::certificates::NewCertificate;
use crate::certificates::query::{lineages, renewals};
use crate::error::Error;
use crate::formats::format_4::aliases;
use crate::lifecycle::certificates::ancestry;
use crate::transaction::CommandTransaction;
use crate::{certificates, formats, lifecycle, read};

/// The comment of a revocation at [`POSSIBLE_PREDECESSORS_MAX`].
const REVOCATION_COMMENT: &str =
    "this lost certificate has too many possible predecessors; enrol the device again";

/// How a lost certificate was obtained, as far as its serial number tells.
pub(crate) enum Origin {
    /// From an operator, or for an enrolment token.
    Direct,
    RenewalOf(Box<Certificate>),
    /// From any of these certificates, or from one that is lost too.
    Uncertain(Vec<Certificate>),
}

impl Origin {
    pub(crate) fn of(
        reader: &dyn Reader,
        lost: &NewCertificate,
        gap: Option<HistoryGap>,
    ) -> Result<Origin, ReadError> {
        if has_tag(&lost.serial, None) {
            return Ok(Origin::Direct);
        }
        let mut candidates = Vec::new();
        for known in certificates::query::certificates_of_device(reader, &lost.tenant, &lost.device)? {
            if has_tag(&lost.serial, Some(&known.fingerprint)) {
                return Ok(Origin::RenewalOf(Box::new(known)));
            }
            let was_revoked =
                known.status.state >= State::Revoked && gap.is_some_and(|gap| known.revision < gap.revision);
            if !was_revoked && may_precede(reader, &known, &lost.serial, lost.not_before)? {
                candidates.push(known);
            }
        }
        Ok(Origin::Uncertain(candidates))
    }

    pub(crate) fn is_uncertain(&self) -> bool {
        matches!(self, Origin::Uncertain(_))
    }

    /// A CRL cannot reach the successor of a lost external certificate, so an operator must approve it.
    pub(crate) fn initial_status(
        &self,
        reader: &dyn Reader,
        lost: &NewCertificate,
        gap: Option<HistoryGap>,
    ) -> Result<Status, ReadError> {
        let needs_approval = self.is_uncertain() && may_have_external_origin(reader, lost, gap)?;
        Ok(if needs_approval { Status::SUSPENDED_UNUSED } else { Status::INACTIVE })
    }

    pub(crate) fn link(
        self,
        transaction: &mut CommandTransaction<'_>,
        recorded: &Certificate,
        gap: Option<HistoryGap>,
    ) -> Result<(), Error> {
        match self {
            Origin::Direct => {}
            // The successor that superseded the predecessor must not be superseded in turn.
            Origin::RenewalOf(old) if old.status.state >= State::Revoked => {
                ancestry::link(transaction, &old, recorded.id)?;
            }
            Origin::RenewalOf(old) => ancestry::link_renewal(transaction, &old, recorded.id)?,
            Origin::Uncertain(candidates) => {
                ancestry::update(transaction, &recorded.id, |own| own.is_uncertain = true)?;
                ancestry::link_possible(transaction, &candidates, recorded)?;
                let mut possible =
                    lifecycle::certificates::lineages::all_authorities(transaction, &recorded.tenant)?;
                possible
                    .retain(|one| !one.status.state.is_denied() || one.changed > gap.map(|gap| gap.revision));
                lifecycle::certificates::lineages::extend(
                    transaction,
                    recorded,
                    possible.into_iter().map(|one| one.name).collect(),
                    Vec::new(),
                )?;
                lifecycle::certificates::lineages::pass_on(transaction, recorded)?;
                let renamed = formats::keys::renamed_from(&recorded.tenant, &recorded.device);
                for (key, _) in transaction.scan_prefix(renamed, usize::MAX)? {
                    let id = certificates::query::id_from_index_key(&key)?;
                    if let Some(candidate) = read::row(transaction, &certificates::keys::certificate(&id))? {
                        link_if_possible(
                            transaction,
                            &candidate,
                            &certificates::query::row_by_id(transaction, &recorded.id)?,
                        )?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Whether a lost certificate may descend from a registered one. The policy that allowed that may be lost too.
fn may_have_external_origin(
    reader: &dyn Reader,
    lost: &NewCertificate,
    gap: Option<HistoryGap>,
) -> Result<bool, ReadError> {
    if has_external_origin(&lost.serial)
        || renewals::policy(reader, &lost.tenant)?.is_some_and(|policy| policy.accepts_external)
    {
        return Ok(true);
    }
    // Release 0.3.0 does not mark serial numbers.
    Ok(gap.is_some_and(|gap| gap.precedes_upgrade))
}

/// Links a certificate that just got its row, or an alias, to the lost certificates that may descend from it.
pub(crate) fn link_uncertain_successors(
    transaction: &mut CommandTransaction<'_>,
    new: &Certificate,
) -> Result<(), Error> {
    if !lineages::may_have_lost_successors(transaction, new)? {
        return Ok(());
    }
    for device in aliases::device_names(transaction, new)? {
        for other in certificates::query::rows_of_device(transaction, &new.tenant, &device)? {
            link_if_possible(transaction, new, &other)?;
        }
    }
    Ok(())
}

fn link_if_possible(
    transaction: &mut CommandTransaction<'_>,
    candidate: &Certificate,
    lost: &Certificate,
) -> Result<(), Error> {
    let own = renewals::ancestry(transaction, &lost.id)?;
    if !own.is_uncertain
        || has_tag(&candidate.serial, Some(&lost.fingerprint))
        || !(has_tag(&lost.serial, Some(&candidate.fingerprint))
            || may_precede(transaction, candidate, &lost.serial, lost.not_before)?)
    {
        return Ok(());
    }
    if candidate.device == lost.device
        || own.other_predecessors.len() < POSSIBLE_PREDECESSORS_MAX
        || own.other_predecessors.contains(&candidate.id)
    {
        return Ok(ancestry::link_possible(transaction, std::slice::from_ref(candidate), lost)?);
    }
    let selector = Selector::Fingerprint(lost.fingerprint);
    let revoke = Transition::Revoke(RevocationReason::default());
    super::deny(transaction, selector, lost.status, revoke, REVOCATION_COMMENT)
}

/// Whether a certificate may have existed when one with this serial number and notBefore was issued.
fn may_precede(
    reader: &dyn Reader,
    certificate: &Certificate,
    serial: &Serial,
    not_before: Millis,
) -> Result<bool, ReadError> {
    if renewals::is_registered(reader, certificate)? {
        // X.509 times have a resolution of one second.
        return Ok(certificate.not_before <= not_before.plus(BACKDATED_MS + 1_000));
    }
    let positions = position_of(&certificate.serial).zip(position_of(serial));
    let is_older =
        certificate.not_before <= not_before || positions.is_some_and(|(own, other)| own.precedes(other));
    Ok(is_older && lineages::may_have_lost_successors(reader, certificate)?)
}
