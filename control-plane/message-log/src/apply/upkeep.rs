//! Commands from the leader and administrators. Each does a bounded amount of work, and reports whether more
//! remains.

use revoq_rows::{ReadError, Reader as _};

use super::{STEP, claims, discards, groups, publishing, queues, quotas, sessions, wills};
use crate::Outcome;
use crate::command::{Command, Purge};
use crate::entry::Process;
use crate::keys;
use crate::records::{NodeRow, PurgedRow, SessionRow};
use crate::transaction::Transaction;

/// How long a claim that was evaluated before its credential became invalid may remain in flight, in
/// milliseconds.
const PURGED_FOR: u64 = 24 * 3_600 * 1000;

pub(super) fn perform(
    transaction: &mut Transaction<'_>,
    command: &Command<'_>,
) -> Result<Outcome, ReadError> {
    match command {
        Command::Greet(process) => greet(transaction, *process),
        Command::Tick => tick(transaction),
        Command::Lost(process) => lose(transaction, process),
        Command::Purge(what) => purge(transaction, what),
        Command::Sweep(sweep) => queues::sweep(transaction, sweep),
        Command::Discard(discard) => discards::perform(transaction, discard),
        Command::Enable(rule) => {
            transaction.mark(keys::enabled(*rule));
            Ok(Outcome::Done)
        }
        Command::DecideWills(decisions) => wills::decide(transaction, decisions),
        Command::SetQuotas(limits) => quotas::set(transaction, limits),
        Command::SetTenantQuota { tenant, settings } => quotas::set_tenant(transaction, tenant, settings),
        Command::Evict(evict) => quotas::evict(transaction, evict),
        _ => Ok(Outcome::Unknown),
    }
}

/// Makes `process` the current process of its node. A process numbers its commands from 1. In-flight commands
/// of the previous process are ignored unless it is registered again. That happens when the stream of an
/// exited process opens late and briefly displaces the live one.
fn greet(transaction: &mut Transaction<'_>, process: Process) -> Result<Outcome, ReadError> {
    let key = keys::node(process.node);
    let known = transaction.row::<NodeRow>(&key)?;
    if known.is_none_or(|known| known.process != process) {
        let before = known.and_then(|known| known.before).filter(|(before, _)| *before == process);
        let last = before.map_or(0, |(_, last)| last);
        let before = known.map(|known| (known.process, known.last));
        transaction.put(key, &NodeRow { process, last, before });
    }
    Ok(Outcome::Done)
}

fn tick(transaction: &mut Transaction<'_>) -> Result<Outcome, ReadError> {
    let (from, to) = keys::due_before(transaction.time.saturating_add(1));
    let due = transaction.scan(&from, &to, STEP)?;
    for (key, _) in &due {
        let (what, at) = (keys::what_is_due(key), keys::due_at(key));
        transaction.delete(key.clone());
        match keys::table(what) {
            Some(b'S') => sessions::come_due(transaction, what, at)?,
            Some(b'W') => claims::come_due(transaction, what)?,
            Some(b'M') => queues::expire(transaction, what)?,
            Some(b'C') => groups::pass_on(transaction, what)?,
            Some(b'R') => publishing::expire(transaction, what, at)?,
            _ => transaction.delete(what.to_vec()),
        }
    }
    Ok(if due.len() == STEP { Outcome::More } else { Outcome::Done })
}

/// Marks the clients of a lost process as offline.
fn lose(transaction: &mut Transaction<'_>, process: &Process) -> Result<Outcome, ReadError> {
    let prefix = keys::held(process);
    let held = transaction.below(prefix.clone(), STEP)?;
    for (index, _) in &held {
        let key = &index[prefix.len()..];
        transaction.delete(index.clone());
        let session = transaction.row::<SessionRow>(key)?;
        if let Some(session) = session.filter(|session| session.holder.as_ref() == Some(process)) {
            sessions::go_away(transaction, key, session)?;
        }
    }
    Ok(if held.len() == STEP { Outcome::More } else { Outcome::Done })
}

/// Ends the sessions that used a credential, and rejects claims that were evaluated before it became invalid.
fn purge(transaction: &mut Transaction<'_>, purge: &Purge) -> Result<Outcome, ReadError> {
    remember(transaction, purge)?;
    let prefix = keys::used(&purge.fingerprint);
    let used = transaction.below(prefix.clone(), STEP)?;
    for (index, _) in &used {
        let key = &index[prefix.len()..];
        transaction.delete(index.clone());
        if let Some(mut session) = transaction.row::<SessionRow>(key)? {
            if !purge.publishes_wills {
                session.will = None;
            }
            sessions::end(transaction, key, &session)?;
        }
    }
    Ok(if used.len() == STEP { Outcome::More } else { Outcome::Done })
}

/// Records the latest revision that invalidated a credential.
fn remember(transaction: &mut Transaction<'_>, purge: &Purge) -> Result<(), ReadError> {
    let key = keys::purged(&purge.fingerprint);
    if let Some(before) = transaction.row::<PurgedRow>(&key)? {
        if before.revision >= purge.revision {
            return Ok(());
        }
        transaction.delete(keys::due(before.until, &key));
    }
    let until = transaction.time.saturating_add(PURGED_FOR);
    transaction.mark(keys::due(until, &key));
    transaction.put(key, &PurgedRow { revision: purge.revision, until });
    Ok(())
}
