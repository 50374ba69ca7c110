//! Applies log entries. This is the only place where the state changes.
//!
//! [`apply`] is a pure function of the rows, the index and the entry, so all replicas compute the same rows.
//! Replicas of two releases apply the same log, so only a [`crate::UpgradeRule`] may change the behavior of
//! an existing command.

mod bridges;
mod claims;
mod copies;
mod discards;
mod disconnects;
mod ended_sessions;
mod events;
mod findings;
mod formats;
mod groups;
mod handovers;
mod maintenance;
mod offline_counts;
mod prefetch;
mod progress;
mod publishing;
mod queues;
mod quotas;
mod rejections;
mod session_space;
mod sessions;
mod set_aside;
mod subscriptions;
mod webhooks;
mod wills;

use bytes::Bytes;
use minicbor::Decoder;
use revoq_rows::{ReadError, Write};

use crate::command::{FETCHED_MAX, GROUPS_MAX, Session, WILLS_MAX};
use crate::entry::{CommandBatch, MessageLogEntry};
use crate::keys;
use crate::process::Process;
use crate::records::NodeRow;
use crate::transaction::{LogEntryTransaction, STEP_ROWS};
use crate::{Effect, LogCommand, Outcome, Position};
pub use prefetch::{is_worth_caching, is_written_once, prefetch};
use quotas::QueueRejectionHandling;

/// The result of applying an entry.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AppliedEntry {
    /// The rows to write, in one batch, in key order.
    pub writes: Vec<Write>,
    /// The effects for the leader to act on, in order, once the rows are written.
    pub effects: Vec<Effect>,
}

/// The positions that a leader command may need: its own, and one for each will that it fires.
const POSITIONS_PER_STEP: u64 = STEP_ROWS as u64 + 1;
const _: () = assert!(WILLS_MAX <= STEP_ROWS, "each published will needs a position");
/// The positions that a broker node's command may need. Such a command either ends at most one session, or
/// queues a message for shared subscriptions, or fetches retained messages.
const POSITIONS_PER_COMMAND: u64 = 2 + if GROUPS_MAX > FETCHED_MAX { GROUPS_MAX } else { FETCHED_MAX } as u64;

/// The sender and position of a command.
#[derive(Clone, Copy)]
struct CommandOrigin {
    process: Process,
    /// The sequence number that the process assigned.
    number: u64,
    position: Position,
}

/// Applies an entry. The caller must commit the writes before it applies the next entry.
///
/// # Errors
/// Fails if the store cannot read a row, or if the entry or one of its commands cannot be decoded. Nothing is applied in
/// that case.
pub fn apply(reader: &dyn revoq_rows::Reader, index: u64, entry: &Bytes) -> Result<AppliedEntry, ReadError> {
    let parsed: MessageLogEntry<'_> =
        revoq_rows::decode(entry).map_err(|error| ReadError::of_log_entry(index, &error))?;
    let mut transaction = LogEntryTransaction::new(reader, index, &parsed)?;
    for batch in &parsed.batches {
        match batch.from {
            Some(process) => apply_node_batch(&mut transaction, index, entry, batch, process)?,
            None => apply_leader_batch(&mut transaction, index, batch)?,
        }
    }
    events::publish_presence(&mut transaction)?;
    let (writes, effects) = transaction.finish();
    Ok(AppliedEntry { writes, effects })
}

