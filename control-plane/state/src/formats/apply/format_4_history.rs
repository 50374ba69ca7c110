//! The passes of the [migration to format 4](super::format_4) that derive denials for existing certificates.
//!
//! Earlier releases kept no rows about recoveries, deleted predecessors or past lease settings, so those come
//! from the audit log.

use revoq_credentials::lineage::HistoryGap;
use revoq_credentials::{
    AuditEntry, Authority, Certificate, Device, Feature, Fingerprint, FirstUse, Selector, State, Status,
    Transition,
};
use revoq_rows::{ReadError, decode_row};

use crate::certificates::NewCertificate;
use crate::certificates::query::renewals::succession;
use crate::certificates::renewal::{RenewalCommand, RenewalProof};
use crate::cluster::query::lease_settings::ReplacedSetting;
use crate::command::Operation;
use crate::formats::format_4::aliases;
use crate::formats::format_4::rules::{NEEDS_CONFIRMATION, keep_rule};
use crate::formats::keys;
use crate::formats::unrecorded_recovery::follows_gap;
use crate::lifecycle::certificates::{ancestry, lineages};
use crate::lifecycle::revocation::device_denials;
use crate::read::row;
use crate::recovery::apply::lost_certificates;
use crate::recovery::apply::lost_certificates::pending;
use crate::recovery::apply::restore::OPENING_DETAIL;
use crate::recovery::replay;
use crate::transaction::{CommandTransaction, RevisionTime};
use crate::{audit, authorities, certificates, lifecycle, recovery, tenants};

