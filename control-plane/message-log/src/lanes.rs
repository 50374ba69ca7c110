//! Bounds the work that each tenant has in the log, before its commands are numbered.
//!
//! `apply` cannot yield, and a node's commands are applied in the order of their numbers. A command therefore waits
//! for all [work](LogCommand::work) that was numbered before it.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

use crate::{CommandQueue, LogCommand, PLACEHOLDER_COMMAND};

/// The work that the tenants of a broker node may have in flight to the message log, in equal parts. A message counts 1
/// for each shared subscription beyond its first and for each 2 KiB of each copy, and a subscription 4. A tenant may always have one command in flight.
/// Further commands wait, which counts as `log_work`. A cluster's only tenant has no such limit.
///
/// It takes a few milliseconds to apply.
pub const WORK_MAX: usize = 512; // limit: waiting
/// The work of adding or removing a subscription, which may search for retained messages.
const SUBSCRIPTION_WORK: usize = 4;
/// The bytes of a message that take as long to replicate and store as one unit of work takes to apply.
const BYTES_PER_WORK: usize = 2 * 1024;
/// The number of messages in a session's report that make one unit of work. Most cost only a read.
const REPORTED_PER_WORK: usize = 16;
/// A session with at most this many shared subscriptions connects and disconnects like any other.
const ORDINARY_GROUPS: usize = 8;

/// The work of connecting or disconnecting a persistent session with this many shared subscriptions.
#[must_use]
pub fn session_work(groups: usize) -> usize {
    groups.saturating_sub(ORDINARY_GROUPS)
}

impl<'b> LogCommand<'b> {
    /// Estimates the work of applying a broker node's command beyond that of an ordinary one, whose number in flight is
    /// limited anyway. The unit is one copy of a message, which reads and writes four rows.
    #[must_use]
    pub fn work(&self) -> usize {
        match self {
            LogCommand::Publish(publish) => message_work(publish.message, &publish.groups),
            LogCommand::PublishShared(publish) => message_work(publish.message, &publish.groups),
            LogCommand::Subscribe(_) | LogCommand::Unsubscribe { .. } => SUBSCRIPTION_WORK,
            LogCommand::Sent { exchanges, .. } => exchanges.len() / REPORTED_PER_WORK,
            LogCommand::Received { packet_ids, .. } => packet_ids.len() / REPORTED_PER_WORK,
            LogCommand::Progress { finished, .. } => finished.len() / REPORTED_PER_WORK,
            LogCommand::CopyInFlight(copy) => copy.copies.len() / REPORTED_PER_WORK,
            _ => 0,
        }
    }

    /// The tenant that a broker node's command names. Only [`LogCommand::ConfirmWill`] names none.
    #[must_use]
    pub fn tenant(&self) -> Option<&'b str> {
        match self {
            LogCommand::Claim(claim) => Some(claim.client.tenant),
            LogCommand::ReplaceCredentials(replace) => Some(replace.client.tenant),
            LogCommand::Detach(detach) => Some(detach.client.tenant),
            LogCommand::Reattach { client, .. } => Some(client.tenant),
            LogCommand::Subscribe(subscribe) => Some(subscribe.session.tenant),
            LogCommand::Publish(publish) => Some(publish.tenant),
            LogCommand::PublishShared(publish) => Some(publish.tenant),
            LogCommand::RemoveShared(remove) => Some(remove.tenant),
            LogCommand::CopyInFlight(copy) => Some(copy.session.tenant),
            LogCommand::FetchRetained(fetch) => Some(fetch.session.tenant),
            LogCommand::Unsubscribe { session, .. }
            | LogCommand::ReleasePacketId { session, .. }
            | LogCommand::Sent { session, .. }
            | LogCommand::Received { session, .. }
            | LogCommand::Progress { session, .. } => Some(session.tenant),
            _ => None,
        }
    }
}

fn message_work(message: &[u8], groups: &[u64]) -> usize {
    groups.len().max(1) * (1 + message.len() / BYTES_PER_WORK) - 1
}

