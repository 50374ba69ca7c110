//! Applying an entry: the one place where the state changes.
//!
//! [`apply`] is a pure function of the rows, the index and the entry, so that all replicas come to the same rows. What it does
//! for an existing command changes only by a [`Rule`](crate::Rule): replicas of two releases apply the same log.

mod claims;
mod discards;
mod groups;
mod progress;
mod publishing;
mod queues;
mod sessions;
mod subscriptions;
mod upkeep;
mod wills;

use bytes::Bytes;
use minicbor::Decoder;
use revoq_rows::{ReadError, Write};

use crate::command::{FETCHED_MAX, GROUPS_MAX, Share, WILLS_MAX};
use crate::entry::{Batch, Entry, Process};
use crate::keys;
use crate::records::NodeRow;
use crate::transaction::Transaction;
use crate::{Command, Effect, Outcome, Position};

/// What an entry comes to.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The rows to write, in one batch, in key order.
    pub writes: Vec<Write>,
    /// What the leader is to act on once they are written, in order.
    pub effects: Vec<Effect>,
}

/// Rows that one step of the leader's commands looks at. What is left comes with the same command again.
const STEP: usize = 1000;
/// Positions that a command of the leader may need: its own, and one for each will that comes of it.
const PLACES_OF_STEP: u64 = STEP as u64 + 1;
const _: () = assert!(WILLS_MAX <= STEP, "each will that is published takes a position");
/// The same for a command of a broker node: it ends one session at most, has a message for shared subscriptions, or fetches some.
const PLACES_OF_COMMAND: u64 = 2 + if GROUPS_MAX > FETCHED_MAX { GROUPS_MAX } else { FETCHED_MAX } as u64;

/// Where a command comes from, and where it stands.
#[derive(Clone, Copy)]
struct Origin {
    process: Process,
    /// As its process counts.
    number: u64,
    position: Position,
}

/// Applies an entry. The writes are to be committed before the next one is applied; an error is the store's, and nothing was
/// applied. Bytes that are no entry change nothing.
///
/// # Errors
/// A row that cannot be read.
pub fn apply(reader: &dyn revoq_rows::Reader, index: u64, entry: &Bytes) -> Result<Applied, ReadError> {
    let Ok(parsed) = revoq_rows::decode::<Entry<'_>>(entry) else { return Ok(Applied::default()) };
    let mut transaction = Transaction::new(reader, index, &parsed);
    for batch in &parsed.batches {
        match batch.from {
            Some(process) => take(&mut transaction, entry, batch, process)?,
            None => take_own(&mut transaction, batch)?,
        }
    }
    let (writes, effects) = transaction.finish();
    Ok(Applied { writes, effects })
}

/// The commands of a broker node: each once, in order.
fn take(
    transaction: &mut Transaction<'_>,
    entry: &Bytes,
    batch: &Batch<'_>,
    to: Process,
) -> Result<(), ReadError> {
    let key = keys::node(to.node);
    // What a process sent that another one has replaced comes too late.
    let Some(mut node) = transaction.row::<NodeRow>(&key)?.filter(|node| node.process == to) else {
        return Ok(());
    };
    let mut decoder = Decoder::new(batch.commands);
    let mut number = batch.first;
    while decoder.position() < batch.commands.len() {
        if number > node.last + 1 || transaction.places() < PLACES_OF_COMMAND {
            transaction.effects.push(Effect::Gap { to, expected: node.last + 1 });
            break;
        }
        let Some(command) = next(&mut decoder) else { break };
        let origin = Origin { process: to, number, position: transaction.advance() };
        let (position, outcome) = match &command {
            None => (origin.position, Outcome::Unknown),
            Some(command) if number <= node.last => recall(transaction, entry, origin, command)?,
            Some(command) => (origin.position, perform(transaction, entry, origin, command)?),
        };
        node.last = node.last.max(number);
        transaction.effects.push(Effect::Answer { to: Some(to), number, position, outcome });
        number += 1;
    }
    transaction.put(key, &node);
    Ok(())
}

