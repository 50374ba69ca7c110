//! Commands from the leader and administrators. Each does a bounded amount of work, and reports whether more
//! remains.

use revoq_rows::{ReadError, Reader as _};

use super::{
    STEP_ROWS, claims, discards, disconnects, ended_sessions, events, formats, groups, is_step_full,
    publishing, queues, quotas, sessions, wills,
};
use crate::command::{LogCommand, PurgeCredentialCommand};
use crate::process::Process;
use crate::records::{NodeRow, PurgedCredentialRow, SessionRow};
use crate::transaction::LogEntryTransaction;
use crate::{MAINTENANCE_BATCH_MAX, Outcome, keys};

/// How long a claim may remain in flight, in milliseconds, if it was evaluated before its credential became
/// invalid.
const PURGE_RETENTION_MS: u64 = 24 * 3_600 * 1000;

pub(super) fn perform(
    transaction: &mut LogEntryTransaction<'_>,
    command: &LogCommand<'_>,
) -> Result<Outcome, ReadError> {
    match command {
        _ if formats::is_unknown(transaction, command)? => Ok(Outcome::Unknown),
        LogCommand::RegisterProcess(process) => register_process(transaction, *process),
        LogCommand::Tick => tick(transaction),
        LogCommand::ProcessLost(process) => handle_process_lost(transaction, process),
        LogCommand::Purge(target) => step(transaction, std::slice::from_ref(target), purge),
        LogCommand::Sweep(sweep) => step(transaction, std::slice::from_ref(sweep), queues::sweep),
        LogCommand::PurgeCredentials(targets) => step(transaction, targets, purge),
        LogCommand::SweepQueues(sweeps) => step(transaction, sweeps, queues::sweep),
        LogCommand::SetPurgeCursor(cursor) => {
            transaction.put(keys::purge_cursor(), cursor);
            Ok(Outcome::Done)
        }
        LogCommand::CountSessions => formats::session_counts::count_existing(transaction),
        LogCommand::Discard(discard) => discards::perform(transaction, discard),
        LogCommand::Enable(rule) => {
            transaction.enable(*rule);
            Ok(Outcome::Done)
        }
        LogCommand::DecideWills(decisions) => wills::decide(transaction, decisions),
        LogCommand::SetQuotas(limits) => {
            transaction.set_quotas(*limits);
            Ok(Outcome::Done)
        }
        LogCommand::SetTenantQuota { tenant, settings } if keys::is_tenant(tenant) => {
            transaction.set_quota_settings(tenant, *settings);
            Ok(Outcome::Done)
        }
        LogCommand::Webhook(command) => super::webhooks::perform(transaction, command),
        LogCommand::Evict(evict) => quotas::evict(transaction, evict),
        LogCommand::EndTakeovers(takeovers) => claims::end_takeovers(transaction, takeovers),
        LogCommand::SetEvents { tenant, is_enabled } => {
            transaction.set_events(tenant, *is_enabled);
            Ok(Outcome::Done)
        }
        LogCommand::PublishEvents(batch) => events::publish_batch(transaction, batch),
        LogCommand::PublishFindings(findings) => events::publish_findings(transaction, findings),
        LogCommand::StoreFindings(findings) => super::findings::store(transaction, findings),
        _ => Ok(Outcome::Unknown),
    }
}

