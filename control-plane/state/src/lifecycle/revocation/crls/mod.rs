//! Applies the commands about [revocation lists](crate::revocation::crl).
//!
//! Entries and certificates can arrive in either order. [`entries`] matches new entries against the known
//! certificates, and [`registrations`] matches new certificates against the stored entries. Both verify the
//! signature of a certificate whose issuer name and serial number match, because a proposer cannot know
//! about concurrent registrations.

pub(crate) mod entries;
pub(crate) mod issuers;
mod registrations;
pub(crate) mod sources;
pub(crate) mod unseen;

use revoq_credentials::{CrlSourceName, Feature, TenantName};

use crate::error::Error;
use crate::revocation::crl::CrlStep;
use crate::revocation::query::crls::{check_unchanged, expect_source};
use crate::revocation::query::suspensions::parts;
use crate::transaction::{CommandTransaction, OperationResult};
pub(crate) use entries::forget_certificate;
pub(crate) use issuers::{learn_from_recovery, learn_from_registration, of_lost_registration};
pub(crate) use registrations::{admit_authority, check_certificate, match_certificate};
pub(crate) use sources::{await_reload, await_reload_of, cancel_reload};

pub(crate) fn step(
    txn: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &CrlSourceName,
    step: &CrlStep,
) -> Result<OperationResult, Error> {
    let source = expect_source(txn, tenant, name);
    let mut done = match step {
        CrlStep::Configure { config } => sources::configure(txn, tenant, name, config)?,
        CrlStep::Reset {} => sources::reset(txn, source?)?,
        CrlStep::Remove {} => sources::remove(txn, source?)?,
        CrlStep::RecordFailure { problem } => sources::record_failure(txn, source?, problem.as_deref())?,
        CrlStep::Begin { header, entries } => sources::begin(txn, source?, header, *entries)?,
        CrlStep::Write { begun, batch } => entries::write(txn, source?, *begun, batch)?,
        CrlStep::Finish { begun, entries } => sources::finish(txn, source?, *begun, *entries)?,
        CrlStep::UpdateLockout {} => sources::update_lockout(txn, source?)?,
        CrlStep::Sweep { id } => entries::sweep(txn, *id)?,
        CrlStep::Expect { version } => sources::expect(txn, source?, *version)?,
        CrlStep::Recall { batch } => entries::recall(txn, source?, batch)?,
        CrlStep::Rematch { from, to, batch } => entries::rematch(txn, source?, *from, *to, batch)?,
        CrlStep::DescribeScope { scope } => sources::describe_scope(txn, source?, scope)?,
        CrlStep::IfUnchanged { configured, step } => {
            check_unchanged(txn, tenant, name, *configured, step)?;
            return self::step(txn, tenant, name, step);
        }
    };
    note_record(txn, step);
    done.announce |= !txn.changes.is_empty();
    // The fence of an import counts the sessions that its batches have cut.
    let import = match step {
        CrlStep::Write { begun, .. } if !txn.changes.is_empty() => Some(begun.0),
        CrlStep::Finish { begun, .. } if !parts(txn, tenant, begun.0)?.is_empty() => Some(begun.0),
        _ => None,
    };
    if let Some(import) = import
        && txn.uses(Feature::Format8)?
    {
        super::suspensions::note_part(txn, tenant, import, &done)?;
    }
    Ok(done)
}

/// Adds the digest of a step's record to the audit entry that will carry the record.
fn note_record(txn: &mut CommandTransaction<'_>, step: &CrlStep) {
    if let Some(first) = txn.entries.first_mut()
        && let Some(record) = step.for_replay()
    {
        first.detail = format!("{}; record {}", first.detail, record.digest());
    }
}