/// The commands that wait for earlier work of their tenant, as values of any type `C`. Each tenant `T` has a lane, which
/// keeps all of its commands in order, and which the commands of other tenants pass.
///
/// # Contract
///
/// Before a command is numbered, ask [`WorkLanes::must_wait`], and if so [`push`](WorkLanes::push) it. After it is
/// numbered, call [`WorkLanes::record`]. After every change and every response, number the commands from
/// [`WorkLanes::next_due`], and then call [`WorkLanes::probe`].
///
/// Work counts until it is applied, as the credit of [`PacedCommands`](crate::PacedCommands) does. The response to a
/// subscription may come a lease later.
#[derive(Debug)]
pub struct WorkLanes<T, C> {
    /// The tenants with unapplied work or waiting commands.
    lanes: HashMap<T, Lane<C>>,
    /// The commands in flight that have work, in order.
    unapplied: VecDeque<UnappliedWork<T>>,
    /// The tenants whose first waiting command may be due, in the order of their turns.
    turns: VecDeque<T>,
    waiting: usize,
    /// The number of the latest probe.
    probe: u64,
}

#[derive(Debug)]
struct Lane<C> {
    unapplied: usize,
    /// Each with its work.
    waiting: VecDeque<(usize, C)>,
}

#[derive(Debug)]
struct UnappliedWork<T> {
    number: u64,
    tenant: T,
    work: usize,
}

impl<T, C> Default for WorkLanes<T, C> {
    fn default() -> WorkLanes<T, C> {
        WorkLanes {
            lanes: HashMap::new(),
            unapplied: VecDeque::new(),
            turns: VecDeque::new(),
            waiting: 0,
            probe: 0,
        }
    }
}

impl<T: Copy + Eq + Hash, C> WorkLanes<T, C> {
    /// Whether a tenant's next command must wait, if it has this much work.
    #[must_use]
    pub fn must_wait(&self, tenant: T, work: usize) -> bool {
        let Some(lane) = self.lanes.get(&tenant) else { return false };
        !lane.waiting.is_empty() || !lane.admits(work, self.lanes.len())
    }

    /// Adds a command that [must wait](WorkLanes::must_wait).
    pub fn push(&mut self, tenant: T, work: usize, command: C) {
        self.lane(tenant).waiting.push_back((work, command));
        self.waiting += 1;
    }

    /// Records the work of the command that was last added to `queue`.
    pub fn record(&mut self, queue: &mut CommandQueue, tenant: T, work: usize) {
        if work > 0 {
            let number = queue.set_last_work(work as u64);
            self.lane(tenant).unapplied += work;
            self.unapplied.push_back(UnappliedWork { number, tenant, work });
        }
    }

    /// Returns a command that need not wait any longer, if `queue` has room for it.
    pub fn next_due(&mut self, queue: &CommandQueue) -> Option<C> {
        self.release(queue.last_answered());
        while queue.has_room()
            && let Some(tenant) = self.turns.pop_front()
        {
            let tenants = self.lanes.len();
            let Some(lane) = self.lanes.get_mut(&tenant) else { continue };
            if lane.waiting.front().is_some_and(|(work, _)| lane.admits(*work, tenants)) {
                self.turns.push_back(tenant);
                self.waiting -= 1;
                return lane.waiting.pop_front().map(|(_, command)| command);
            }
            if lane.unapplied == 0 {
                self.lanes.remove(&tenant);
            }
        }
        None
    }

    /// While commands wait, keeps a placeholder in flight, whose response shows that all earlier work is applied.
    pub fn probe(&mut self, queue: &mut CommandQueue) {
        if self.waiting > 0 && self.probe <= queue.last_answered() {
            self.probe = queue.push(PLACEHOLDER_COMMAND.to_vec());
        }
    }

    /// Whether commands of this tenant wait.
    #[must_use]
    pub fn is_waiting(&self, tenant: T) -> bool {
        self.waiting > 0 && self.must_wait(tenant, 0)
    }