/// Processes the items of a batch, up to [`STEP_ROWS`] rows in total. `process` takes the number of rows that
/// it may process, and returns the number that it has processed, or all of them if it has filled the step.
fn step<T>(
    transaction: &mut LogEntryTransaction<'_>,
    items: &[T],
    process: impl Fn(&mut LogEntryTransaction<'_>, &T, usize) -> Result<usize, ReadError>,
) -> Result<Outcome, ReadError> {
    if items.len() > MAINTENANCE_BATCH_MAX {
        return Ok(Outcome::Unknown);
    }
    let mut room = STEP_ROWS;
    for item in items {
        room -= process(transaction, item, room)?;
        if room == 0 {
            return Ok(Outcome::More);
        }
    }
    Ok(Outcome::Done)
}

/// Makes `process` the current process of its node. A process numbers its commands from 1. In-flight commands
/// of the previous process are ignored unless the previous process is registered again. It is registered
/// again when the stream of an exited process opens late and briefly displaces the live process.
fn register_process(
    transaction: &mut LogEntryTransaction<'_>,
    process: Process,
) -> Result<Outcome, ReadError> {
    let key = keys::node(process.node);
    let known = transaction.row::<NodeRow>(&key)?;
    if known.is_none_or(|known| known.process != process) {
        let before = known.and_then(|known| known.previous).filter(|(before, _)| *before == process);
        let last = before.map_or(0, |(_, last)| last);
        let before = known.map(|known| (known.process, known.last));
        transaction.put(key, &NodeRow { process, last, previous: before });
    }
    Ok(Outcome::Done)
}

fn tick(transaction: &mut LogEntryTransaction<'_>) -> Result<Outcome, ReadError> {
    let (from, to) = keys::timers_before(transaction.time.saturating_add(1));
    let due = transaction.scan(&from, &to, STEP_ROWS)?;
    for (key, _) in &due {
        let target = keys::timer_target(key);
        let at = keys::timer_time(key);
        transaction.delete(key.clone());
        match keys::table(target) {
            Some(b'S') => sessions::handle_timer(transaction, target, at)?,
            Some(b'W') => claims::handle_timer(transaction, target)?,
            Some(b'E') => events::handle_timer(transaction, target)?,
            Some(b'M') => queues::expire(transaction, target)?,
            Some(b'C') => groups::redistribute(transaction, target)?,
            Some(b'R') => publishing::expire(transaction, target, at)?,
            // A purged credential has this letter too, but no tenant.
            Some(b'Z') if keys::tenant(target).is_ok() => ended_sessions::handle_timer(transaction, target)?,
            _ => transaction.delete(target.to_vec()),
        }
        if is_step_full(transaction)? {
            return Ok(Outcome::More);
        }
    }
    // The removal of an ended session's rows must not pause until the next tick.
    let is_due_again = transaction.step_rows > 0
        && !formats::has_unbounded_steps(transaction)?
        && crate::query::is_due(transaction, transaction.time)?;
    Ok(if due.len() == STEP_ROWS || is_due_again { Outcome::More } else { Outcome::Done })
}

/// Marks the clients of a lost process as offline.
fn handle_process_lost(
    transaction: &mut LogEntryTransaction<'_>,
    process: &Process,
) -> Result<Outcome, ReadError> {
    let prefix = keys::held(process);
    let held = transaction.scan_prefix(prefix.clone(), STEP_ROWS)?;
    for (index, _) in &held {
        let key = &index[prefix.len()..];
        transaction.delete(index.clone());
        let session = transaction.row::<SessionRow>(key)?;
        if let Some(mut session) = session.filter(|session| session.holder.as_ref() == Some(process)) {
            disconnects::record(transaction, key, &mut session, "node_lost", None)?;
            sessions::go_offline(transaction, key, session)?;
        }
        if is_step_full(transaction)? {
            return Ok(Outcome::More);
        }
    }
    Ok(if held.len() == STEP_ROWS { Outcome::More } else { Outcome::Done })
}

/// Ends the sessions that used a credential, and rejects claims that were evaluated before it became invalid.
fn purge(
    transaction: &mut LogEntryTransaction<'_>,
    purge: &PurgeCredentialCommand,
    room: usize,
) -> Result<usize, ReadError> {
    record_purge(transaction, purge)?;
    let prefix = keys::credential_sessions(&purge.fingerprint);
    let used = transaction.scan_prefix(prefix.clone(), room)?;
    for (index, _) in &used {
        let key = &index[prefix.len()..];
        transaction.delete(index.clone());
        if let Some(mut session) = transaction.row::<SessionRow>(key)? {
            if session.holder.is_some() {
                disconnects::record(transaction, key, &mut session, "denied", None)?;
            }
            if !purge.publishes_wills {
                session.will = None;
            }
            sessions::end(transaction, key, &session)?;
        }
        if is_step_full(transaction)? {
            return Ok(room);
        }
    }
    Ok(used.len())
}

/// Records the latest revision that invalidated a credential.
fn record_purge(
    transaction: &mut LogEntryTransaction<'_>,
    purge: &PurgeCredentialCommand,
) -> Result<(), ReadError> {
    let key = keys::purged(&purge.fingerprint);
    if let Some(before) = transaction.row::<PurgedCredentialRow>(&key)? {
        if before.revision >= purge.revision {
            return Ok(());
        }
        transaction.delete(keys::timer(before.until, &key));
    }
    let until = transaction.time.saturating_add(PURGE_RETENTION_MS);
    transaction.mark(keys::timer(until, &key));
    transaction.put(key, &PurgedCredentialRow { revision: purge.revision, until });
    Ok(())
}