/// The next command; `Some(None)`: of a later release, or nonsense, but others may stand behind it.
#[expect(clippy::option_option, reason = "the end is no command that is not known")]
fn next<'b>(decoder: &mut Decoder<'b>) -> Option<Option<Command<'b>>> {
    let begin = decoder.position();
    if let Ok(command) = decoder.decode() {
        return Some(Some(command));
    }
    decoder.set_position(begin);
    decoder.skip().is_ok().then_some(None)
}

/// Commands of the leader and of administrators. Those for which the entry has no room left are to be sent again.
fn take_own(transaction: &mut Transaction<'_>, batch: &Batch<'_>) -> Result<(), ReadError> {
    let mut decoder = Decoder::new(batch.commands);
    let mut number = batch.first;
    while decoder.position() < batch.commands.len() {
        let Some(command) = next(&mut decoder) else { break };
        let (position, outcome) = if transaction.places() < PLACES_OF_STEP {
            (transaction.last(), Outcome::More)
        } else {
            let position = transaction.advance();
            let outcome = command.map(|command| upkeep::perform(transaction, &command)).transpose()?;
            (position, outcome.unwrap_or(Outcome::Unknown))
        };
        transaction.effects.push(Effect::Answer { to: None, number, position, outcome });
        number += 1;
    }
    Ok(())
}

fn perform(
    transaction: &mut Transaction<'_>,
    entry: &Bytes,
    origin: Origin,
    command: &Command<'_>,
) -> Result<Outcome, ReadError> {
    let position = origin.position;
    match command {
        Command::Claim(claim) => claims::claim(transaction, origin, claim),
        Command::Detach(detach) => claims::detach(transaction, detach),
        Command::Return { client, claim } => claims::give_back(transaction, origin.process, client, *claim),
        Command::Subscribe(subscribe) => subscriptions::subscribe(transaction, position, subscribe),
        Command::Unsubscribe { session, filter } => subscriptions::unsubscribe(transaction, session, filter),
        Command::Publish(publish) => publishing::publish(transaction, entry, position, publish),
        Command::Forget { session, packet_id } => progress::forget(transaction, session, *packet_id),
        Command::Sent { session, exchanges } => progress::sent(transaction, session, exchanges),
        Command::Received { session, packet_ids } => progress::received(transaction, session, packet_ids),
        Command::Progress { session, floor, finished, completed } => {
            progress::advance(transaction, session, *floor, finished, completed)
        }
        Command::Share(Share { tenant, message, groups }) => {
            publishing::share(transaction, tenant, Position::START, &entry.slice_ref(message), groups)
        }
        Command::Spoken(will) => {
            transaction.delete(keys::spoken(*will));
            Ok(Outcome::Done)
        }
        Command::Fetch(fetch) => subscriptions::fetch(transaction, position, fetch),
        Command::Greet(_)
        | Command::Tick
        | Command::Lost(_)
        | Command::Purge(_)
        | Command::Sweep(_)
        | Command::Discard(_)
        | Command::Enable(_)
        | Command::DecideWills(_) => Ok(Outcome::Unknown),
    }
}

/// A command that was applied before, and whose answer did not arrive: what came of it.
fn recall(
    transaction: &mut Transaction<'_>,
    entry: &Bytes,
    origin: Origin,
    command: &Command<'_>,
) -> Result<(Position, Outcome), ReadError> {
    let outcome = match command {
        Command::Claim(claim) => claims::recall(transaction, origin, claim)?,
        Command::Subscribe(subscribe) => subscriptions::recall(transaction, subscribe)?,
        Command::Unsubscribe { .. } => Outcome::Unsubscribed(true),
        Command::Share(_) => Outcome::Published(true),
        Command::Publish(publish) => {
            let position = publishing::recall(transaction, entry, publish)?;
            return Ok((position, Outcome::Published(true)));
        }
        _ => Outcome::Done,
    };
    Ok((origin.position, outcome))
}