    /// Whether no command waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiting == 0
    }

    /// Returns the commands that wait.
    pub fn into_waiting(self) -> impl Iterator<Item = C> {
        self.lanes.into_values().flat_map(|lane| lane.waiting).map(|(_, command)| command)
    }

    fn lane(&mut self, tenant: T) -> &mut Lane<C> {
        self.lanes.entry(tenant).or_insert_with(|| Lane { unapplied: 0, waiting: VecDeque::new() })
    }

    fn release(&mut self, applied: u64) {
        while let Some(UnappliedWork { tenant, work, .. }) =
            self.unapplied.pop_front_if(|oldest| oldest.number <= applied)
        {
            self.lane(tenant).unapplied -= work;
            if self.turns.back() != Some(&tenant) {
                self.turns.push_back(tenant);
            }
        }
    }
}

impl<C> Lane<C> {
    fn admits(&self, work: usize, tenants: usize) -> bool {
        work == 0 || self.unapplied == 0 || self.unapplied + work <= WORK_MAX / tenants
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A tenant, and the work of its command.
    type Command = (char, usize);

    #[derive(Default)]
    struct Node {
        lanes: WorkLanes<char, Command>,
        queue: CommandQueue,
        sent: Vec<Command>,
    }

    impl Node {
        fn submit(&mut self, tenant: char, work: usize) {
            if self.lanes.must_wait(tenant, work) {
                self.lanes.push(tenant, work, (tenant, work));
            } else {
                self.send(tenant, work);
            }
            self.lanes.probe(&mut self.queue);
        }

        fn send(&mut self, tenant: char, work: usize) {
            self.queue.push(vec![0]);
            self.lanes.record(&mut self.queue, tenant, work);
            self.sent.push((tenant, work));
        }

        /// Answers the last command, and holds the other responses. Returns the commands that were in flight.
        fn round_trip(&mut self) -> Vec<Command> {
            let sent = std::mem::take(&mut self.sent);
            self.queue.handle_response(self.queue.next_number() - 1);
            while let Some((tenant, work)) = self.lanes.next_due(&self.queue) {
                self.send(tenant, work);
            }
            self.lanes.probe(&mut self.queue);
            sent
        }
    }

    #[test]
    fn the_work_ahead_of_another_tenant_does_not_grow_with_a_backlog() {
        for (work, ahead) in [(4, WORK_MAX), (99, 495), (999, 999)] {
            for backlog in [200, 2_000] {
                let mut node = Node::default();
                (0..backlog).for_each(|_| node.submit('a', work));
                node.submit('b', 0);
                let sent = node.round_trip();
                assert_eq!(sent.last(), Some(&('b', 0)));
                assert_eq!(sent.iter().map(|(_, work)| work).sum::<usize>(), ahead);
                assert!(node.lanes.is_waiting('a') || backlog * work <= 2 * WORK_MAX);
                assert!(!node.lanes.is_waiting('b'));
            }
        }
    }

    #[test]
    fn the_commands_of_a_tenant_stay_in_order_and_held_responses_do_not_stop_them() {
        let mut node = Node::default();
        let commands = [999, 0, 998, 0, 1, 2].map(|work| ('a', work));
        commands.into_iter().for_each(|(tenant, work)| node.submit(tenant, work));
        assert_eq!([(); 3].map(|()| node.round_trip()), commands.as_chunks::<2>().0);
        assert!(node.lanes.is_empty() && node.lanes.lanes.is_empty());
    }

    #[test]
    fn busy_tenants_divide_the_work_and_take_turns() {
        let mut node = Node::default();
        "ab".chars().for_each(|tenant| (0..20).for_each(|_| node.submit(tenant, WORK_MAX / 4)));
        node.round_trip();
        assert_eq!(node.round_trip().iter().map(|(tenant, _)| tenant).collect::<String>(), "abab");
    }
}
