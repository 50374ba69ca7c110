//! A broker node's side of its stream to the leader.

use std::collections::VecDeque;

use crate::wire::{self, FRAME_BYTES, NodeToLeader};
use crate::{LogCommand, Position};

/// The maximum number of unanswered commands.
const COMMANDS_MAX: usize = 4096;
/// The maximum total size of unanswered commands, in bytes. A single command is always accepted.
const BYTES_MAX: usize = 8 * 1024 * 1024;

/// The maximum size of a command, in bytes: a payload of 16 MiB, with room for its topic and properties.
pub const COMMAND_BYTES_MAX: usize = 17 * 1024 * 1024;
/// The size of the largest command that every release accepts: the broker's default MQTT packet size limit,
/// plus metadata.
pub const COMMAND_BYTES_PORTABLE: usize = 1056 * 1024;
/// An item that is not a valid command. It replaces an oversized command, and its outcome is `Unknown`.
pub const PLACEHOLDER_COMMAND: &[u8] = &[0xf6];

/// The outgoing commands of one process. They are sent to the current leader in order, and resent until they
/// are answered.
#[derive(Debug, Default)]
pub struct CommandQueue {
    /// Unanswered commands with their sequence numbers. Responses can arrive out of order.
    unanswered: VecDeque<(u64, Vec<u8>)>,
    bytes: usize,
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

/// The result of [`CommandQueue::handle_response`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirstOrDuplicate {
    /// This is the first response to the command.
    First,
    /// The command was already answered.
    Duplicate,
}

impl CommandQueue {
    /// Enqueues a command and returns its sequence number. Returns `None` if too many commands are
    /// unanswered; retry after a response.
    pub fn command(&mut self, command: &LogCommand<'_>) -> Option<u64> {
        if !self.has_room() {
            return None;
        }
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        Some(self.push(bytes))
    }

    /// Enqueues an encoded command, even if [`CommandQueue::has_room`] is false, and returns its sequence
    /// number.
    pub fn push(&mut self, command: Vec<u8>) -> u64 {
        // A replica could not read a frame this large. The command would be resent forever, and would block
        // all later commands.
        let command = if command.len() > COMMAND_BYTES_MAX { PLACEHOLDER_COMMAND.to_vec() } else { command };
        self.bytes += command.len();
        self.last += 1;
        self.unanswered.push_back((self.last, command));
        self.last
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

    /// Records the response to a command.
    pub fn handle_response(&mut self, number: u64) -> FirstOrDuplicate {
        let Ok(at) = self.unanswered.binary_search_by_key(&number, |(number, _)| *number) else {
            return FirstOrDuplicate::Duplicate;
        };
        self.last_answered = self.last_answered.max(number);
        // This is almost always the oldest command.
        if let Some((_, bytes)) = self.unanswered.remove(at) {
            self.bytes -= bytes.len();
        }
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
        (self.sent, self.is_open, self.command_bytes_max) = (0, true, None);
        self.items.clear();
        self.send_item(&NodeToLeader::StartDelivery(wanted));
    }

    /// Sets the size of the largest command that the current stream accepts. Until this is called, sending
    /// stops at the first command that exceeds [`COMMAND_BYTES_PORTABLE`].
    pub fn set_command_bytes_max(&mut self, bytes: usize) {
        self.command_bytes_max = Some(bytes);
    }

    /// Records that the stream has ended.
    pub fn close(&mut self) {
        self.is_open = false;
    }

    /// Resends the unanswered commands, starting at sequence number `from`.
    pub fn resend(&mut self, from: u64) {
        self.sent = self.sent.min(from.saturating_sub(1));
    }

    /// Sends an item other than a command. It is not resent on the next stream.
    pub fn send_item(&mut self, item: &NodeToLeader<'_>) {
        if !self.is_open {
            return;
        }
        if self.items.back().is_none_or(|frame| frame.len() >= FRAME_BYTES) {
            self.items.push_back(Vec::new());
        }
        if let Some(frame) = self.items.back_mut() {
            wire::put(item, frame);
        }
    }

    /// Returns the next frame to send on the open stream.
    pub fn take_frame(&mut self) -> Option<Vec<u8>> {
        if !self.is_open {
            return None;
        }
        let mut frame = self.items.pop_front().unwrap_or_default();
        if !self.items.is_empty() {
            // A command must not overtake an earlier item.
            return Some(frame);
        }
        let begin = self.unanswered.partition_point(|(number, _)| *number <= self.sent);
        let (mut commands, mut first, mut count) = (Vec::new(), 0, 0);
        for (number, bytes) in self.unanswered.range(begin..) {
            let bytes = match self.command_bytes_max {
                None if bytes.len() > COMMAND_BYTES_PORTABLE => break,
                Some(max) if bytes.len() > max => PLACEHOLDER_COMMAND,
                _ => bytes.as_slice(),
            };
            // Sequence numbers in a frame must be consecutive, but an answered command can leave a gap.
            let follows = count == 0 || *number == first + count;
            if count > 0 && (!follows || commands.len() + bytes.len() > FRAME_BYTES) {
                break;
            }
            if count == 0 {
                first = *number;
            }
            commands.extend_from_slice(bytes);
            (count, self.sent) = (count + 1, *number);
        }
        if count > 0 {
            wire::put(&NodeToLeader::Commands { first, count, commands: &commands }, &mut frame);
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
}
