//! Holds back the commands of connects and wills until the node has credit for them.
//!
//! Commands are applied in the order of their numbers. When a fleet leaves or returns, its commands must therefore
//! wait before they are numbered, or they would delay those of the connected clients.

use std::collections::{BTreeMap, VecDeque};

use crate::{CommandQueue, NodeToLeader, PLACEHOLDER_COMMAND, Position};

/// The share until the leader has sent one.
pub const DEFAULT_SHARE: usize = 64;
/// At most this many shares of confirmations wait, and older ones go without credit. The leader fires the wills of
/// a lost node outside the budget, and a returning client waits for the confirmation of its will.
const CONFIRMATION_SHARES_MAX: usize = 8;
/// The order in which credit is offered. A departure precedes each claim, so that connections cannot end faster than
/// their ends are reported. The two can cause a will and two presence events.
const TURNS: [Turn; 5] =
    [Turn::Confirmation, Turn::Confirmation, Turn::Confirmation, Turn::Departure, Turn::Claim];

/// The kinds of commands that need credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pacing {
    /// A claim of a client ID.
    Claim,
    /// One of the first commands of the connection with this claim.
    Connect(Position),
    /// The report that the connection with this claim was lost.
    Departure(Position),
    /// The confirmation of a will or an event.
    Confirmation,
}

#[derive(Clone, Copy)]
enum Turn {
    Confirmation,
    Departure,
    Claim,
}

/// The commands that wait for credit, as values of any type `C`. Connects that have started come before new ones.
///
/// # Contract
///
/// Call [`PacedCommands::send_due`] after every other change, and after every response.
///
/// A command uses one credit of the node's share from when it is numbered until it is applied. Its response may come
/// much later: the leader holds that of a claim until a will is confirmed, which needs credit too. But the response to
/// any command shows that all earlier ones are applied. While commands wait, a *probe* is therefore in flight: a
/// placeholder, whose response no leader holds. Credit is derived from the command numbers alone, so a new stream or
/// leader cannot lose any.
#[derive(Debug)]
pub struct PacedCommands<C> {
    share: usize,
    /// The numbers of the commands that use credit, in order.
    unapplied: VecDeque<u64>,
    /// The number of the latest probe.
    probe: u64,
    /// Departures for which a new connection waits.
    takeovers: VecDeque<C>,
    connects: BTreeMap<Position, VecDeque<C>>,
    confirmations: VecDeque<C>,
    departures: BTreeMap<Position, C>,
    claims: VecDeque<C>,
    /// An index into [`TURNS`].
    turn: usize,
}

impl<C> Default for PacedCommands<C> {
    fn default() -> PacedCommands<C> {
        PacedCommands {
            share: DEFAULT_SHARE,
            unapplied: VecDeque::new(),
            probe: 0,
            takeovers: VecDeque::new(),
            connects: BTreeMap::new(),
            confirmations: VecDeque::new(),
            departures: BTreeMap::new(),
            claims: VecDeque::new(),
            turn: 0,
        }
    }
}

impl<C> PacedCommands<C> {
    /// Requests a share on a stream that `queue` has just opened.
    pub fn request_share(&self, queue: &mut CommandQueue) {
        queue.send_item(&NodeToLeader::RequestCredit { is_waiting: !self.is_empty() });
    }

    /// Handles a [`crate::LeaderToNode::Share`].
    pub fn set_share(&mut self, share: usize) {
        self.share = share;
    }

    /// Adds a command.
    pub fn push(&mut self, pacing: Pacing, command: C) {
        match pacing {
            Pacing::Claim => self.claims.push_back(command),
            Pacing::Connect(claim) => self.connects.entry(claim).or_default().push_back(command),
            Pacing::Departure(claim) => _ = self.departures.insert(claim, command),
            Pacing::Confirmation => self.confirmations.push_back(command),
        }
    }

    /// Gives the next credit to the departure of this claim, if one waits.
    pub fn expedite_departure(&mut self, claim: Position) {
        self.takeovers.extend(self.departures.remove(&claim));
    }

    /// Removes the first commands of a connection, in order. The caller must send them before any later command of
    /// that connection.
    pub fn take_connect(&mut self, claim: Position) -> VecDeque<C> {
        self.connects.remove(&claim).unwrap_or_default()
    }

