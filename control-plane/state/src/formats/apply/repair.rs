//! The migration to format 3, which also repairs what earlier releases left inconsistent.
//!
//! It visits four tables once, [`REPAIR_MAX`] rows per command, so that a revocation never waits for long.
//! Every step is idempotent, and commands that run in between already write the new rows.
//!
//! | table | step |
//! |---|---|
//! | audit log | denies deleted certificates that a wrong clock had pruned; finds replays that may have missed certificates |
//! | authorities | queues external ones for linking; records compromised keys |
//! | certificates | recomputes the denial; records compromised keys; fills the new indexes |
//! | tokens | recomputes the denial |

use revoq_credentials::records::AuditTarget;
use revoq_credentials::{AuditEntry, Authority, Certificate, Denial, Selector, State, Token, Transition};
use revoq_rows::{ReadError, Reader, decode_row};

use super::incomplete;
use crate::command::Operation;
use crate::error::Error;
use crate::format::UpkeepRepairProgress;
use crate::lifecycle::authorities::links;
use crate::lifecycle::logins::jwt::removal;
use crate::lifecycle::logins::tokens;
use crate::lifecycle::revocation::{compromised, denials};
use crate::limits::REPAIR_MAX;
use crate::read::successor;
use crate::recovery::replay;
use crate::transaction::{CommandTransaction, OperationResult};
use crate::{audit, authorities, certificates, format, keys, lifecycle, logins, revocation, tenants};

/// In key order.
const TABLES: [[u8; 2]; 4] = [
    audit::keys::AUDIT,
    authorities::keys::AUTHORITIES,
    certificates::keys::CERTIFICATES,
    logins::keys::TOKENS,
];

pub(crate) fn step(transaction: &mut CommandTransaction<'_>) -> Result<OperationResult, Error> {
    denials::unprune(transaction)?;
    removal::resume(transaction)?;
    let mut repair = format::repair(transaction)?;
    if let Some(from) = repair.next.take() {
        repair.next = visit(transaction, &mut repair, from)?;
        transaction.put(keys::repair(), &repair);
        // Recomputing may have restored denials that were correctly pruned.
        denials::prune(transaction, REPAIR_MAX)?;
    }
    Ok(OperationResult {
        changed: 1,
        announce: !transaction.changes.is_empty(),
        ..OperationResult::default()
    })
}

/// Visits the next batch of rows and returns the key to resume from; `None` after the last row.
fn visit(
    transaction: &mut CommandTransaction<'_>,
    repair: &mut UpkeepRepairProgress,
    mut from: Vec<u8>,
) -> Result<Option<Vec<u8>>, ReadError> {
    let mut left = REPAIR_MAX;
    for table in TABLES {
        let (start, end) = revoq_rows::prefix(table.to_vec());
        if from >= end {
            continue;
        }
        from = from.max(start);
        for (key, bytes) in transaction.scan(&from, &end, left)? {
            match table {
                audit::keys::AUDIT => audit_entry(transaction, repair, &decode_row(&key, &bytes)?)?,
                authorities::keys::AUTHORITIES => authority(transaction, &decode_row(&key, &bytes)?)?,
                certificates::keys::CERTIFICATES => {
                    certificate(transaction, repair, decode_row(&key, &bytes)?)?;
                }
                _ => token(transaction, &decode_row(&key, &bytes)?)?,
            }
            from = successor(&key);
            left -= 1;
        }
        if left == 0 {
            return Ok(Some(from));
        }
    }
    Ok(None)
}

fn audit_entry(
    transaction: &mut CommandTransaction<'_>,
    repair: &mut UpkeepRepairProgress,
    entry: &AuditEntry,
) -> Result<(), ReadError> {
    repair.was_restored |= entry.action == "restore";
    if entry.record.is_some() {
        return Ok(());
    }
    if let Some(Operation::Recall { certificate }) = replay::operation_from_text(entry)
        && certificates::query::row_by_fingerprint(transaction, &certificate.fingerprint)?.is_none()
        && revocation::query::denied(transaction, &certificate.fingerprint)?.is_none()
    {
        let fingerprint = certificate.fingerprint;
        let not_after = certificate.not_after;
        let denial = Denial { fingerprint, state: State::Deleted, reason: None, not_after };
        denials::set(transaction, fingerprint, Some(denial))?;
    }
    // Refused entries count too: a selector that missed every certificate was refused.
    if repair.was_restored
        && let Some(
            Selector::Authority { tenant, .. } | Selector::IssuedBefore { tenant, authority: Some(_), .. },
        ) = replay::denial_from_text(entry)
    {
        repair.suspect_tenants.insert(tenant);
    }
    Ok(())
}

fn authority(transaction: &mut CommandTransaction<'_>, authority: &Authority) -> Result<(), ReadError> {
    if compromised::is_compromised(authority.status, true) {
        compromised::record_key(transaction, &authority.tenant, &authority.der)?;
    }
    links::queue(transaction, authority)
}

fn certificate(
    transaction: &mut CommandTransaction<'_>,
    repair: &UpkeepRepairProgress,
    certificate: Certificate,
) -> Result<(), ReadError> {
    let device = tenants::query::device_status(transaction, &certificate.tenant, &certificate.device)?;
    lifecycle::certificates::deny(transaction, &certificate, device)?;
    if certificate.status.state == State::Deleted {
        return Ok(());
    }
    links::index_by_time(transaction, &certificate)?;
    links::index_intermediates(transaction, &certificate)?;
    if incomplete::index_if_incomplete(transaction, &certificate)?
        && repair.suspect_tenants.contains(&certificate.tenant)
        && let Ok(suspended) = certificate.status.apply(Transition::Suspend)
    {
        let Certificate { id, tenant, device: name, status, .. } = &certificate;
        transaction
            .audit(format!("certificate {id} of device {tenant}/{name}"))
            .target(AuditTarget::device(tenant, name))
            .before(status.state.to_string())
            .after(suspended.state.to_string())
            .detail("restored without its issuer, and an authority was denied after the backup".to_owned());
        lifecycle::certificates::set_status(transaction, certificate, suspended, device)?;
    }
    Ok(())
}

fn token(transaction: &mut CommandTransaction<'_>, token: &Token) -> Result<(), ReadError> {
    let device = tenants::query::device_status(transaction, &token.tenant, &token.device)?;
    tokens::deny(transaction, token, device).map(drop)
}
