//! Commands for the message log and their waiters: a plain value that connections fill and the open stream
//! drains.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use revoq_lease::MonotonicTime;
use revoq_message_log::{
    CommandQueue, FirstOrDuplicate, LogCommand, NodeToLeader, Outcome, PLACEHOLDER_COMMAND, PacedCommands,
    Pacing, Position, WorkLanes,
};
use revoq_mqtt::TopicFilter;
use revoq_overload::Share;
use revoq_proto::v1::MessagesFrame;
use tokio::sync::oneshot;

use super::queue_reader::QueueReader;
use super::shares::{self, CommandShares};
use super::{LogClock, LogCommandResult};
use crate::pool::Tenancy;
use crate::registry::ConnectionEntry;

/// The initial capacity for an encoded command apart from its message, in bytes.
const COMMAND_CAPACITY: usize = 96;
/// The memory that is counted for a command's waiter and withheld acknowledgement, in bytes.
const WAITER_BYTES: usize = 512;
/// A waiting command weighs at least this for each unit of its work. Otherwise a tenant whose small commands make the log
/// seem stalled could queue minutes of work, which would outlast its suspension.
const WAITING_BYTES_PER_WORK: usize = 4 * 1024;
/// The capacity to which the overflow shrinks after a stall.
const OVERFLOW_IDLE_CAPACITY: usize = 4096;

/// A command that has no number yet.
type UnsentCommand = (EncodedCommand, Option<CommandWaiter>);

/// The client-side state of the protocol with the log.
#[derive(Default)]
pub(crate) struct LogClientState {
    /// Identifies this process to the log. It is chosen for the first stream of each generation.
    incarnation: Option<[u8; 16]>,
    generation: LogGeneration,
    commands: CommandQueue,
    shares: CommandShares,
    /// Commands that do not fit in `commands` yet.
    overflow: VecDeque<UnsentCommand>,
    /// Commands that have left `overflow` or `paced`, and wait for earlier work of their tenant.
    lanes: WorkLanes<Share, UnsentCommand>,
    /// The memory of the commands in `overflow` and `lanes`.
    overflow_bytes: usize,
    /// Clients may fill `overflow` up to this size. It is zero unless the log has stalled, because in a log that
    /// is merely busy, a longer queue would delay the commands of subscribers and new connections.
    overflow_bytes_max: usize,
    is_checking_stall: bool,
    /// Commands that wait for credit. They follow those in `overflow`.
    paced: PacedCommands<UnsentCommand>,
    /// Indexed by command number.
    waiters: HashMap<u64, CommandWaiter>,
    /// Client ids held by local connections, by the position of the claim.
    claims: HashMap<Position, Arc<ConnectionEntry>>,
    /// The number of the latest stream. An older stream ends when it is next polled.
    stream: u64,
    is_open: bool,
    /// The highest position that is known to be committed.
    pub(crate) committed: Position,
    /// Every node with a lease knows the filters of the queues up to this number.
    pub(crate) known_queues: Position,
    pub(super) clock: LogClock,
    /// This process's incarnation, sent in the first frame of a stream.
    greeting: Bytes,
    waker: Option<Waker>,
    /// When the stream polls again without being woken.
    pub(crate) poll_at: Option<MonotonicTime>,
    /// Dropped when a stream opens.
    until_open: Vec<oneshot::Sender<()>>,
    /// Dropped when there is room for more commands.
    until_room: Vec<oneshot::Sender<()>>,
    /// Dropped when the tenant's lane is empty.
    until_turn: HashMap<Share, Vec<oneshot::Sender<()>>>,
}

/// The parts of a [`LogClientState`] that change when a command leaves a queue.
struct Dispatcher<'a> {
    lanes: &'a mut WorkLanes<Share, UnsentCommand>,
    shares: &'a mut CommandShares,
    overflow_bytes: &'a mut usize,
    waiters: &'a mut HashMap<u64, CommandWaiter>,
    clock: LogClock,
}

/// Counts the times that the log was replaced. Positions from one generation mean nothing in the next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogGeneration(u32);