/// Applies the commands of a broker node, each once and in order.
fn apply_node_batch(
    transaction: &mut LogEntryTransaction<'_>,
    index: u64,
    entry: &Bytes,
    batch: &CommandBatch<'_>,
    to: Process,
) -> Result<(), ReadError> {
    let key = keys::node(to.node);
    // Ignore late commands from a process that has been replaced.
    let Some(mut node) = transaction.row::<NodeRow>(&key)?.filter(|node| node.process == to) else {
        return Ok(());
    };
    let mut decoder = Decoder::new(batch.commands);
    let mut number = batch.first;
    let mut rejected = Vec::new();
    let mut verified = None;
    let rejected_before = (number <= node.last).then(|| rejections::of(transaction, to)).transpose()?;
    let was_rejected = |number| rejected_before.as_ref().is_some_and(|before| before.may_contain(number));
    while decoder.position() < batch.commands.len() {
        if number > node.last + 1 || transaction.positions_left() < POSITIONS_PER_COMMAND {
            transaction.effects.push(Effect::Gap { to, expected: node.last + 1 });
            break;
        }
        let command = next_command(&mut decoder).map_err(|error| ReadError::of_log_entry(index, &error))?;
        // The copy limit applies only to new commands. A command that was already applied copies nothing, and
        // the node would not resend it in response to a gap.
        if number > node.last
            && let Some(command) = &command
            && must_defer(transaction, command)?
        {
            transaction.effects.push(Effect::Gap { to, expected: number });
            break;
        }
        debug_assert!(rejected_before.is_some() || number == node.last + 1, "a new batch repeats no command");
        let origin = CommandOrigin { process: to, number, position: transaction.advance() };
        let (position, outcome) = match &command {
            None => (origin.position, Outcome::Unknown),
            Some(LogCommand::Publish(_)) if was_rejected(number) => (origin.position, Outcome::Full),
            Some(command) if number <= node.last => recover_outcome(transaction, entry, origin, command)?,
            Some(command) => (origin.position, perform(transaction, entry, origin, command, &mut verified)?),
        };
        if number > node.last && outcome == Outcome::Full && matches!(command, Some(LogCommand::Publish(_))) {
            rejected.push(number);
        }
        node.last = node.last.max(number);
        transaction.effects.push(Effect::Answer { to: Some(to), number, position, outcome });
        number += 1;
    }
    transaction.put(key, &node);
    rejections::record(transaction, to, &rejected)
}

/// Whether a command must wait for a later entry, because this one has no room for the copies that it may make.
fn must_defer(transaction: &LogEntryTransaction<'_>, command: &LogCommand<'_>) -> Result<bool, ReadError> {
    let (groups, routed) = match command {
        LogCommand::Publish(publish) => (&publish.groups, &publish.routed_groups),
        LogCommand::PublishShared(publish) if transaction.may_copy() => {
            (&publish.groups, &publish.routed_groups)
        }
        LogCommand::FetchRetained(_) | LogCommand::PublishShared(_) => return Ok(!transaction.may_copy()),
        _ => return Ok(false),
    };
    if (groups.len() > GROUPS_MAX || routed.is_some()) && !formats::truncates_groups(transaction)? {
        return Ok(!transaction.may_copy() || transaction.positions_left() <= POSITIONS_PER_STEP);
    }
    Ok(!groups.is_empty() && !transaction.may_copy())
}

/// Decodes the next command, or returns `None` for a [`PLACEHOLDER_COMMAND`](crate::PLACEHOLDER_COMMAND).
fn next_command<'b>(decoder: &mut Decoder<'b>) -> Result<Option<LogCommand<'b>>, minicbor::decode::Error> {
    decoder.decode()
}

/// Checks the commands of a broker node before they enter the log, where one that cannot be decoded would stop every replica.
///
/// # Errors
/// A command cannot be decoded.
pub fn check_commands(commands: &[u8]) -> Result<(), minicbor::decode::Error> {
    let mut decoder = Decoder::new(commands);
    while decoder.position() < commands.len() {
        next_command(&mut decoder)?;
    }
    Ok(())
}

/// Applies commands from the leader and administrators. Any that do not fit in the entry must be resubmitted.
fn apply_leader_batch(
    transaction: &mut LogEntryTransaction<'_>,
    index: u64,
    batch: &CommandBatch<'_>,
) -> Result<(), ReadError> {
    let mut decoder = Decoder::new(batch.commands);
    let mut number = batch.first;
    while decoder.position() < batch.commands.len() {
        let command = next_command(&mut decoder).map_err(|error| ReadError::of_log_entry(index, &error))?;
        let (position, outcome) = if transaction.positions_left() < POSITIONS_PER_STEP {
            (transaction.last(), Outcome::More)
        } else {
            let position = transaction.advance();
            transaction.step_rows = 0;
            let outcome = command.map(|command| maintenance::perform(transaction, &command)).transpose()?;
            (position, outcome.unwrap_or(Outcome::Unknown))
        };
        transaction.effects.push(Effect::Answer { to: None, number, position, outcome });
        number += 1;
    }
    Ok(())
}

/// Whether a leader command must leave its remaining items to another step, because earlier ones had many rows.
fn is_step_full(transaction: &LogEntryTransaction<'_>) -> Result<bool, ReadError> {
    Ok(transaction.step_rows >= STEP_ROWS && !formats::has_unbounded_steps(transaction)?)
}

