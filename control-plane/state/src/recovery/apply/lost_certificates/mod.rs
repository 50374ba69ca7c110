//! Certificates that were issued in a [gap](HistoryGap) of the cluster's history.
//!
//! Broker nodes reject such a certificate until it is marked as recorded. When a device presents one that has
//! no row, it gets one, with the denials that it would have received if the row had never been lost.

mod marker;
pub(crate) mod pending;
mod predecessors;
pub(crate) mod registrations;

use revoq_credentials::audit::CONTROL_PLANE_ACTOR;
use revoq_credentials::lineage::{
    BACKDATED_MS, HistoryGap, LineageChange, LineageId, gap_of_issue, position_of,
};
use revoq_credentials::{
    AuditEntry, Certificate, Denial, Fingerprint, Labels, Millis, Refusal, Revision, RevocationReason,
    Selector, State, Status, Transition, x509,
};
use revoq_rows::{ReadError, Reader};

use crate::certificates::NewCertificate;
use crate::certificates::query::renewals;
use crate::command::{Command, Operation};
use crate::error::Error;
use crate::lifecycle::certificates::{ancestry, lineages};
use crate::lifecycle::revocation::{compromised, denials, device_denials, transitions};
use crate::read::expect_found;
use crate::recovery::query::gaps;
use crate::recovery::{keys, query};
use crate::transaction::{CommandTransaction, OperationResult, RevisionTime};
use crate::{audit, authorities, certificates, format, lifecycle, read, revocation};
pub use marker::GapMarker;
use pending::Issuance;
use predecessors::Origin;
pub(crate) use predecessors::link_uncertain_successors;

/// Records that a recovery may have lost everything since the last audit entry.
pub(crate) fn begin_gap(transaction: &mut CommandTransaction<'_>) -> Result<(), ReadError> {
    let mut marker = GapMarker::new(transaction, transaction.revision, transaction.time)?;
    add_gap(transaction, marker.gap)?;
    while marker.mark_page(transaction)? {}
    if format::derives_denials(transaction)? { announce_gaps(transaction) } else { Ok(()) }
}

/// The time of an audit entry; zero if it was pruned.
pub(crate) fn entry_time(reader: &dyn Reader, number: u64) -> Result<Millis, ReadError> {
    let entry: Option<AuditEntry> = read::row(reader, &audit::keys::audit(number))?;
    Ok(entry.map_or(Millis(0), |entry| entry.time))
}

pub(crate) fn add_gap(transaction: &mut CommandTransaction<'_>, gap: HistoryGap) -> Result<(), ReadError> {
    let mut all = gaps(transaction)?;
    if let Err(position) = all.binary_search_by_key(&gap.revision, |known| known.revision) {
        all.insert(position, gap);
        transaction.put(keys::history_gaps(), &all);
    }
    Ok(())
}

/// Records that a restored cluster was opened at this revision and time.
pub(crate) fn note_opening(
    transaction: &mut CommandTransaction<'_>,
    RevisionTime { revision, time }: RevisionTime,
) -> Result<(), ReadError> {
    update_gaps(transaction, |gap| gap.opened = gap.opened.or((gap.revision < revision).then_some(time)))
}

/// Removes the gap of the recovery at `revision`, which lost nothing.
pub(crate) fn remove_gap(
    transaction: &mut CommandTransaction<'_>,
    revision: Revision,
) -> Result<(), ReadError> {
    let mut all = gaps(transaction)?;
    all.retain(|gap| gap.revision != revision);
    match all.is_empty() {
        true => transaction.delete(keys::history_gaps()),
        false => transaction.put(keys::history_gaps(), &all),
    }
    announce_gaps(transaction)
}

/// Ends the gaps at the transaction's time, which is confirmed.
pub(crate) fn end_gaps(transaction: &mut CommandTransaction<'_>) -> Result<(), ReadError> {
    let time = transaction.time;
    update_gaps(transaction, |gap| gap.confirmed = gap.confirmed.or(Some(time)))
}

fn update_gaps(
    transaction: &mut CommandTransaction<'_>,
    update: impl FnMut(&mut HistoryGap),
) -> Result<(), ReadError> {
    if !query::tracks_lost_certificates(transaction)? {
        return Ok(());
    }
    let mut all = gaps(transaction)?;
    all.iter_mut().for_each(update);
    transaction.put(keys::history_gaps(), &all);
    announce_gaps(transaction)
}

/// Puts the gaps into effect, once the migration has marked the certificates that have a row.
pub(crate) fn announce_gaps(transaction: &mut CommandTransaction<'_>) -> Result<(), ReadError> {
    if format::has_format_4(transaction)? {
        lineages::publish(transaction, LineageChange::Gaps(gaps(transaction)?))?;
    }
    Ok(())
}

/// Marks a certificate as recorded, if broker nodes would otherwise take it for a lost one.
pub(crate) fn mark_if_needed(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    let Certificate { tenant, device, serial, not_before, status, .. } = certificate;
    let gaps = gaps(transaction)?;
    if (gap_of_issue(&gaps, position_of(serial), *not_before).is_some()
        || device_denials::was_deleted(transaction, tenant, device)?)
        && status.state != State::Deleted
        && !renewals::is_registered(transaction, certificate)?
    {
        mark(transaction, certificate)?;
    }
    Ok(())
}