/// A command that was encoded before the state is locked.
pub(crate) struct EncodedCommand {
    bytes: Vec<u8>,
    /// The tenant whose earlier commands it must follow.
    pub(super) tenant: Option<Share>,
    /// The same tenant, if the command counts against its share.
    share: Option<Share>,
    /// See [`LogCommand::work`].
    pub(super) work: usize,
    pub(crate) is_deferrable: bool,
    pacing: Option<Pacing>,
    /// The claim of the connection whose earlier commands it must follow.
    follows: Option<Position>,
    /// Encodes the command again when it gets its number.
    update: Option<Box<dyn FnOnce(LogClock) -> EncodedCommand + Send>>,
}

impl EncodedCommand {
    pub(crate) fn new(command: &LogCommand<'_>) -> EncodedCommand {
        let message = if let LogCommand::Publish(publish) = command { publish.message.len() } else { 0 };
        let mut bytes = Vec::with_capacity(COMMAND_CAPACITY + message);
        command.encode(&mut bytes);
        let tenant = command.tenant().map(Share::of);
        EncodedCommand {
            bytes,
            tenant,
            share: tenant.filter(|_| shares::is_counted(command)),
            work: command.work(),
            is_deferrable: command.is_deferrable(),
            pacing: None,
            follows: None,
            update: None,
        }
    }

    /// Makes the command wait for credit. Later commands may overtake it.
    pub(super) fn paced(self, pacing: Pacing) -> EncodedCommand {
        EncodedCommand { pacing: Some(pacing), ..self }
    }

    /// Keeps the command behind those of the connection with this claim that wait for credit.
    pub(super) fn following(self, claim: Position) -> EncodedCommand {
        EncodedCommand { follows: Some(claim), ..self }
    }

    /// Replaces the command's bytes when it has finished waiting.
    pub(super) fn updated_by(
        self,
        update: impl FnOnce(LogClock) -> EncodedCommand + Send + 'static,
    ) -> EncodedCommand {
        EncodedCommand { update: Some(Box::new(update)), ..self }
    }

    /// The size of the encoded command, in bytes.
    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }

    /// A message counts twice, because its connection may keep the original until it is stored.
    fn memory(&self) -> usize {
        2 * self.bytes.len() + WAITER_BYTES
    }

    /// Its part of its tenant's share of the buffer for a stall, in bytes.
    fn waiting_weight(&self) -> usize {
        self.memory().max(self.work * WAITING_BYTES_PER_WORK)
    }
}

/// A caller waiting for a response.
pub(crate) struct CommandWaiter {
    pub(crate) sender: oneshot::Sender<LogCommandResult>,
    pub(crate) action: LogResponseAction,
}

/// An action to run on a response before any further item is read, because the next item may depend on it.
pub(crate) enum LogResponseAction {
    Nothing,
    /// Records that the connection holds the client id that it claimed.
    RecordClaim(Arc<ConnectionEntry>),
    /// Adds the session as a reader of this filter's queue.
    AddQueueReader(Arc<QueueReader>, TopicFilter),
}

impl LogClientState {
    pub(super) fn new(tenancy: Tenancy) -> LogClientState {
        LogClientState { shares: CommandShares::new(tenancy), ..LogClientState::default() }
    }

    pub(crate) fn submit(&mut self, mut command: EncodedCommand, waiter: Option<CommandWaiter>) {
        if !self.shares.is_shared() {
            command.share = None;
            command.work = 0;
        }
        if let Some(claim) = command.follows {
            self.paced.take_connect(claim).into_iter().for_each(|earlier| self.append(earlier));
        }
        match command.pacing {
            Some(pacing) => self.paced.push(pacing, (command, waiter)),
            None => self.append((command, waiter)),
        }
        self.drain_overflow();
    }

    fn append(&mut self, unsent: UnsentCommand) {
        self.overflow_bytes += unsent.0.memory();
        if let Some(share) = unsent.0.share {
            self.shares.add_waiting(share, unsent.0.waiting_weight());
        }
        self.overflow.push_back(unsent);
    }

    /// Sends the commands that wait for credit without it.
    pub(super) fn send_paced(&mut self) {
        self.paced.take_all().into_iter().for_each(|unsent| self.append(unsent));
        self.drain_overflow();
    }

    pub(super) fn set_share(&mut self, share: usize) {
        self.paced.set_share(share);
        self.drain_overflow();
    }

