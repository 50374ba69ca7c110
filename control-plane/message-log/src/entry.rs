//! Log entries, into which the leader packs the commands of many broker nodes.

use minicbor::{Decode, Encode};

use crate::{LogCommand, Process};

/// The per-tenant limits until the first [`LogCommand::SetQuotas`]. The leader includes them in each entry,
/// so that all replicas apply the same values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct TenantLimits {
    /// The maximum number of queued messages per topic filter. Beyond it, the oldest are dropped.
    #[n(0)]
    pub queue_messages: u64,
    /// The maximum total size of queued messages, in bytes.
    #[n(1)]
    pub queue_bytes: u64,
    /// The maximum number of retained messages.
    #[n(2)]
    pub retained_messages: u64,
    /// The maximum total size of retained messages, in bytes.
    #[n(3)]
    pub retained_bytes: u64,
    /// The maximum number of sessions, including those of connected clients.
    #[n(4)]
    pub sessions: u64,
}

/// One entry of the log.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct MessageLogEntry<'b> {
    /// Milliseconds since the Unix epoch, by the leader's clock.
    #[n(0)]
    pub time: u64,
    /// The limits that apply to each tenant.
    #[n(1)]
    pub limits: TenantLimits,
    /// The batches in arrival order. Together they hold at most [`crate::POSITIONS_PER_ENTRY`] commands.
    #[b(2)]
    pub batches: Vec<CommandBatch<'b>>,
}

/// Consecutive commands from one broker node, the leader or an administrator.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CommandBatch<'b> {
    /// The sender, or `None` for the leader or an administrator.
    #[n(0)]
    pub from: Option<Process>,
    /// The sequence number of the first command. Each process numbers its commands from 1, so that they are
    /// applied without duplicates or gaps.
    #[n(1)]
    pub first: u64,
    /// The concatenated commands. They are decoded one at a time, so the leader can pack them as received.
    #[cbor(b(2), with = "minicbor::bytes")]
    pub commands: &'b [u8],
}

impl MessageLogEntry<'_> {
    /// Encodes the entry for the log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        // More than the fields of an entry or a batch need, so that the commands are copied only once.
        const HEADER_BYTES: usize = 80;
        let batches: usize = self.batches.iter().map(|batch| HEADER_BYTES + batch.commands.len()).sum();
        let mut out = Vec::with_capacity(HEADER_BYTES + batches);
        revoq_rows::encode_into(self, &mut out);
        out
    }
}

impl LogCommand<'_> {
    /// Appends the command to a [batch](CommandBatch::commands).
    pub fn encode(&self, out: &mut Vec<u8>) {
        revoq_rows::encode_into(self, out);
    }
}
