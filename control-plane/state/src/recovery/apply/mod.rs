//! Begins [epochs](crate::recovery::epoch), and applies the steps of a recovery.

mod lossless;
pub(crate) mod lost_certificates;
pub(crate) mod restore;

use revoq_credentials::records::AuditHead;
use revoq_credentials::records::node_fence::UNKNOWN_BROKERS;
use revoq_credentials::{
    AuditEntry, Denial, Fingerprint, NodeFence, NodeFencing, Refusal, Revision, State, Status, Transition,
};
use revoq_rows::ReadError;

use super::command::RecoveryStep;
use super::epoch::Epoch;
use super::rows::{RestoreState, RestoredArchive};
use super::{epoch, keys};
use crate::cluster::apply::nodes;
use crate::command::Operation;
use crate::error::Error;
use crate::lifecycle::certificates::enrolment_tokens;
use crate::lifecycle::logins::jwt::identities;
use crate::lifecycle::revocation::denials;
use crate::logins::query::jwt;
use crate::revocation::query::crls;
use crate::transaction::{CommandTransaction, OperationResult};
use crate::{audit, cluster, lifecycle, read, revocation, sso, tenants};

pub(crate) fn step(txn: &mut CommandTransaction<'_>, step: &RecoveryStep) -> Result<OperationResult, Error> {
    let detail = match step {
        RecoveryStep::Force { kept } => return force(txn, *kept),
        RecoveryStep::Deny(denial) => {
            deny(txn, denial)?;
            Some(format!("{} in the lost history", denial.state))
        }
        RecoveryStep::AwaitCrl(tenant, source) => {
            let source = crls::expect_source(txn, tenant, source)?;
            lifecycle::revocation::crls::await_reload_of(txn, source)?;
            Some("a lost list had CA certificates on hold: load the current list".to_owned())
        }
        RecoveryStep::Announce(intermediate) => {
            lifecycle::revocation::crls::learn_from_recovery(txn, intermediate)?;
            Some("known in the lost history".to_owned())
        }
        RecoveryStep::NoteReport { repeated, failed } => {
            update(txn, |old| Epoch {
                repeated: old.repeated + repeated,
                failed: old.failed + failed,
                ..old
            })?;
            Some(format!("{repeated} lost denials repeated, {failed} failed"))
        }
        RecoveryStep::NoteCertificate(id, fingerprint) => {
            txn.put(keys::lost_certificate_id(id), fingerprint);
            None
        }
        RecoveryStep::NoteReplay(lost_log) => {
            update(txn, |old| Epoch { lost_log: *lost_log, ..old })?;
            lost_log.is_none().then(|| "the forced recovery is finished".to_owned())
        }
        RecoveryStep::ConfirmTime if epoch::awaits_confirmed_time(txn)? => {
            lost_certificates::end_gaps(txn)?;
            Some("the lost history ended before this time".to_owned())
        }
        RecoveryStep::ConfirmTime => None,
        RecoveryStep::OpenWithoutLoss => Some(lossless::open(txn)?),
    };
    let Some(detail) = detail else { return Ok(OperationResult::default()) };
    txn.audit(Operation::from(step.clone()).subject()).detail(detail);
    Ok(OperationResult::one())
}

/// Begins an epoch at the transaction's revision. Every recovery calls this; a forced one has a `lost_log`,
/// and a restore with segments has an `archive`.
pub(super) fn begin_epoch(
    transaction: &mut CommandTransaction<'_>,
    kept: Revision,
    lost_log: Option<RestoreState>,
    archive: Option<RestoredArchive>,
) -> Result<(), Error> {
    let first = transaction.revision;
    let time = transaction.time;
    let is_forced = lost_log.is_some();
    let last_entry = audit::query::audit_head(transaction)?.map_or(0, |head| head.number);
    let epoch = Epoch { first, kept, time, last_entry, is_forced, lost_log, repeated: 0, failed: 0, archive };
    transaction.put(keys::epoch(first), &epoch);
    lossless::save(transaction)?;
    lost_certificates::begin_gap(transaction)?;
    // These may have been used up, deleted or ended in the lost history.
    enrolment_tokens::remove_all(transaction)?;
    for token in cluster::query::join_tokens(transaction)?.iter().filter(|token| token.uses_left.is_some()) {
        nodes::remove_token(transaction, token)?;
    }
    for sign_in in cluster::query::sign_ins(transaction)? {
        transaction.delete(cluster::keys::sign_in(&sign_in.fingerprint));
    }
    sso::apply::end_sessions(transaction, None, |_| true)?;
    Ok(await_lost_leases(transaction, kept, epoch.has_unknown_tail())?)
}

