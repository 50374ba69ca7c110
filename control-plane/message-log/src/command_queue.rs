//! A broker node's side of its stream to the leader.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::time::Duration;

use revoq_lease::MonotonicTime;

use crate::wire::{self, FRAME_BYTES, NodeToLeader};
use crate::{LogCommand, Position};

/// The maximum number of commands that one broker node has in flight to the message log.
const COMMANDS_MAX: usize = 4096; // limit: waiting
/// The maximum total size of the commands in flight. A single command is always accepted.
const BYTES_MAX: usize = 8 * 1024 * 1024; // limit: waiting
/// The maximum number of commands per frame. The leader does not split a frame, and an entry has a limited
/// number of positions.
const FRAME_COMMANDS_MAX: u64 = 500;
/// More than [`NodeToLeader::Commands`] adds to its commands.
const ITEM_HEADER_BYTES: usize = 56;

/// The number of concurrent commands that one message can cause: at QoS 2, one each for its publisher and its
/// subscriber. Up to this load, commands are not held back for batching.
pub(crate) const LONE_COMMANDS_MAX: u64 = 2;
/// A batch with this many commands does not wait for more.
pub(crate) const FLUSH_COMMANDS: u64 = 256;
/// A batch with this many bytes does not wait for more.
pub(crate) const FLUSH_BYTES: usize = 64 * 1024;
/// The interval between small frames under load. Each frame costs a system call and a wake-up on both sides.
const FRAME_INTERVAL: Duration = Duration::from_millis(2);
/// How long deferrable commands wait for a frame that is needed anyway.
const DEFERRAL_MAX: Duration = Duration::from_millis(4);

/// The maximum size of a command, and therefore of a stored message: a payload of 16 MiB, with room for its
/// topic and properties.
pub const COMMAND_BYTES_MAX: usize = 17 * 1024 * 1024; // limit: storage
/// The size of the largest command that every release accepts: the broker's default MQTT packet size limit,
/// plus metadata.
pub const COMMAND_BYTES_PORTABLE: usize = 1056 * 1024;
/// An item that is not a valid command. It replaces an oversized command, and its outcome is `Unknown`.
pub const PLACEHOLDER_COMMAND: &[u8] = &[0xf6];

/// The outgoing commands of one process. They are sent to the current leader in order, and resent until they
/// are answered.
///
/// To batch by load, call [`CommandQueue::poll_frame`] until it returns `None`, and again at
/// [`CommandQueue::next_timeout`], which any other method may move.
#[derive(Debug, Default)]
pub struct CommandQueue {
    /// Unanswered commands, by sequence number. Responses can arrive out of order.
    unanswered: VecDeque<QueuedCommand>,
    bytes: usize,
    /// The number of unanswered commands that are not deferrable.
    awaited: u64,
    unsent: UnsentOutput,
    /// The earliest time for a small frame under load.
    next_frame_at: MonotonicTime,
    last: u64,
    /// The highest sequence number sent on the current stream.
    sent: u64,
    /// The highest sequence number that was answered.
    last_answered: u64,
    /// Frames of items other than commands that have yet to be sent.
    items: VecDeque<Vec<u8>>,
    /// The size of the largest command that the current stream accepts, once its replica has stated it.
    command_bytes_max: Option<usize>,
    is_open: bool,
}

#[derive(Debug)]
struct QueuedCommand {
    number: u64,
    bytes: Vec<u8>,
    is_deferrable: bool,
    work: u64,
}

/// The output that has accumulated since everything was last sent.
#[derive(Debug, Default)]
struct UnsentOutput {
    commands: u64,
    bytes: usize,
    /// Whether it includes anything other than deferrable commands.
    is_awaited: bool,
    /// Whether it includes a deferrable item.
    has_items: bool,
    /// Whether earlier commands may have to be sent too.
    has_backlog: bool,
    /// When deferrable commands are due. Set by the first poll that finds them.
    deadline: Option<MonotonicTime>,
}

impl LogCommand<'_> {
    /// Whether no client waits for the command, so that it can share a frame and an entry with later commands.
    #[must_use]
    pub fn is_deferrable(&self) -> bool {
        matches!(self, LogCommand::Progress { .. })
    }
}