    /// Whether a tenant may submit a command that is dropped rather than take the room of others.
    pub(super) fn has_spare_room(&self, share: Share) -> bool {
        (self.commands.has_spare_room() || (self.has_room_in_flight() && self.shares.has_spare_room(share)))
            && (!self.lanes.is_waiting(share) || self.shares.has_spare_room_to_wait(share))
    }

    /// Whether commands of a tenant wait for its earlier work.
    pub(super) fn is_waiting(&self, share: Share) -> bool {
        self.lanes.is_waiting(share)
    }

    pub(super) fn generation(&self) -> LogGeneration {
        self.generation
    }

    /// The highest command number to which the log has responded, or 0.
    pub(super) fn last_acknowledged(&self) -> u64 {
        self.commands.last_answered()
    }

    /// Ends the stream and starts a new generation, in which the log sees a new process. Returns the
    /// connections that held claims, and the waiters of all unanswered commands.
    pub(super) fn reset(&mut self) -> (Vec<Arc<ConnectionEntry>>, Vec<CommandWaiter>) {
        self.end_stream();
        self.incarnation = None;
        self.commands = CommandQueue::default();
        self.overflow_bytes = 0;
        self.overflow_bytes_max = 0;
        self.shares.clear();
        self.generation.0 += 1;
        self.committed = Position::START;
        self.known_queues = Position::START;
        self.wake_clients();
        let mut waiters: Vec<_> = self.waiters.drain().map(|(_, waiter)| waiter).collect();
        let unsent = self.overflow.drain(..).chain(std::mem::take(&mut self.paced).take_all());
        let unsent = std::mem::take(&mut self.lanes).into_waiting().chain(unsent);
        waiters.extend(unsent.filter_map(|(_, waiter)| waiter));
        (self.claims.drain().map(|(_, entry)| entry).collect(), waiters)
    }

    /// Records a response and returns its waiter. Returns `None` for a duplicate response.
    pub(super) fn handle_response(
        &mut self,
        number: u64,
        result: &LogCommandResult,
    ) -> Option<CommandWaiter> {
        if self.commands.handle_response(number) == FirstOrDuplicate::Duplicate {
            return None;
        }
        self.shares.remove_in_flight(number);
        self.committed = self.committed.max(result.position);
        if let Outcome::Subscribed { filter: Some(_), since, .. } = result.outcome {
            // The leader has held this response until all nodes had the interest as of that entry.
            self.known_queues = self.known_queues.max(Position::end_of(since.index()));
        }
        if std::mem::take(&mut self.overflow_bytes_max) > 0 {
            // Clients that have to wait again start the next check for a stall.
            self.wake_clients();
        }
        self.drain_overflow();
        let waiter = self.waiters.remove(&number)?;
        if let (LogResponseAction::RecordClaim(entry), Outcome::Claimed { claim, .. }) =
            (&waiter.action, result.outcome)
        {
            self.claims.insert(claim, entry.clone());
        }
        Some(waiter)
    }

    fn drain_overflow(&mut self) {
        let commands = &mut self.commands;
        let mut dispatcher = Dispatcher {
            lanes: &mut self.lanes,
            shares: &mut self.shares,
            overflow_bytes: &mut self.overflow_bytes,
            waiters: &mut self.waiters,
            clock: self.clock,
        };
        while let Some(unsent) = dispatcher.lanes.next_due(commands) {
            if let Some(tenant) = unsent.0.tenant.filter(|tenant| !dispatcher.lanes.is_waiting(*tenant)) {
                self.until_turn.remove(&tenant);
            }
            dispatcher.remove_waiting(&unsent.0);
            dispatcher.send(commands, unsent);
        }
        while commands.has_room()
            && let Some(unsent) = self.overflow.pop_front()
        {
            dispatcher.remove_waiting(&unsent.0);
            dispatcher.dispatch(commands, unsent);
        }
        if commands.has_room() {
            self.overflow.shrink_to(OVERFLOW_IDLE_CAPACITY);
            // Without overflow, no paced command overtakes an earlier one of its own connection.
            self.paced.send_due(commands, |commands, unsent| dispatcher.dispatch(commands, unsent));
            self.until_room.clear();
        }
        self.lanes.probe(commands);
        self.wake_if_due_sooner();
    }