fn mark(transaction: &mut CommandTransaction<'_>, certificate: &Certificate) -> Result<bool, ReadError> {
    let lineage = renewals::ancestry(transaction, &certificate.id)?.lineage;
    lineages::set(transaction, certificate, lineage.or(Some(LineageId::EMPTY)))
}

/// Records a certificate whose signature by one of the tenant's issuing authorities the proposer has verified.
pub(crate) fn record(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCertificate,
) -> Result<OperationResult, Error> {
    lifecycle::certificates::check_fields(new)?;
    for fingerprint in
        [new.fingerprint].into_iter().chain(x509::twin(&new.der).map(|twin| Fingerprint::of(&twin)))
    {
        if let Some(known) = certificates::query::row_by_fingerprint(transaction, &fingerprint)? {
            return Ok(OperationResult::one_if(
                known.status.state != State::Deleted && mark(transaction, &known)?,
            ));
        }
        if revocation::query::denied(transaction, &fingerprint)?
            .is_some_and(|denial| denial.state >= State::Revoked)
        {
            return Ok(OperationResult::one_if(false));
        }
    }
    if new.not_after < revocation::query::horizon(transaction)? {
        return Err(
            Refusal::invalid("notAfter", &new.not_after, "it has passed; enrol the device again").into()
        );
    }
    let gap = gap_of_issue(&gaps(transaction)?, position_of(&new.serial), new.not_before);
    // The lost cluster's time may have been ahead.
    let latest = gap.and_then(|gap| gap.confirmed).unwrap_or(transaction.time);
    let issued = time_of_issue(transaction, new)?.min(latest);
    let origin = Origin::of(transaction, new, gap)?;
    let mut status = origin.initial_status(transaction, new, gap)?;
    let mut is_held = status.state == State::Suspended;
    let issuance = Issuance { time: issued, gap };
    for transition in pending::of_certificate(
        transaction,
        new,
        &new.device,
        &Labels::new(),
        issuance,
        origin.is_uncertain(),
        |_| false,
    )? {
        is_held = transition == Transition::Suspend || (is_held && transition != Transition::Reactivate);
        status = transitions::next(transaction, status, transition)?.unwrap_or(status);
    }
    match compromised::check(transaction, &new.tenant, &new.der) {
        Err(Error::Refused(_)) => {
            status = status.apply(Transition::Revoke(RevocationReason::KeyCompromise)).unwrap_or(status);
        }
        other => other?,
    }
    if status.state == State::Deleted {
        return Ok(record_deletion(transaction, new, status)?);
    }
    if is_held {
        ancestry::keep_hold(transaction, &new.id, status.reason)?;
    }
    let done = lifecycle::certificates::restore(transaction, new, status, issued)?;
    let certificate = certificates::query::row_by_id(transaction, &new.id)?;
    origin.link(transaction, &certificate, gap)?;
    mark(transaction, &certificate)?;
    Ok(done)
}

/// Denies what `selector` selects, unless its `status` rules that out. The audit entry is that of an operator's denial,
/// so a restore replays it.
pub(crate) fn deny(
    transaction: &mut CommandTransaction<'_>,
    selector: Selector,
    status: Status,
    transition: Transition,
    comment: &str,
) -> Result<(), Error> {
    if transitions::next(transaction, status, transition)?.is_err() {
        return Ok(());
    }
    let first_entry = transaction.entries.len();
    transitions::change(transaction, &selector, transition, comment)?;
    let operation = Operation::Transition { selector, transition, comment: comment.to_owned() };
    let command = Command::new(CONTROL_PLANE_ACTOR, transaction.time, operation);
    transaction.consequences.push((command, transaction.entries.split_off(first_entry)));
    Ok(())
}

/// The earliest time at which a certificate may have been issued.
fn time_of_issue(reader: &dyn Reader, new: &NewCertificate) -> Result<Millis, Error> {
    let authority =
        new.authority.as_ref().map(|name| authorities::query::authority(reader, &new.tenant, name));
    let issuing = authority.transpose()?.flatten().filter(|authority| authority.sealed_key.is_some());
    let issuing = expect_found(issuing, "issuing authority", &new.issuer_text)?;
    // A certificate is not backdated beyond the start of its authority.
    Ok(if new.not_before > issuing.not_before { new.not_before.plus(BACKDATED_MS) } else { new.not_before })
}

/// Denies a certificate without a row, which would bring back its deleted device.
fn record_deletion(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCertificate,
    Status { state, reason, .. }: Status,
) -> Result<OperationResult, ReadError> {
    let NewCertificate { fingerprint, not_after, .. } = *new;
    denials::set(transaction, fingerprint, Some(Denial { fingerprint, state, reason, not_after }))?;
    transaction
        .audit(new.subject())
        .after(state.to_string())
        .detail(format!("fingerprint {fingerprint}, until {not_after}"));
    Ok(OperationResult::one())
}