/// The result of [`CommandQueue::handle_response`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirstOrDuplicate {
    /// This is the first response to the command.
    First,
    /// The command was already answered.
    Duplicate,
}

impl CommandQueue {
    /// The room in a queue, in the unit of [`CommandQueue::weight`].
    pub const WEIGHT_MAX: usize = BYTES_MAX;

    /// The room that a command of this size takes. Commands within [`CommandQueue::WEIGHT_MAX`] exceed neither the
    /// limit on their number nor that on their size.
    #[must_use]
    pub fn weight(bytes: usize) -> usize {
        bytes.max(BYTES_MAX / COMMANDS_MAX)
    }

    /// Enqueues a command and returns its sequence number. Returns `None` if too many commands are
    /// unanswered; retry after a response.
    pub fn command(&mut self, command: &LogCommand<'_>) -> Option<u64> {
        if !self.has_room() {
            return None;
        }
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        Some(self.enqueue(bytes, command.is_deferrable()))
    }

    /// Enqueues an encoded command, even if [`CommandQueue::has_room`] is false, and returns its sequence
    /// number.
    pub fn push(&mut self, command: Vec<u8>) -> u64 {
        self.enqueue(command, false)
    }

    /// Like [`CommandQueue::push`], for a command that may be [deferrable](LogCommand::is_deferrable).
    pub fn enqueue(&mut self, command: Vec<u8>, is_deferrable: bool) -> u64 {
        // A replica could not read a frame this large. The command would be resent forever, and would block
        // all later commands.
        let command = if command.len() > COMMAND_BYTES_MAX { PLACEHOLDER_COMMAND.to_vec() } else { command };
        self.bytes += command.len();
        self.last += 1;
        self.awaited += u64::from(!is_deferrable);
        self.unsent.commands += 1;
        self.unsent.bytes += command.len();
        self.unsent.is_awaited |= !is_deferrable;
        self.unanswered.push_back(QueuedCommand {
            number: self.last,
            bytes: command,
            is_deferrable,
            work: 0,
        });
        self.last
    }

    /// Sets the work of the command that was just added, and returns its sequence number.
    pub(crate) fn set_last_work(&mut self, work: u64) -> u64 {
        if let Some(last) = self.unanswered.back_mut() {
            last.work = work;
        }
        self.last
    }

    /// The sequence number that the next command will get.
    #[must_use]
    pub fn next_number(&self) -> u64 {
        self.last + 1
    }

