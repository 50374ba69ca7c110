//! Enforces the size limit for commands from broker nodes.

use bytes::Bytes;
use minicbor::decode::Error;
use revoq_consensus::{COMMAND_SIZE_MAX, COMMAND_SIZE_PORTABLE};
use revoq_credentials::Feature;
use revoq_message_log::{
    COMMAND_BYTES_MAX, COMMAND_BYTES_PORTABLE, FrameDecoder, NodeToLeader, PLACEHOLDER_COMMAND,
};

use crate::state::CredentialState;

/// The bytes that an entry adds to a batch of commands.
const OVERHEAD: usize = 1024;
const _: () = assert!(COMMAND_BYTES_MAX + OVERHEAD <= COMMAND_SIZE_MAX, "a command must fit in an entry");
const _: () = assert!(COMMAND_BYTES_PORTABLE + OVERHEAD <= COMMAND_SIZE_PORTABLE, "also for older replicas");

/// Replaces a command that is too large for any log entry with a command whose outcome is `Unknown`.
/// Otherwise the broker node would resend the oversized command forever, and no later command would be
/// applied.
///
/// # Errors
/// The frame is malformed, or has an oversized batch of several commands, which no node sends.
pub(super) fn enforce_size_limit(frame: Bytes, state: &CredentialState) -> Result<Bytes, Error> {
    // Replicas of earlier releases cannot receive larger entries.
    let is_large = frame.len() > COMMAND_BYTES_PORTABLE && state.is_in_use(Feature::Quotas);
    limit_to(frame, if is_large { COMMAND_BYTES_MAX } else { COMMAND_BYTES_PORTABLE })
}

fn limit_to(frame: Bytes, bytes_max: usize) -> Result<Bytes, Error> {
    if frame.len() <= bytes_max {
        return Ok(frame);
    }
    let mut items = FrameDecoder::new(&frame);
    let mut fitting = Vec::new();
    while let Some(item) = items.take::<NodeToLeader<'_>>()? {
        let item = match item {
            NodeToLeader::Commands { first, count: 1, commands, deferrable, .. }
                if commands.len() > bytes_max =>
            {
                NodeToLeader::Commands {
                    first,
                    count: 1,
                    commands: PLACEHOLDER_COMMAND,
                    deferrable,
                    work: None,
                }
            }
            NodeToLeader::Commands { commands, .. } if commands.len() > bytes_max => {
                return Err(Error::message("more commands than an entry can hold"));
            }
            item => item,
        };
        minicbor::encode(&item, &mut fitting).expect("writing to memory does not fail");
    }
    Ok(fitting.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 1000;

    fn frame(commands: &[u8], count: u64) -> Bytes {
        revoq_rows::encode(&NodeToLeader::Commands {
            first: 1,
            count,
            commands,
            deferrable: None,
            work: None,
        })
        .into()
    }

    #[test]
    fn an_oversized_command_is_replaced() {
        for (size, fits) in [(10, true), (LIMIT, true), (LIMIT + 1, false)] {
            let sent = frame(&vec![7; size], 1);
            let expected = if fits { sent.clone() } else { frame(PLACEHOLDER_COMMAND, 1) };
            assert_eq!(limit_to(sent, LIMIT).expect("a frame"), expected, "{size} bytes");
        }
    }

    #[test]
    fn an_oversized_batch_is_rejected() {
        assert!(limit_to(frame(&[0xf6; LIMIT + 1], 2), LIMIT).is_err());
    }
}