    /// Whether every command has had its response. While any waits for credit, another one is in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.commands.is_idle()
    }

    /// Whether a tenant's clients may submit more commands.
    pub(crate) fn has_room(&self, share: Share) -> bool {
        (self.has_room_in_flight() && self.shares.may_send(share) && !self.lanes.is_waiting(share))
            || (self.overflow_bytes < self.overflow_bytes_max
                && self.shares.may_wait(share, self.overflow_bytes_max))
    }

    /// Whether [`LogClientState::has_room`] may be false for any tenant.
    pub(super) fn is_crowded(&self) -> bool {
        if self.shares.is_shared() {
            !self.has_room_in_flight() || self.shares.is_crowded() || !self.lanes.is_empty()
        } else {
            !self.has_room_in_flight() && self.overflow_bytes >= self.overflow_bytes_max
        }
    }

    fn has_room_in_flight(&self) -> bool {
        self.overflow.is_empty() && self.commands.has_room()
    }

    pub(super) fn overflow_bytes(&self) -> usize {
        self.overflow_bytes
    }

    /// Starts a check for a stall, if one is needed. The caller waits, and then passes the result to
    /// [`finish_stall_check`](Self::finish_stall_check).
    pub(super) fn begin_stall_check(&mut self, share: Share) -> Option<u64> {
        let is_needed = !self.has_room(share) && !self.is_checking_stall && self.overflow_bytes_max == 0;
        self.is_checking_stall |= is_needed;
        is_needed.then(|| self.last_acknowledged())
    }

    /// Makes room for `bytes_max` of further commands, unless the log has responded since the check began.
    pub(super) fn finish_stall_check(&mut self, acknowledged: u64, bytes_max: usize) {
        self.is_checking_stall = false;
        if acknowledged == self.last_acknowledged() {
            self.overflow_bytes_max = bytes_max;
        }
        self.wake_clients();
    }

    /// Makes all clients that wait for room check again.
    fn wake_clients(&mut self) {
        self.until_room.clear();
        self.until_turn.clear();
    }

    pub(crate) fn until_room(&mut self, share: Share) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        if !self.has_room(share) {
            let clients = match self.lanes.is_waiting(share) {
                true => self.until_turn.entry(share).or_default(),
                false => &mut self.until_room,
            };
            if self.overflow_bytes_max > 0 && clients.len() == clients.capacity() {
                // A stall can outlast many connections.
                clients.retain(|waiting| !waiting.is_closed());
            }
            clients.push(sender);
        }
        receiver
    }

    /// Resolves when a stream opens. Returns `None` if one is already open.
    pub(super) fn until_open(&mut self) -> Option<oneshot::Receiver<()>> {
        if self.is_open {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        self.until_open.push(sender);
        Some(receiver)
    }

    /// Starts a stream to a replica that may be the leader. Returns the stream's number.
    pub(super) fn begin_stream(&mut self) -> u64 {
        self.end_stream();
        // A different replica may have a different clock.
        self.clock = LogClock::default();
        self.greeting = Bytes::copy_from_slice(self.incarnation.get_or_insert_with(rand::random));
        self.commands.open(Vec::new());
        self.paced.request_share(&mut self.commands);
        self.stream
    }

    /// Marks the stream as open: the replica is the leader, and accepts commands up to this size.
    pub(super) fn open(&mut self, command_bytes_max: usize) {
        self.is_open = true;
        self.until_open.clear();
        self.commands.set_command_bytes_max(command_bytes_max);
        if self.commands.last_answered() > 0 {
            // The response shows whether the log still has all earlier commands, even if this node is idle.
            self.commands.push(PLACEHOLDER_COMMAND.to_vec());
        }
        self.wake();
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Ends the current stream.
    pub(super) fn end_stream(&mut self) {
        self.commands.close();
        self.stream += 1;
        self.is_open = false;
        self.wake();
    }

    /// Resends the commands from this number on, which the leader has not received.
    pub(super) fn resend(&mut self, from: u64) {
        self.commands.resend(from);
        self.wake();
    }

    pub(super) fn send(&mut self, item: &NodeToLeader<'_>) {
        self.enqueue_item(item, false);
    }

    pub(super) fn enqueue_item(&mut self, item: &NodeToLeader<'_>, is_deferrable: bool) {
        self.commands.enqueue_item(item, is_deferrable);
        self.wake_if_due_sooner();
    }

    /// Wakes the stream if a frame is due before it would poll anyway.
    fn wake_if_due_sooner(&mut self) {
        if self.commands.next_timeout().is_some_and(|due| self.poll_at.is_none_or(|at| due < at)) {
            self.wake();
        }
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Polls for the next outgoing frame of a stream. If it is pending, the caller must also poll at `poll_at`.
    pub(super) fn poll_frame(
        &mut self,
        cx: &Context<'_>,
        stream: u64,
        now: MonotonicTime,
    ) -> Poll<Option<MessagesFrame>> {
        if self.stream != stream {
            return Poll::Ready(None);
        }
        let Some(items) = self.commands.poll_frame(now) else {
            self.poll_at = self.commands.next_timeout();
            self.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready(Some(MessagesFrame {
            incarnation: std::mem::take(&mut self.greeting),
            items: items.into(),
        }))
    }

    /// Returns the connections whose claims match `is_selected`.
    pub(super) fn claimed(
        &self,
        is_selected: impl Fn(Position) -> bool,
    ) -> Vec<(Position, Arc<ConnectionEntry>)> {
        let selected = self.claims.iter().filter(|(claim, _)| is_selected(**claim));
        selected.map(|(claim, entry)| (*claim, entry.clone())).collect()
    }

    /// Whether a local connection still has this claim.
    pub(super) fn holds(&self, claim: Position) -> bool {
        self.claims.contains_key(&claim)
    }

    /// Forgets a claim that its connection has released. Returns `false` if it had been lost or taken over.
    pub(super) fn release(&mut self, generation: LogGeneration, claim: Position) -> bool {
        generation == self.generation && self.claims.remove(&claim).is_some()
    }

    /// Forgets a claim that has lost its client id, and returns its connection. A successor may be waiting for the
    /// report of its end.
    pub(super) fn lose(&mut self, claim: Position) -> Option<Arc<ConnectionEntry>> {
        self.paced.expedite_departure(claim);
        self.claims.remove(&claim)
    }
}

impl Dispatcher<'_> {
    /// Numbers a command, unless it must wait in its tenant's lane. Returns its number, or else a lower bound.
    fn dispatch(&mut self, commands: &mut CommandQueue, unsent: UnsentCommand) -> u64 {
        let work = unsent.0.work;
        let Some(tenant) = unsent.0.tenant.filter(|tenant| self.lanes.must_wait(*tenant, work)) else {
            return self.send(commands, unsent);
        };
        self.add_waiting(&unsent.0);
        self.lanes.push(tenant, work, unsent);
        commands.next_number()
    }

    fn send(&mut self, commands: &mut CommandQueue, (command, waiter): UnsentCommand) -> u64 {
        let bytes = command.update.map_or(command.bytes, |update| update(self.clock).bytes);
        let size = bytes.len();
        let number = commands.enqueue(bytes, command.is_deferrable);
        if let Some(tenant) = command.tenant {
            self.lanes.record(commands, tenant, command.work);
        }
        if let Some(share) = command.share {
            self.shares.add_in_flight(share, number, size);
        }
        self.waiters.extend(waiter.map(|waiter| (number, waiter)));
        number
    }

    fn add_waiting(&mut self, command: &EncodedCommand) {
        *self.overflow_bytes += command.memory();
        if let Some(share) = command.share {
            self.shares.add_waiting(share, command.waiting_weight());
        }
    }

    fn remove_waiting(&mut self, command: &EncodedCommand) {
        *self.overflow_bytes -= command.memory();
        if let Some(share) = command.share {
            self.shares.remove_waiting(share, command.waiting_weight());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const DONE: LogCommandResult = LogCommandResult { position: Position::START, outcome: Outcome::Done };

    fn any_command() -> EncodedCommand {
        EncodedCommand::new(&LogCommand::ConfirmWill(Position::START))
    }

    fn request(state: &mut LogClientState, command: EncodedCommand) -> oneshot::Receiver<LogCommandResult> {
        let (sender, receiver) = oneshot::channel();
        state.submit(command, Some(CommandWaiter { sender, action: LogResponseAction::Nothing }));
        receiver
    }

    #[test]
    fn a_mass_disconnect_leaves_room_for_other_commands_and_is_reported_completely() {
        let mut state = LogClientState::default();
        let mut number = 0;
        let mut reports = 0;
        for claim in (1..=10_000).map(Position) {
            drop(request(&mut state, any_command().paced(Pacing::Departure(claim))));
        }
        while !state.is_idle() {
            assert!(state.waiters.len() < revoq_message_log::DEFAULT_SHARE);
            number += 1;
            reports += usize::from(state.handle_response(number, &DONE).is_some());
        }
        assert_eq!(reports, 10_000);
    }

    #[test]
    fn only_its_own_connection_cannot_overtake_a_command_that_waits_for_credit() {
        let mut state = LogClientState::default();
        let own = Position(1);
        let other = Position(2);
        state.set_share(1);
        let connect = || any_command().paced(Pacing::Connect(own));
        let commands = [connect(), connect(), any_command().following(other), any_command().following(own)];
        let receivers = commands.map(|command| request(&mut state, command));
        for number in 1..=5 {
            let result = LogCommandResult { position: Position(number), ..DONE };
            state
                .handle_response(number, &result)
                .into_iter()
                .for_each(|waiter| _ = waiter.sender.send(result));
        }
        // The first command is the probe.
        assert_eq!(
            receivers.map(|mut result| result.try_recv().expect("a response").position.0),
            [3, 4, 2, 5]
        );
    }

    #[test]
    fn a_replaced_log_fails_the_commands_that_wait_for_credit() {
        let mut state = LogClientState::default();
        (0..1_000).for_each(|_| drop(request(&mut state, any_command().paced(Pacing::Claim))));
        assert_eq!(state.reset().1.len(), 1_000);
        drop(request(&mut state, any_command().paced(Pacing::Claim)));
        assert!(state.handle_response(1, &DONE).is_some() && state.is_idle());
    }

    #[test]
    fn only_a_stalled_log_gets_a_longer_queue_which_is_bounded_in_bytes() {
        let mut state = LogClientState::default();
        let share = Share::of("a");
        let fill = |state: &mut LogClientState| {
            while state.has_room(share) {
                state.submit(any_command(), None);
            }
            state.overflow.len()
        };
        assert_eq!(fill(&mut state), 0);
        for (responds, expected) in [(true, 0), (false, 100)] {
            let check = state.begin_stall_check(share).expect("there is no room");
            assert_eq!(state.begin_stall_check(share), None);
            if responds {
                state.handle_response(1, &DONE);
            }
            state.finish_stall_check(check, 100 * any_command().memory());
            assert_eq!(fill(&mut state), expected);
        }
        for number in 2..=102 {
            assert!(!state.has_room(share));
            state.handle_response(number, &DONE);
        }
        assert!(state.has_room(share) && state.overflow_bytes == 0);
    }

    #[test]
    fn a_response_that_makes_room_for_a_waiting_command_wakes_the_stream() {
        let mut state = LogClientState::default();
        let cx = Context::from_waker(Waker::noop());
        let stream = state.begin_stream();
        while state.overflow.is_empty() {
            state.submit(any_command(), None);
        }
        while state.poll_frame(&cx, stream, Duration::ZERO).is_ready() {}
        assert!(state.waker.is_some());
        state.handle_response(1, &DONE);
        assert!(state.waker.is_none());
        assert!(state.poll_frame(&cx, stream, Duration::from_secs(1)).is_ready());
    }

    /// Submits messages of this size until their tenant has no room, and returns their number.
    fn flood(state: &mut LogClientState, tenant: &str, bytes: usize) -> usize {
        let message = vec![0; bytes];
        let publish = LogCommand::PublishShared(revoq_message_log::SharedPublishCommand {
            tenant,
            message: &message,
            groups: Vec::new(),
            routed_groups: None,
        });
        let mut submitted = 0;
        while !state.is_crowded() || state.has_room(Share::of(tenant)) {
            state.submit(EncodedCommand::new(&publish), None);
            submitted += 1;
        }
        submitted
    }

    fn publish_to_groups(tenant: &str, groups: u64) -> EncodedCommand {
        EncodedCommand::new(&LogCommand::PublishShared(revoq_message_log::SharedPublishCommand {
            tenant,
            message: &[],
            groups: (0..groups).collect(),
            routed_groups: None,
        }))
    }

    #[test]
    fn a_tenant_whose_commands_cause_much_work_does_not_delay_another() {
        let busy = Share::of("a");
        for (tenancy, expected) in [(Tenancy::default(), 102), (Tenancy::shared(), 3)] {
            let mut state = LogClientState::new(tenancy);
            (0..100).for_each(|_| state.submit(publish_to_groups("a", 1_000), None));
            drop(request(&mut state, publish_to_groups("a", 0).paced(Pacing::Claim)));
            drop(request(&mut state, publish_to_groups("b", 2)));
            assert_eq!(state.waiters.keys().max(), Some(&expected), "the second command is a probe");
            assert!(state.has_room(Share::of("b")));
            assert_eq!([state.is_crowded(), !state.has_room(busy)], [expected == 3; 2]);

            let mut room = state.until_room(busy);
            let mut number = 0;
            while !state.is_idle() {
                number += 1;
                let is_last_of_tenant = state.handle_response(number, &DONE).is_some() && number != expected;
                assert!(!is_last_of_tenant || number > 100, "a claim does not overtake the messages");
            }
            assert_eq!(room.try_recv(), Err(oneshot::error::TryRecvError::Closed));
            assert!(!state.is_crowded() && state.overflow_bytes == 0 && state.waiters.is_empty());
        }
    }

    #[test]
    fn a_replaced_log_fails_the_commands_that_wait_for_earlier_work() {
        let mut state = LogClientState::new(Tenancy::shared());
        (0..10).for_each(|_| drop(request(&mut state, publish_to_groups("a", 1_000))));
        assert_eq!(state.reset().1.len(), 10);
        assert!(state.has_room(Share::of("a")));
    }

    #[test]
    fn a_tenant_that_floods_the_log_leaves_room_for_another() {
        let flooding = Share::of("a");
        let other = Share::of("b");
        assert_eq!(flood(&mut LogClientState::default(), "a", 1), 4096);
        let mut state = LogClientState::new(Tenancy::shared());
        let mut submitted = flood(&mut state, "a", 1);
        assert_eq!(submitted, 3686);
        assert!(state.has_room(other) && state.has_spare_room(other) && !state.has_spare_room(flooding));
        let check = state.begin_stall_check(flooding).expect("there is no room");
        state.finish_stall_check(check, 10_000_000);
        submitted += flood(&mut state, "a", 1);
        assert!(!state.overflow.is_empty());
        assert!(state.has_room(other), "the buffer for a stall is shared too");
        submitted += flood(&mut state, "b", 1);
        (1..=submitted as u64).for_each(|number| drop(state.handle_response(number, &DONE)));
        assert!(state.is_idle() && !state.is_crowded() && state.has_spare_room(flooding));
    }

    #[test]
    fn a_tenant_has_one_large_message_in_flight_unless_it_is_alone() {
        for (tenancy, expected) in [(Tenancy::default(), 9), (Tenancy::shared(), 2)] {
            assert_eq!(flood(&mut LogClientState::new(tenancy), "a", 1_000_000), expected);
        }
    }

    #[test]
    fn the_buffer_for_a_stall_holds_a_bounded_amount_of_work() {
        const BUFFER_BYTES: usize = 64 * 1024 * 1024;
        let busy = Share::of("a");
        for groups in [25, 250] {
            let mut state = LogClientState::new(Tenancy::shared());
            let fill = |state: &mut LogClientState| {
                let mut copies = 0;
                while state.has_room(busy) {
                    state.submit(publish_to_groups("a", groups), None);
                    copies += groups;
                }
                copies
            };
            fill(&mut state);
            let check = state.begin_stall_check(busy).expect("there is no room");
            state.finish_stall_check(check, BUFFER_BYTES);
            assert!((1..=(BUFFER_BYTES / WAITING_BYTES_PER_WORK) as u64).contains(&fill(&mut state)));
            assert!(state.has_room(Share::of("b")));
        }
    }
}
