//! Checks the commands from broker nodes before they enter the log.

use bytes::Bytes;
use minicbor::decode::Error;
use revoq_consensus::COMMAND_SIZE_MAX;
use revoq_message_log::{COMMAND_BYTES_MAX, FrameDecoder, NodeToLeader, check_commands};

/// The bytes that an entry adds to a batch of commands.
const OVERHEAD: usize = 1024;
const _: () = assert!(COMMAND_BYTES_MAX + OVERHEAD <= COMMAND_SIZE_MAX, "a command must fit in an entry");

/// Returns the frame if every replica can store and decode its commands.
///
/// # Errors
/// The frame is malformed, or has an oversized batch. No node sends either.
pub(super) fn check(frame: Bytes) -> Result<Bytes, Error> {
    let mut items = FrameDecoder::new(&frame);
    while let Some(item) = items.take::<NodeToLeader<'_>>()? {
        if let NodeToLeader::Commands { commands, .. } = item {
            if commands.len() > COMMAND_BYTES_MAX {
                return Err(Error::message("more commands than an entry can hold"));
            }
            check_commands(commands)?;
        }
    }
    Ok(frame)
}

#[cfg(test)]
mod tests {
    use revoq_message_log::PLACEHOLDER_COMMAND;

    use super::*;

    fn is_accepted(commands: &[u8]) -> bool {
        let item = NodeToLeader::Commands { first: 1, count: 1, commands, deferrable: None, work: None };
        check(revoq_rows::encode(&item).into()).is_ok()
    }

    #[test]
    fn an_oversized_batch_is_rejected() {
        assert!(is_accepted(&PLACEHOLDER_COMMAND.repeat(COMMAND_BYTES_MAX)));
        assert!(!is_accepted(&PLACEHOLDER_COMMAND.repeat(COMMAND_BYTES_MAX + 1)));
    }

    #[test]
    fn a_command_that_would_stop_the_replicas_is_rejected() {
        assert!(!is_accepted(&[PLACEHOLDER_COMMAND, &[7]].concat()));
    }
}