    /// Removes all commands, in an order in which they may be sent.
    pub fn take_all(&mut self) -> Vec<C> {
        std::iter::from_fn(|| self.pop()).collect()
    }

    /// Passes the commands that have credit to `send`, which must add each to the queue and return its number.
    pub fn send_due(&mut self, queue: &mut CommandQueue, mut send: impl FnMut(&mut CommandQueue, C) -> u64) {
        let applied = queue.last_answered();
        while self.unapplied.pop_front_if(|number| *number <= applied).is_some() {}
        while queue.has_room()
            && self.confirmations.len() > CONFIRMATION_SHARES_MAX * self.share
            && let Some(command) = self.confirmations.pop_front()
        {
            send(queue, command);
        }
        // The last credit is for the probe.
        while queue.has_room()
            && self.unapplied.len() + 1 < self.share
            && let Some(command) = self.pop()
        {
            self.unapplied.push_back(send(queue, command));
        }
        if self.probe <= applied && !self.is_empty() {
            self.probe = queue.push(PLACEHOLDER_COMMAND.to_vec());
            queue.send_item(&NodeToLeader::RequestCredit { is_waiting: true });
        }
    }

    /// Whether no command waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.takeovers.is_empty()
            && self.connects.is_empty()
            && self.confirmations.is_empty()
            && self.departures.is_empty()
            && self.claims.is_empty()
    }

    fn pop(&mut self) -> Option<C> {
        if self.is_empty() {
            return None;
        }
        if let Some(departure) = self.takeovers.pop_front() {
            return Some(departure);
        }
        if let Some(mut oldest) = self.connects.first_entry() {
            let command = oldest.get_mut().pop_front();
            if oldest.get().is_empty() {
                oldest.remove();
            }
            return command;
        }
        (0..TURNS.len()).find_map(|_| {
            self.turn = (self.turn + 1) % TURNS.len();
            match TURNS[self.turn] {
                Turn::Confirmation => self.confirmations.pop_front(),
                Turn::Departure => self.departures.pop_first().map(|(_, departure)| departure),
                Turn::Claim => self.claims.pop_front(),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send_due(paced: &mut PacedCommands<char>, queue: &mut CommandQueue) -> String {
        let mut sent = String::new();
        paced.send_due(queue, |queue, command| {
            sent.push(command);
            queue.push(vec![0])
        });
        sent
    }

    #[test]
    fn started_connects_come_first_and_no_kind_starves() {
        let mut paced = PacedCommands::default();
        for claim in (1..=3).map(Position) {
            paced.push(Pacing::Claim, 'c');
            paced.push(Pacing::Departure(claim), if claim == Position(3) { 't' } else { 'd' });
            (0..2).for_each(|_| paced.push(Pacing::Confirmation, 'w'));
        }
        "12".chars().for_each(|command| paced.push(Pacing::Connect(Position(9)), command));
        paced.expedite_departure(Position(3));
        assert_eq!(send_due(&mut paced, &mut CommandQueue::default()), "t12wwdcwwwdcwc");
    }

    #[test]
    fn claims_whose_responses_are_held_return_their_credit() {
        let mut paced = PacedCommands::default();
        let mut queue = CommandQueue::default();
        paced.set_share(4);
        (0..3).for_each(|_| paced.push(Pacing::Claim, 'c'));
        assert_eq!(send_due(&mut paced, &mut queue), "ccc");
        paced.push(Pacing::Confirmation, 'w');
        assert_eq!(send_due(&mut paced, &mut queue), "");
        assert_eq!(send_due(&mut paced, &mut queue), "");
        assert_eq!(queue.push(vec![0]), 5, "one probe is in flight");
        queue.handle_response(4);
        assert_eq!(send_due(&mut paced, &mut queue), "w");
    }

    #[test]
    fn confirmations_do_not_fall_far_behind() {
        let mut paced = PacedCommands::default();
        (0..1_000).for_each(|_| paced.push(Pacing::Confirmation, 'w'));
        send_due(&mut paced, &mut CommandQueue::default());
        assert!(paced.take_all().len() <= CONFIRMATION_SHARES_MAX * DEFAULT_SHARE);
    }
}
