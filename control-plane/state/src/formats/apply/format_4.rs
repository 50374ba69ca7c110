//! The migration to format 4, which puts [`Feature::DerivedDenials`](revoq_credentials::Feature) in use.
//!
//! Each pass visits one table, [`REPAIR_MAX`] rows per command, so that a revocation never waits for long.
//! Commands that run in between already write the new rows, so every visit must be idempotent.

use revoq_credentials::NodeFence;
use revoq_credentials::records::node_fence::UNKNOWN_BROKERS;
use revoq_rows::{ReadError, Reader};

use super::{format_4_crls, format_4_history, format_4_jwts};
use crate::error::Error;
use crate::formats::keys;
use crate::formats::unknown_brokers::{are_declared_dead, may_be_hidden_by_pruning};
use crate::lifecycle::logins::jwt::removal;
use crate::lifecycle::revocation::exemptions;
use crate::limits::REPAIR_MAX;
use crate::read::successor;
use crate::recovery::apply::lost_certificates;
use crate::transaction::{CommandTransaction, OperationResult};
use crate::{audit, authorities, certificates, cluster, format, logins, revocation, tenants};

/// Migrates a row, given its key and value.
type Visit = fn(&mut CommandTransaction<'_>, &[u8], &[u8]) -> Result<(), ReadError>;

/// The stored progress counts these passes, so their order is part of the format.
const PASSES: &[([u8; 2], Visit)] = &[
    (audit::keys::AUDIT, format_4_history::audit_entry),
    (keys::AUDITED, format_4_history::discard),
    (keys::EXCHANGED, format_4_history::discard),
    (certificates::keys::CERTIFICATES, format_4_history::certificate),
    (tenants::keys::DEVICES, format_4_history::device),
    (revocation::keys::UNSEEN_SERIALS, format_4_crls::unseen_serial),
    (certificates::keys::CERTIFICATES, format_4_crls::certificate),
    (revocation::keys::CRL_SOURCES, format_4_crls::source),
    (authorities::keys::AUTHORITIES, format_4_crls::authority),
    (audit::keys::AUDIT, format_4_jwts::audit_entry),
    (keys::JWT_PAST_ISSUERS, format_4_jwts::past_issuer),
    (logins::keys::JWT_ISSUERS, format_4_jwts::issuer),
    (tenants::keys::TENANTS, removal::migrate_tenant),
];

pub(crate) fn step(
    transaction: &mut CommandTransaction<'_>,
    has_unknown_brokers: bool,
) -> Result<OperationResult, Error> {
    let mut progress = format::format_4_progress(transaction)?;
    if !format::derives_denials(transaction)? {
        progress.start = Some(transaction.revision);
        transaction.put(crate::keys::format_4(), &progress);
        exemptions::exempt_earlier_denials(transaction)?;
    }
    let mut left = REPAIR_MAX;
    while left > 0
        && let Some((table, visit)) = PASSES.get(progress.passes)
    {
        let (start, end) = revoq_rows::prefix(table.to_vec());
        for (key, bytes) in transaction.scan(&start.max(progress.next.clone()), &end, left)? {
            visit(transaction, &key, &bytes)?;
            progress.next = successor(&key);
            left -= 1;
        }
        if left > 0 {
            progress.passes += 1;
            progress.next = Vec::new();
        }
    }
    let completes = progress.end.is_none() && progress.passes == PASSES.len();
    if completes {
        progress.end = Some(transaction.revision);
    }
    transaction.put(crate::keys::format_4(), &progress);
    if completes && (has_unknown_brokers || may_be_hidden_by_pruning(transaction)?) {
        await_unknown_brokers(transaction)?;
    }
    lost_certificates::announce_gaps(transaction)?;
    Ok(OperationResult { announce: completes || !transaction.changes.is_empty(), ..OperationResult::one() })
}

/// Makes fences wait for a declaration, unless there is one.
fn await_unknown_brokers(transaction: &mut CommandTransaction<'_>) -> Result<(), ReadError> {
    if !are_declared_dead(transaction)? {
        transaction.put(
            cluster::keys::node_fence(UNKNOWN_BROKERS),
            &NodeFence::without_row(UNKNOWN_BROKERS, transaction.revision),
        );
    }
    Ok(())
}
