//! The messages that have arrived from one peer, but have not been delivered to local clients yet.
//!
//! A link carries the messages of all tenants in one order, and a message can cost far more to deliver than to
//! read. Frames are therefore read ahead, and a task of the scheduler delivers each tenant's messages. Those
//! stay in order, and no client can observe the order between tenants.
//!
//! A frame is acknowledged only once it and all earlier frames are delivered. Everything in the inbox is therefore
//! still in the peer's outbox, whose limits and division between tenants apply here too.

use std::collections::{HashMap, VecDeque};
use std::vec;

use revoq_credentials::TenantName;
use revoq_message::Message;

use super::AckUrgency;
use super::outbox::ForwardedMessage;

/// The undelivered messages of one link, by tenant.
#[derive(Debug, Default)]
pub(super) struct MeshInbox {
    /// No queue is empty.
    queues: HashMap<TenantName, VecDeque<MessageRun>>,
    /// The frames that are not complete, oldest first.
    frames: VecDeque<InboxFrame>,
    /// The serial number of the first of `frames`.
    first_frame: usize,
    /// The memory of `frames`.
    bytes: usize,
    /// The number of the last item of the complete frames.
    completed: u64,
}

/// Consecutive messages of one tenant in one frame. In a queue, it is empty only while its messages are
/// [taken](MeshInbox::take).
#[derive(Debug)]
pub(super) struct MessageRun {
    /// The frame's serial number.
    frame: usize,
    pub(super) messages: vec::IntoIter<ForwardedMessage>,
}

#[derive(Debug)]
struct InboxFrame {
    last: u64,
    bytes: usize,
    urgency: AckUrgency,
    /// The number of its runs that are still queued.
    runs: usize,
}

/// A frame that is being decoded.
pub(super) struct ReceivedFrame {
    /// The number of its last item.
    last: u64,
    /// Its memory, including that of its decoded messages.
    bytes: usize,
    pub(super) urgency: AckUrgency,
    /// Its messages, in runs of one tenant each.
    runs: Vec<Vec<ForwardedMessage>>,
}

impl ReceivedFrame {
    pub(super) fn new(last: u64, bytes: usize) -> ReceivedFrame {
        ReceivedFrame { last, bytes, urgency: AckUrgency::Soon, runs: Vec::new() }
    }

    pub(super) fn push(&mut self, message: ForwardedMessage) {
        self.bytes += size_of::<ForwardedMessage>() + size_of::<Message>() + size_of_val(&message.offers[..]);
        match self.runs.last_mut() {
            Some(run) if run[0].tenant == message.tenant => run.push(message),
            _ => self.runs.push(vec![message]),
        }
    }
}

impl MeshInbox {
    /// Returns the tenants that had no message in the inbox before.
    pub(super) fn push(&mut self, received: ReceivedFrame) -> Vec<TenantName> {
        let ReceivedFrame { last, bytes, urgency, runs } = received;
        let frame = self.first_frame.wrapping_add(self.frames.len());
        self.frames.push_back(InboxFrame { last, bytes, urgency, runs: runs.len() });
        self.bytes += bytes;
        let mut started = Vec::new();
        for run in runs {
            let queue = self.queues.entry(run[0].tenant.clone()).or_insert_with_key(|tenant| {
                started.push(tenant.clone());
                VecDeque::new()
            });
            queue.push_back(MessageRun { frame, messages: run.into_iter() });
        }
        started
    }

    /// Takes a tenant's next messages, so that they can be delivered without locking the inbox. No further ones can be
    /// taken until [`MeshInbox::put_back`].
    pub(super) fn take(&mut self, tenant: &TenantName) -> Option<MessageRun> {
        let next = self.queues.get_mut(tenant)?.front_mut().filter(|run| run.messages.len() > 0)?;
        Some(MessageRun { frame: next.frame, messages: std::mem::take(&mut next.messages) })
    }

    /// Returns the undelivered rest of a run to its queue. Gives it back if the inbox was discarded in the meantime.
    pub(super) fn put_back(&mut self, tenant: &TenantName, rest: MessageRun) -> Result<(), MessageRun> {
        let is_current = |queue: &&mut VecDeque<MessageRun>| queue[0].frame == rest.frame;
        let Some(queue) = self.queues.get_mut(tenant).filter(is_current) else { return Err(rest) };
        if rest.messages.len() > 0 {
            queue[0] = rest;
            return Ok(());
        }
        self.frames[rest.frame.wrapping_sub(self.first_frame)].runs -= 1;
        queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(tenant);
        }
        Ok(())
    }

    pub(super) fn has_messages(&self, tenant: &TenantName) -> bool {
        self.queues.contains_key(tenant)
    }

    /// Removes the frames that can be acknowledged now. Returns how urgent that is, if there are any.
    pub(super) fn complete_frames(&mut self) -> Option<AckUrgency> {
        let mut urgency = None;
        while let Some(frame) = self.frames.pop_front_if(|frame| frame.runs == 0) {
            self.first_frame = self.first_frame.wrapping_add(1);
            self.bytes -= frame.bytes;
            self.completed = self.completed.max(frame.last);
            urgency = urgency.max(Some(frame.urgency));
        }
        urgency
    }

    /// The number of the last item that can be acknowledged.
    pub(super) fn completed(&self) -> u64 {
        self.completed
    }

    /// The memory of the frames that are not complete, or `None` if there are none.
    pub(super) fn backlog(&self) -> Option<usize> {
        (!self.frames.is_empty()).then_some(self.bytes)
    }

    /// Empties the inbox, and returns the undelivered messages in no particular order.
    pub(super) fn discard(&mut self) -> impl Iterator<Item = ForwardedMessage> + use<> {
        let first_frame = self.first_frame.wrapping_add(self.frames.len());
        let discarded = std::mem::replace(self, MeshInbox { first_frame, ..MeshInbox::default() });
        discarded.queues.into_values().flatten().flat_map(|run| run.messages)
    }
}