/// Makes fences wait for the nodes that may have joined or returned in the lost history.
fn await_lost_leases(
    transaction: &mut CommandTransaction<'_>,
    kept: Revision,
    has_unknown_tail: bool,
) -> Result<(), ReadError> {
    let revision = transaction.revision;
    let earlier = cluster::query::node_fence(transaction, UNKNOWN_BROKERS)?;
    let unknown = earlier.filter(|row| row.state == NodeFencing::Pending).unwrap_or_else(|| NodeFence {
        joined: Some(kept),
        ..NodeFence::without_row(UNKNOWN_BROKERS, revision)
    });
    // Only the replay after a restore repeats the lost settings. See `NodeFence::has_unknown_terms`.
    let unknown = NodeFence { joined: unknown.joined.filter(|_| !has_unknown_tail), ..unknown };
    let members = cluster::query::node_fences(transaction)?.into_iter().filter(|row| !row.is_removed);
    for row in members.chain([unknown]) {
        let pending = NodeFence { state: NodeFencing::Pending, revision, ..row };
        transaction.put(cluster::keys::node_fence(pending.node), &pending);
    }
    Ok(())
}

fn force(transaction: &mut CommandTransaction<'_>, kept: Revision) -> Result<OperationResult, Error> {
    // The survivor's uncommitted entries may differ from those that the lost replicas committed.
    let mut replayed =
        audit::query::audit_head(transaction)?.unwrap_or(audit::query::audit_pruned(transaction)?);
    let mut is_repeated = false;
    while let Some(entry) = read::row::<AuditEntry>(transaction, &audit::keys::audit(replayed.number))? {
        if entry.revision <= kept {
            is_repeated = transaction.exists(&keys::epoch(entry.revision))?;
            break;
        }
        replayed = AuditHead { number: entry.number - 1, hash: entry.previous_hash };
    }
    // A recovery that was interrupted and runs again has lost nothing more.
    let interrupted = epoch::current(transaction)?.and_then(|epoch| epoch.lost_log).filter(|_| is_repeated);
    let lost_log = RestoreState { revision: kept, time: transaction.time, replayed, progress: None };
    transaction.audit("cluster".to_owned()).detail(format!("changes after revision {kept} may be lost"));
    begin_epoch(transaction, kept, interrupted.or(Some(lost_log)), None)?;
    Ok(OperationResult::one())
}

fn update(
    transaction: &mut CommandTransaction<'_>,
    change: impl FnOnce(Epoch) -> Epoch,
) -> Result<(), Error> {
    let refusal = || Refusal::precondition("the cluster", "was never recovered", "nothing was lost");
    let epoch = change(epoch::current(transaction)?.ok_or_else(refusal)?);
    transaction.put(keys::epoch(epoch.first), &epoch);
    Ok(())
}

fn deny(transaction: &mut CommandTransaction<'_>, denial: &Denial) -> Result<(), ReadError> {
    let fingerprint = denial.fingerprint;
    if let Some(identity) = jwt::identity_by_fingerprint(transaction, &fingerprint)? {
        let transition = if denial.state == State::Deleted { Transition::Delete } else { transition(denial) };
        let status = identity.status.apply(transition).unwrap_or(identity.status);
        let device = tenants::query::device_status(transaction, &identity.tenant, &identity.device)?;
        return identities::set_status(transaction, identity, status, device);
    }
    if revocation::query::denied(transaction, &fingerprint)?.is_none_or(|own| own.state < denial.state) {
        // The fingerprint may be that of a revoked JWT ID, whose lost row would have outlived the denial.
        let denial = Denial { not_after: denials::NEVER_EXPIRES, ..*denial };
        transaction.put(keys::lost_denial(&fingerprint), &denial);
        denials::set(transaction, fingerprint, Some(denial))?;
    }
    Ok(())
}

/// A row cannot begin as deleted, so a deletion becomes a revocation.
fn transition(denial: &Denial) -> Transition {
    if denial.state == State::Suspended {
        Transition::Suspend
    } else {
        Transition::Revoke(denial.reason.unwrap_or_default())
    }
}

/// The status of a credential's new row. It takes over a denial that was repeated while there was no row.
pub(crate) fn take_lost_denial(
    transaction: &mut CommandTransaction<'_>,
    fingerprint: &Fingerprint,
    status: Status,
) -> Result<Status, ReadError> {
    let key = keys::lost_denial(fingerprint);
    let Some(denial) = read::row::<Denial>(transaction, &key)? else { return Ok(status) };
    transaction.delete(key);
    Ok(status.apply(transition(&denial)).unwrap_or(status))
}
