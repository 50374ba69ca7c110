//! The protocol between a broker node and the leader: an ordered sequence of CBOR items in each direction.

use minicbor::{Decode, Decoder, Encode};

use crate::{Effect, Outcome, Position};

/// The approximate size of a frame, in bytes.
pub(crate) const FRAME_BYTES: usize = 64 * 1024;

/// Identifies an entry of one log. A restored or replaced log has a different entry at the same index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ResumePoint {
    #[n(0)]
    pub(crate) index: u64,
    /// The FNV-1a hash of the start of the entry.
    #[n(1)]
    pub(crate) hash: u64,
}

/// From a broker node to the leader.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum NodeToLeader<'b> {
    /// Commands numbered from `first`, encoded as in a [`crate::CommandBatch`].
    #[n(0)]
    Commands {
        /// The sequence number of the first command.
        #[n(0)]
        first: u64,
        /// The number of commands.
        #[n(1)]
        count: u64,
        /// The commands.
        #[cbor(b(2), with = "minicbor::bytes")]
        commands: &'b [u8],
        /// The number of those commands that no client waits for.
        #[n(3)]
        deferrable: Option<u64>,
        /// Their [work](crate::LogCommand::work), if they have any and the cluster has several tenants. Release 0.7.0
        /// neither sends nor reads it.
        #[n(4)]
        work: Option<u64>,
    },
    /// Requests the new messages of these filters' queues, for sessions connected to this node.
    #[n(1)]
    StartDelivery(#[n(0)] Vec<Position>),
    /// Stops delivery for these filters. No session on this node uses these filters any more. Nor does any
    /// session have an unanswered subscription to them: such a subscription would also make the leader
    /// deliver their messages.
    #[n(2)]
    StopDelivery(#[n(0)] Vec<Position>),
    /// Acknowledges that this node has received the subscriptions of persistent sessions up to this index.
    #[n(3)]
    AckInterest(#[n(0)] u64),
    /// Requests a lease, which bounds how long the node may rely on the subscriptions that it has received.
    #[n(4)]
    Renew(#[n(0)] u64),
    /// Requests only the changes since a [`LeaderToNode::Checkpoint`]. Must be the first item of a stream.
    #[n(5)]
    Resume(#[n(0)] ResumePoint),
    /// A copy of a [`NodeToLeader::Renew`] that may be waiting behind commands. It is the only item of a
    /// separate stream, and the grant is sent on the process's main stream.
    #[n(6)]
    UrgentRenew {
        /// As in [`crate::Process`].
        #[cbor(n(0), with = "minicbor::bytes")]
        incarnation: [u8; 16],
        /// The number of the request.
        #[n(1)]
        sequence: u64,
    },
    /// Requests a [`LeaderToNode::Share`] now and whenever it changes.
    #[n(7)]
    RequestCredit {
        /// Whether commands wait for credit. While they do, the request is repeated once per round trip.
        #[n(0)]
        is_waiting: bool,
    },
}

impl NodeToLeader<'_> {
    /// Returns a frame that holds only this item.
    #[must_use]
    pub fn to_frame(&self) -> Vec<u8> {
        revoq_rows::encode(self)
    }
}

/// From the leader to a broker node.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum LeaderToNode<'b> {
    /// The response to a command.
    #[n(0)]
    Response {
        /// The number of the command.
        #[n(0)]
        number: u64,
        /// The position of the command in the log. For a claim, the position as of which to read the session.
        #[n(1)]
        position: Position,
        /// The result of the command.
        #[n(2)]
        outcome: Outcome,
    },
    /// Commands from this number on are missing, and must be resent.
    #[n(1)]
    Gap(#[n(0)] u64),
    /// A message for persistent sessions.
    #[n(2)]
    Message {
        /// The position of the message in the log.
        #[n(0)]
        position: Position,
        /// The persistent session that published it, or [`Position::START`].
        #[n(1)]
        publisher: Position,
        /// The filters that match it.
        #[n(2)]
        filters: Vec<Position>,
        /// The message, in the `revoq-message` wire format. Empty if it exceeds
        /// [`crate::COMMAND_BYTES_PORTABLE`]: sessions then read it in a page, within the memory budget for
        /// reads.
        #[cbor(b(3), with = "minicbor::bytes")]
        message: &'b [u8],
    },
    /// The response to [`NodeToLeader::StartDelivery`]. The node must read the messages up to the first
    /// position; later messages are pushed. None was published to the requested queues between the second position
    /// and the first.
    #[n(3)]
    DeliveryStarted(#[n(0)] Position, #[n(1)] Option<Position>),
    /// Whether persistent sessions subscribe to a filter.
    #[n(4)]
    Interest {
        /// The index of the entry that made the change.
        #[n(0)]
        index: u64,
        /// The name of the tenant.
        #[b(1)]
        tenant: &'b str,
        /// The topic filter.
        #[b(2)]
        filter: &'b str,
        /// Whether any persistent session subscribes to the filter.
        #[n(3)]
        is_wanted: bool,
    },
    /// The interest of persistent sessions has been sent in full up to this index. The node responds with
    /// [`NodeToLeader::AckInterest`]. Before the first such item on a stream that was not resumed, the node
    /// must assume interest in every topic.
    #[n(5)]
    Announced(#[n(0)] u64),
    /// Another connection has taken over the client ID that was claimed at this position.
    #[n(6)]
    TakenOver(#[n(0)] Position),
    /// A will to publish to clients without a persistent session.
    #[n(7)]
    Will {
        /// The name of the tenant.
        #[b(0)]
        tenant: &'b str,
        /// The position of the will in the log.
        #[n(1)]
        position: Position,
        /// The message, in the `revoq-message` wire format.
        #[cbor(b(2), with = "minicbor::bytes")]
        message: &'b [u8],
    },
    /// The response to [`NodeToLeader::Renew`]. The lease runs from when the request was sent.
    #[n(8)]
    Grant {
        /// The number of the request.
        #[n(0)]
        sequence: u64,
        /// The length of the lease.
        #[n(1)]
        lease_ms: u64,
        /// The log time, in ms.
        #[n(2)]
        time: u64,
    },
    /// Messages were skipped because this node was too slow. The node must read the messages up to this
    /// position.
    #[n(9)]
    Missed(#[n(0)] Position),
    /// The counts of a shared subscription's persistent members. Sent as part of the interest of persistent
    /// sessions.
    #[n(10)]
    Members {
        /// The name of the tenant.
        #[b(0)]
        tenant: &'b str,
        /// The whole topic filter.
        #[b(1)]
        filter: &'b str,
        /// The number of persistent members. Zero means that the subscription no longer exists.
        #[n(2)]
        members: u32,
        /// The number of those members that are connected.
        #[n(3)]
        present: u32,
    },
    /// The claim positions of this node's connections that still own their client IDs.
    #[n(11)]
    HeldClaims(#[n(0)] Vec<Position>),
    /// Ends the list of held claims. Any unlisted claim up to this position has lost its client ID.
    #[n(12)]
    HeldClaimsEnd(#[n(0)] Position),
    /// The node has been sent the interest as of this entry, and all requested messages up to it.
    #[n(13)]
    Checkpoint(#[n(0)] ResumePoint),
    /// The first item of a stream whose [`NodeToLeader::Resume`] was accepted. The node keeps its interest
    /// table.
    #[n(14)]
    Resumed,
    /// On a resumed stream: these queues have messages that were not pushed.
    #[n(15)]
    QueuesChanged {
        /// The numbers of the queues, including those that the node does not read.
        #[n(0)]
        queues: Vec<Position>,
        /// Their sessions must read the messages up to this position.
        #[n(1)]
        until: Position,
    },
    /// The number of [paced](crate::PacedCommands) commands that the node may have in the log, not yet applied.
    #[n(16)]
    Share(#[n(0)] u64),
}

impl<'b> LeaderToNode<'b> {
    /// Returns the item for an effect of entry `index`, if it changes the interest of persistent sessions.
    pub(crate) fn interest_change(index: u64, effect: &'b Effect) -> Option<LeaderToNode<'b>> {
        match effect {
            Effect::Interest { tenant, filter, is_wanted } => {
                Some(LeaderToNode::Interest { index, tenant, filter, is_wanted: *is_wanted })
            }
            Effect::Members { tenant, filter, members, present } => {
                Some(LeaderToNode::Members { tenant, filter, members: *members, present: *present })
            }
            _ => None,
        }
    }
}

/// Appends an item to a frame.
pub(crate) fn put<T: Encode<()>>(item: &T, frame: &mut Vec<u8>) {
    revoq_rows::encode_into(item, frame);
}

/// A decoder for the items of a frame. It skips items from a later release.
pub struct FrameDecoder<'b> {
    decoder: Decoder<'b>,
    len: usize,
}

impl<'b> FrameDecoder<'b> {
    /// Creates a decoder for `frame`.
    #[must_use]
    pub fn new(frame: &'b [u8]) -> FrameDecoder<'b> {
        FrameDecoder { decoder: Decoder::new(frame), len: frame.len() }
    }

    /// Returns the next item, or `None` at the end of the frame.
    ///
    /// # Errors
    /// Fails if the rest of the frame is not valid CBOR.
    pub fn take<T: Decode<'b, ()>>(&mut self) -> Result<Option<T>, minicbor::decode::Error> {
        while self.decoder.position() < self.len {
            let begin = self.decoder.position();
            if let Ok(item) = self.decoder.decode() {
                return Ok(Some(item));
            }
            self.decoder.set_position(begin);
            self.decoder.skip()?;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// [`NodeToLeader`] in release 0.7.0.
    #[derive(Debug, PartialEq, Encode, Decode)]
    enum Released {
        #[n(0)]
        Commands(
            #[n(0)] u64,
            #[n(1)] u64,
            #[cbor(n(2), with = "minicbor::bytes")] Vec<u8>,
            #[n(3)] Option<u64>,
        ),
    }

    #[test]
    fn commands_are_compatible_with_the_previous_release() {
        let current = |added| NodeToLeader::Commands {
            first: 5,
            count: 1,
            commands: &[7],
            deferrable: Some(1),
            work: added,
        };
        let released = Released::Commands(5, 1, vec![7], Some(1));
        let frame = revoq_rows::encode(&released);
        assert_eq!(FrameDecoder::new(&frame).take().expect("an item"), Some(current(None)));
        let frame = revoq_rows::encode(&current(Some(1)));
        assert_eq!(FrameDecoder::new(&frame).take().expect("an item"), Some(released));
    }
}