/// Applies a new command of a broker node. For `verified`, see [`publishing::publish`].
fn perform<'b>(
    transaction: &mut LogEntryTransaction<'_>,
    entry: &Bytes,
    origin: CommandOrigin,
    command: &LogCommand<'b>,
    verified: &mut Option<Session<'b>>,
) -> Result<Outcome, ReadError> {
    if !matches!(command, LogCommand::Publish(_)) {
        *verified = None;
    }
    let position = origin.position;
    match command {
        _ if formats::is_unknown(transaction, command)? => Ok(Outcome::Unknown),
        LogCommand::Claim(claim) => claims::claim(transaction, origin, claim),
        LogCommand::ReplaceCredentials(replace) => claims::replace_credentials(transaction, replace),
        LogCommand::Detach(detach) => claims::detach(transaction, detach),
        LogCommand::Reattach { client, claim } => {
            claims::reattach(transaction, origin.process, client, *claim)
        }
        LogCommand::Subscribe(subscribe) => subscriptions::subscribe(transaction, position, subscribe),
        LogCommand::Unsubscribe { session, filter } => {
            subscriptions::unsubscribe(transaction, session, filter)
        }
        LogCommand::Publish(publish) => publishing::publish(transaction, entry, position, publish, verified),
        LogCommand::ReleasePacketId { session, packet_id } => {
            progress::release_packet_id(transaction, session, *packet_id)
        }
        LogCommand::Sent { session, exchanges } => progress::sent(transaction, session, exchanges),
        LogCommand::Received { session, packet_ids } => progress::received(transaction, session, packet_ids),
        LogCommand::Progress { session, floor, finished, completed } => {
            progress::advance(transaction, session, *floor, finished, completed)
        }
        LogCommand::PublishShared(publish) => publishing::publish_shared(transaction, entry, publish),
        LogCommand::ConfirmWill(will) => wills::confirm(transaction, *will),
        LogCommand::CopyInFlight(copy) => copies::store(transaction, copy),
        LogCommand::RemoveShared(remove) => groups::remove_message(transaction, remove),
        LogCommand::FetchRetained(fetch) => subscriptions::fetch(transaction, position, fetch),
        LogCommand::RegisterProcess(_)
        | LogCommand::Tick
        | LogCommand::ProcessLost(_)
        | LogCommand::Purge(_)
        | LogCommand::PurgeCredentials(_)
        | LogCommand::SetPurgeCursor(_)
        | LogCommand::CountSessions
        | LogCommand::Sweep(_)
        | LogCommand::SweepQueues(_)
        | LogCommand::Discard(_)
        | LogCommand::Enable(_)
        | LogCommand::DecideWills(_)
        | LogCommand::SetQuotas(_)
        | LogCommand::SetTenantQuota { .. }
        | LogCommand::EndTakeovers(_)
        | LogCommand::SetEvents { .. }
        | LogCommand::PublishEvents(_)
        | LogCommand::PublishFindings(_)
        | LogCommand::StoreFindings(_)
        | LogCommand::Webhook(_)
        | LogCommand::Evict(_) => Ok(Outcome::Unknown),
    }
}

/// Reconstructs the outcome of a command that was already applied, but whose response was lost.
fn recover_outcome(
    transaction: &mut LogEntryTransaction<'_>,
    entry: &Bytes,
    origin: CommandOrigin,
    command: &LogCommand<'_>,
) -> Result<(Position, Outcome), ReadError> {
    let outcome = match command {
        LogCommand::Claim(claim) => claims::recover_outcome(transaction, origin, claim)?,
        LogCommand::Subscribe(subscribe) => subscriptions::recover_outcome(transaction, subscribe)?,
        LogCommand::ReplaceCredentials(replace) => claims::recover_replacement(transaction, replace)?,
        LogCommand::Unsubscribe { .. } => Outcome::Unsubscribed(true),
        LogCommand::PublishShared(_) => Outcome::Published(true),
        LogCommand::Publish(publish) => {
            let position = publishing::recover_position(transaction, entry, origin.position, publish)?;
            return Ok((position, Outcome::Published(true)));
        }
        _ => Outcome::Done,
    };
    Ok((origin.position, outcome))
}