    /// Whether every command is answered.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.unanswered.is_empty()
    }

    /// Whether another command would be accepted.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.unanswered.is_empty() || (self.unanswered.len() < COMMANDS_MAX && self.bytes < BYTES_MAX)
    }

    /// Whether at least half of the room is free.
    #[must_use]
    pub fn has_spare_room(&self) -> bool {
        self.unanswered.len() < COMMANDS_MAX / 2 && self.bytes < BYTES_MAX / 2
    }

    /// Records the response to a command.
    pub fn handle_response(&mut self, number: u64) -> FirstOrDuplicate {
        let Ok(at) = self.unanswered.binary_search_by_key(&number, |command| command.number) else {
            return FirstOrDuplicate::Duplicate;
        };
        self.last_answered = self.last_answered.max(number);
        // This is almost always the oldest command.
        if let Some(command) = self.unanswered.remove(at) {
            self.bytes -= command.bytes.len();
            self.awaited -= u64::from(!command.is_deferrable);
        }
        debug_assert!(!self.is_idle() || (self.bytes, self.awaited) == (0, 0), "responses free all room");
        FirstOrDuplicate::First
    }

    /// The highest sequence number that was answered, or 0. If the log expects this sequence number or a
    /// lower number next, it has lost commands that it had already applied.
    #[must_use]
    pub fn last_answered(&self) -> u64 {
        self.last_answered
    }

    /// Starts a new stream and requests the `wanted` filters on it. All unanswered commands are resent.
    pub fn open(&mut self, wanted: Vec<Position>) {
        self.sent = 0;
        self.is_open = true;
        self.command_bytes_max = None;
        self.unsent = UnsentOutput { has_backlog: true, ..UnsentOutput::default() };
        self.items.clear();
        self.send_item(&NodeToLeader::StartDelivery(wanted));
    }

    /// Sets the size of the largest command that the current stream accepts. Until this is called, sending
    /// stops at the first command that exceeds [`COMMAND_BYTES_PORTABLE`].
    pub fn set_command_bytes_max(&mut self, bytes: usize) {
        self.command_bytes_max = Some(bytes);
        self.unsent.has_backlog = true;
    }

    /// Records that the stream has ended.
    pub fn close(&mut self) {
        self.is_open = false;
    }

    /// Resends the unanswered commands, starting at sequence number `from`.
    pub fn resend(&mut self, from: u64) {
        self.sent = self.sent.min(from.saturating_sub(1));
        self.unsent.has_backlog = true;
    }

    /// Sends an item other than a command. It is not resent on the next stream.
    pub fn send_item(&mut self, item: &NodeToLeader<'_>) {
        self.enqueue_item(item, false);
    }

    /// Like [`CommandQueue::send_item`], for an item that may wait as deferrable commands do.
    pub fn enqueue_item(&mut self, item: &NodeToLeader<'_>, is_deferrable: bool) {
        if !self.is_open {
            return;
        }
        self.unsent.is_awaited |= !is_deferrable;
        self.unsent.has_items |= is_deferrable;
        if self.items.back().is_none_or(|frame| frame.len() >= FRAME_BYTES) {
            self.items.push_back(Vec::new());
        }
        if let Some(frame) = self.items.back_mut() {
            wire::put(item, frame);
        }
    }

    /// When [`CommandQueue::poll_frame`] is due, which may be in the past. `None` if there is nothing to send.
    #[must_use]
    pub fn next_timeout(&self) -> Option<MonotonicTime> {
        let UnsentOutput { commands, bytes, is_awaited, has_items, has_backlog, deadline } = self.unsent;
        if !self.is_open {
            None
        } else if has_backlog || commands >= FLUSH_COMMANDS || bytes >= FLUSH_BYTES {
            Some(MonotonicTime::ZERO)
        } else if is_awaited {
            Some(if self.awaited > LONE_COMMANDS_MAX { self.next_frame_at } else { MonotonicTime::ZERO })
        } else {
            (commands > 0 || has_items).then_some(deadline.unwrap_or_default())
        }
    }

    /// Returns the next frame if it is due. Each stream may measure `now` from a different origin.
    pub fn poll_frame(&mut self, now: MonotonicTime) -> Option<Vec<u8>> {
        if self.unsent.commands > 0 || self.unsent.has_items {
            self.unsent.deadline.get_or_insert(now + DEFERRAL_MAX);
        }
        if self.next_timeout()? > now {
            return None;
        }
        let frame = self.take_frame()?;
        self.next_frame_at = now + FRAME_INTERVAL;
        Some(frame)
    }

    /// Returns the next frame to send on the open stream, whether or not it is due.
    pub fn take_frame(&mut self) -> Option<Vec<u8>> {
        if !self.is_open {
            return None;
        }
        let mut frame = self.items.pop_front().unwrap_or_default();
        if !self.items.is_empty() {
            // A command must not overtake an earlier item.
            self.unsent.has_backlog = true;
            return Some(frame);
        }
        let begin = self.unanswered.partition_point(|command| command.number <= self.sent);
        let mut commands = Cow::Borrowed(&[][..]);
        let mut first = 0;
        let mut count = 0;
        let mut deferrable = 0;
        let mut total_work = 0;
        let mut has_more = false;
        for QueuedCommand { number, bytes, is_deferrable, work } in self.unanswered.range(begin..) {
            let bytes = match self.command_bytes_max {
                None if bytes.len() > COMMAND_BYTES_PORTABLE => break,
                Some(max) if bytes.len() > max => PLACEHOLDER_COMMAND,
                _ => bytes.as_slice(),
            };
            // Sequence numbers in a frame must be consecutive, but an answered command can leave a gap.
            let follows = count == 0 || *number == first + count;
            let fits = count < FRAME_COMMANDS_MAX && commands.len() + bytes.len() <= FRAME_BYTES;
            // Items do not wait for a large command: the first frame must arrive before any lease is granted.
            if (count > 0 || !frame.is_empty()) && !(follows && fits) {
                has_more = true;
                break;
            }
            if count == 0 {
                first = *number;
                commands = bytes.into();
            } else {
                if let Cow::Borrowed(earlier) = commands {
                    commands = Vec::with_capacity(self.unsent.bytes.min(FRAME_BYTES)).into();
                    commands.to_mut().extend_from_slice(earlier);
                }
                commands.to_mut().extend_from_slice(bytes);
            }
            count += 1;
            self.sent = *number;
            deferrable += u64::from(*is_deferrable);
            total_work += work;
        }
        if has_more {
            self.unsent.has_backlog = true;
        } else {
            self.unsent = UnsentOutput::default();
        }
        if count > 0 {
            debug_assert_eq!(first + count - 1, self.sent, "a frame's commands are consecutive");
            let deferrable = (deferrable > 0).then_some(deferrable);
            let work = (total_work > 0).then_some(total_work);
            frame.reserve(ITEM_HEADER_BYTES + commands.len());
            wire::put(
                &NodeToLeader::Commands { first, count, commands: &commands, deferrable, work },
                &mut frame,
            );
        }
        (!frame.is_empty()).then_some(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FrameDecoder;

    /// Returns the sizes of the commands in the frames that are ready.
    fn sent(queue: &mut CommandQueue) -> Vec<usize> {
        let mut sizes = Vec::new();
        while let Some(frame) = queue.take_frame() {
            let mut items = FrameDecoder::new(&frame);
            while let Some(item) = items.take::<NodeToLeader<'_>>().expect("an item") {
                if let NodeToLeader::Commands { commands, .. } = item {
                    sizes.push(commands.len());
                }
            }
        }
        sizes
    }

    #[test]
    fn a_large_command_waits_for_the_limit_of_its_stream() {
        for (size, max, expected) in [
            (COMMAND_BYTES_PORTABLE + 1, COMMAND_BYTES_PORTABLE, PLACEHOLDER_COMMAND.len()),
            (COMMAND_BYTES_MAX, COMMAND_BYTES_MAX, COMMAND_BYTES_MAX),
        ] {
            let mut queue = CommandQueue::default();
            queue.push(vec![7; COMMAND_BYTES_PORTABLE]);
            queue.push(vec![7; size]);
            for _stream in 0..2 {
                queue.open(Vec::new());
                assert_eq!(sent(&mut queue), [COMMAND_BYTES_PORTABLE]);
                queue.set_command_bytes_max(max);
                assert_eq!(sent(&mut queue), [expected]);
            }
        }
    }

    #[test]
    fn a_large_command_does_not_delay_the_first_frame() {
        let mut queue = CommandQueue::default();
        queue.push(vec![7; FRAME_BYTES + 1]);
        queue.open(Vec::new());
        assert_eq!(queue.take_frame(), Some(NodeToLeader::StartDelivery(Vec::new()).to_frame()));
        assert_eq!(sent(&mut queue), [FRAME_BYTES + 1]);
    }

    #[test]
    fn an_oversized_command_is_replaced() {
        let mut queue = CommandQueue::default();
        queue.open(Vec::new());
        queue.push(vec![7; COMMAND_BYTES_MAX + 1]);
        assert_eq!(sent(&mut queue), [PLACEHOLDER_COMMAND.len()]);
    }

    #[test]
    fn many_items_take_several_frames_and_precede_later_commands() {
        let mut queue = CommandQueue::default();
        queue.open(Vec::new());
        (0..100).for_each(|_| queue.send_item(&NodeToLeader::StopDelivery(vec![Position(u64::MAX); 1000])));
        queue.push(vec![7; 10]);
        let frames: Vec<_> = std::iter::from_fn(|| queue.take_frame()).collect();
        assert!(frames.iter().all(|frame| frame.len() < 2 * FRAME_BYTES));
        assert!(frames.last().expect("a frame").ends_with(&[7; 10]));
    }

    #[test]
    fn a_frame_holds_no_more_commands_than_an_entry_can_apply() {
        let mut queue = CommandQueue::default();
        queue.open(Vec::new());
        (0..=FRAME_COMMANDS_MAX).for_each(|_| _ = queue.push(vec![7]));
        assert_eq!(sent(&mut queue), [500, 1]);
    }
}