pub(super) fn audit_entry(
    transaction: &mut CommandTransaction<'_>,
    key: &[u8],
    bytes: &[u8],
) -> Result<(), ReadError> {
    let entry: AuditEntry = decode_row(key, bytes)?;
    if let Some(replaced) = replaced_setting(&entry) {
        transaction.put(replaced.row_key(), &replaced);
    }
    if follows_gap(transaction, &entry)? {
        let last = entry.number - 1;
        let from = lost_certificates::entry_time(transaction, last)?;
        lost_certificates::add_gap(
            transaction,
            HistoryGap::new(entry.revision, last, from, entry.time, true),
        )?;
    }
    if entry.action == "replay" && entry.detail.starts_with(OPENING_DETAIL) {
        lost_certificates::note_opening(
            transaction,
            RevisionTime { revision: entry.revision, time: entry.time },
        )?;
    }
    keep_replaced_rule(transaction, &entry)?;
    match operation(&entry) {
        Some(Operation::SetFirstUse { .. } | Operation::CreateAuthority { .. }) => {
            transaction.put(keys::audited(&Fingerprint::of(entry.subject.as_bytes())), &entry.number);
            Ok(())
        }
        Some(Operation::Transition { selector, transition, .. }) => {
            past_transition(transaction, &entry, &selector, transition)
        }
        Some(other) if transaction.uses(Feature::Renewal)? => {
            let Some((new, predecessor)) = added_certificate(other) else { return Ok(()) };
            match certificates::query::row_by_fingerprint(transaction, &new.fingerprint)? {
                Some(known) if known.status.state != State::Deleted => {
                    restore_predecessors(transaction, known, predecessor)?;
                }
                _ => transaction.put(keys::audited(&new.fingerprint), &entry.number),
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// The change of a lease setting that an entry records, if any.
fn replaced_setting(entry: &AuditEntry) -> Option<ReplacedSetting> {
    ReplacedSetting::new(entry.revision, entry.subject.strip_prefix("setting ")?, &entry.before)
        .filter(|_| entry.outcome == "ok" && entry.before != entry.after)
}

fn operation(entry: &AuditEntry) -> Option<Operation> {
    replay::action_for(entry).ok()?.operation
}

/// The audit entry that this pass has noted under a digest.
fn earlier_entry(
    transaction: &CommandTransaction<'_>,
    digest: &Fingerprint,
) -> Result<Option<AuditEntry>, ReadError> {
    let Some(number) = row(transaction, &keys::audited(digest))? else { return Ok(None) };
    row(transaction, &audit::keys::audit(number))
}

/// Keeps the first-use rule that an entry has replaced after a recovery. The record of the entry that set the rule is
/// exact. The text can be ambiguous or truncated, so without that record an operator must confirm the templates.
fn keep_replaced_rule(transaction: &mut CommandTransaction<'_>, entry: &AuditEntry) -> Result<(), ReadError> {
    if let Some((tenant, name)) = replay::authority_of_rule(entry)
        && follows_recovery(transaction, entry)?
        && let Some(authority) = row(transaction, &authorities::keys::authority(&tenant, &name))?
    {
        let earlier = earlier_entry(transaction, &Fingerprint::of(entry.subject.as_bytes()))?;
        let rule = match earlier.as_ref().and_then(operation) {
            Some(Operation::SetFirstUse { first_use, .. }) => first_use,
            Some(Operation::CreateAuthority { authority }) => authority.first_use,
            _ if entry.before == FirstUse::text(None) => None,
            _ => {
                transaction.put(keys::confirmed_rule(&tenant, &name), &NEEDS_CONFIRMATION);
                replay::rule_from_text(&entry.before)
            }
        };
        if rule.is_some() {
            keep_rule(transaction, &authority, rule.as_ref())?;
        }
    }
    Ok(())
}

fn follows_recovery(transaction: &CommandTransaction<'_>, entry: &AuditEntry) -> Result<bool, ReadError> {
    Ok(recovery::query::gaps(transaction)?.first().is_some_and(|gap| gap.revision < entry.revision))
}

fn past_transition(
    transaction: &mut CommandTransaction<'_>,
    entry: &AuditEntry,
    selector: &Selector,
    transition: Transition,
) -> Result<(), ReadError> {
    if !follows_recovery(transaction, entry)? {
        return Ok(());
    }
    if let (Selector::Authority { tenant, name }, Transition::Delete) = (selector, transition)
        && let Some(deleted) = row::<Authority>(transaction, &authorities::keys::authority(tenant, name))?
    {
        keep_rule(transaction, &deleted, deleted.first_use.as_ref())?;
    }
    let at = RevisionTime { revision: entry.revision, time: replay::original_time(entry) };
    if pending::note(transaction, selector, transition, at, entry.time)?
        && let Selector::Device { tenant, name } = selector
        && tenants::query::device(transaction, tenant, name)?.is_none()
        && let Ok(deleted) = Status::ACTIVE.apply(transition)
    {
        device_denials::set(transaction, tenant, name, deleted)?;
    }
    Ok(())
}

/// The certificate that a replayed operation adds, and its predecessor.
fn added_certificate(operation: Operation) -> Option<(Box<NewCertificate>, Option<Fingerprint>)> {
    match operation {
        Operation::Renewal {
            command: RenewalCommand::Restore { certificate, proof: RenewalProof::Certificate(old), .. },
        } => Some((certificate, Some(old))),
        Operation::Renewal { command: RenewalCommand::Restore { certificate, .. } }
        | Operation::RestoreCertificate { certificate, .. } => Some((certificate, None)),
        _ => None,
    }
}

/// Links a certificate to the predecessors that an earlier release forgot when they were deleted.
fn restore_predecessors(
    transaction: &mut CommandTransaction<'_>,
    mut successor: Certificate,
    mut next: Option<Fingerprint>,
) -> Result<(), ReadError> {
    while let Some(fingerprint) = next.take() {
        let entry = earlier_entry(transaction, &fingerprint)?;
        let audited = entry.and_then(|entry| Some((added_certificate(operation(&entry)?)?, entry.time)));
        let predecessor = match audited {
            Some(((old, earlier), issued)) if old.tenant == successor.tenant => {
                next = earlier;
                Some(lifecycle::certificates::restore_deleted(transaction, &old, issued)?)
            }
            // It may have been deleted and registered again.
            _ if succession(transaction, &successor.id)?.is_none() => {
                certificates::query::row_by_fingerprint(transaction, &fingerprint)?
                    .filter(|old| old.tenant == successor.tenant && old.status.state != State::Deleted)
            }
            _ => None,
        };
        let Some(predecessor) = predecessor else { break };
        ancestry::link(transaction, &predecessor, successor.id)?;
        successor = predecessor;
    }
    Ok(())
}

pub(super) fn certificate(
    transaction: &mut CommandTransaction<'_>,
    key: &[u8],
    bytes: &[u8],
) -> Result<(), ReadError> {
    let certificate: Certificate = decode_row(key, bytes)?;
    lineages::pass_on(transaction, &certificate)?;
    ancestry::refresh_successors(transaction, &certificate.id)?;
    aliases::migrate(transaction, &certificate)?;
    lost_certificates::mark_if_needed(transaction, &certificate)
}

pub(super) fn device(
    transaction: &mut CommandTransaction<'_>,
    key: &[u8],
    bytes: &[u8],
) -> Result<(), ReadError> {
    let Device { tenant, name, status, .. } = decode_row(key, bytes)?;
    device_denials::set(transaction, &tenant, &name, status)
}

pub(super) fn discard(
    transaction: &mut CommandTransaction<'_>,
    key: &[u8],
    _: &[u8],
) -> Result<(), ReadError> {
    transaction.delete(key.to_vec());
    Ok(())
}
