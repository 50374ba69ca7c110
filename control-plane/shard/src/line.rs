//! A broker node's side of its stream to the leader.

use std::collections::VecDeque;

use crate::wire::{self, FRAME_BYTES, Up};
use crate::{Command, Position};

/// The maximum number of unanswered commands.
const COMMANDS_MAX: usize = 4096;
/// The maximum total size of unanswered commands, in bytes. A single command is always accepted.
const BYTES_MAX: usize = 8 * 1024 * 1024;

/// The maximum size of a command, in bytes: the broker's default MQTT packet size limit, plus metadata.
pub const COMMAND_BYTES_MAX: usize = 1056 * 1024;
/// An item that is not a valid command. It replaces an oversized command, and its outcome is `Unknown`.
pub const NOTHING: &[u8] = &[0xf6];

/// The outgoing commands of one process. They are sent to the current leader in order, and resent until they
/// are answered.
#[derive(Debug, Default)]
pub struct Line {
    /// Unanswered commands with their sequence numbers. Responses can arrive out of order.
    unanswered: VecDeque<(u64, Vec<u8>)>,
    bytes: usize,
    last: u64,
    /// The highest sequence number sent on the current stream.
    sent: u64,
    /// Encoded items other than commands that have yet to be sent.
    items: Vec<u8>,
    is_open: bool,
}

/// The result of [`Line::answered`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Heard {
    /// This is the first response to the command.
    First,
    /// The command was already answered.
    Again,
}

impl Line {
    /// Enqueues a command and returns its sequence number. Returns `None` if too many commands are
    /// unanswered; retry after a response.
    pub fn command(&mut self, command: &Command<'_>) -> Option<u64> {
        if !self.has_room() {
            return None;
        }
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        Some(self.push(bytes))
    }

    /// Enqueues an encoded command, even if [`Line::has_room`] is false, and returns its sequence
    /// number.
    pub fn push(&mut self, command: Vec<u8>) -> u64 {
        // A replica could not read a frame this large. The command would be resent forever, and would block
        // all later ones.
        let command = if command.len() > COMMAND_BYTES_MAX { NOTHING.to_vec() } else { command };
        self.bytes += command.len();
        self.last += 1;
        self.unanswered.push_back((self.last, command));
        self.last
    }

    /// Whether every command is answered.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.unanswered.is_empty()
    }

    /// Whether another command would be accepted.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.unanswered.is_empty() || (self.unanswered.len() < COMMANDS_MAX && self.bytes < BYTES_MAX)
    }

    /// Records the response to a command.
    pub fn answered(&mut self, number: u64) -> Heard {
        let Ok(at) = self.unanswered.binary_search_by_key(&number, |(number, _)| *number) else {
            return Heard::Again;
        };
        // This is almost always the oldest command.
        if let Some((_, bytes)) = self.unanswered.remove(at) {
            self.bytes -= bytes.len();
        }
        Heard::First
    }

    /// Starts a new stream and requests the `wanted` filters on it. All unanswered commands are resent.
    pub fn open(&mut self, wanted: Vec<Position>) {
        (self.sent, self.is_open) = (0, true);
        self.items.clear();
        self.say(&Up::Want(wanted));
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
    pub fn say(&mut self, item: &Up<'_>) {
        if self.is_open {
            wire::put(item, &mut self.items);
        }
    }

    /// Returns the next frame to send on the open stream.
    pub fn take_frame(&mut self) -> Option<Vec<u8>> {
        if !self.is_open {
            return None;
        }
        let mut frame = std::mem::take(&mut self.items);
        let begin = self.unanswered.partition_point(|(number, _)| *number <= self.sent);
        let (mut commands, mut first, mut count) = (Vec::new(), 0, 0);
        for (number, bytes) in self.unanswered.range(begin..) {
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
            wire::put(&Up::Commands { first, count, commands: &commands }, &mut frame);
        }
        (!frame.is_empty()).then_some(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Items;

    #[test]
    fn a_command_that_is_too_large_is_not_said() {
        for (size, fits) in [(COMMAND_BYTES_MAX, true), (COMMAND_BYTES_MAX + 1, false)] {
            let (mut line, command) = (Line::default(), vec![7; size]);
            line.open(Vec::new());
            assert_eq!(line.push(command.clone()), 1);
            let frame = line.take_frame().expect("a frame");
            let mut items = Items::new(&frame);
            assert_eq!(items.take().expect("an item"), Some(Up::Want(Vec::new())));
            let commands = if fits { &command[..] } else { NOTHING };
            let said = items.take::<Up<'_>>().expect("an item");
            assert!(said == Some(Up::Commands { first: 1, count: 1, commands }), "{size} bytes");
        }
    }
}
