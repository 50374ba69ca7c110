//! Runs the effects of a connection's packets in the order sent.

use std::collections::VecDeque;

/// The number of a client's packets that may wait for the message log or for other nodes. Reading then
/// pauses, which counts as `pending_packets`.
const EFFECTS_MAX: usize = 1_000; // limit: client-input
/// The total size of the packets that may wait in this way. One packet is always accepted.
const BYTES_MAX: usize = 1024 * 1024; // limit: client-input
/// The size of one client's waiting packets while storage has no room. The client is then not read, and its
/// keep-alive is suspended.
///
/// It is small, because every connection may then reach it.
const BLOCKED_BYTES_MAX: usize = 8 * 1024; // limit: waiting
/// The bytes that each effect counts towards that limit in addition to its size.
const EFFECT_OVERHEAD: usize = 256;

/// Consecutive effects of one kind run concurrently and complete in order. An effect of the other kind
/// starts only after they have completed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EffectKind {
    /// A PUBLISH. It is complete once its message is routed.
    #[default]
    Publish,
    /// A SUBSCRIBE or UNSUBSCRIBE. It is complete once it is acknowledged.
    Subscription,
}

/// The unfinished effects of one connection. `R` is a request that has not started, and `S` is the driver's
/// state for an effect that has.
///
/// The driver passes each request to [`admit`](EffectQueue::admit), and starts those that it or
/// [`next_to_start`](EffectQueue::next_to_start) returns. An effect may complete at once unless
/// [`has_started`](EffectQueue::has_started) is true. Otherwise it is [tracked](EffectQueue::track) until it
/// is the [`oldest`](EffectQueue::oldest) and is complete. The connection's will follows all of its effects.
#[derive(Debug)]
pub struct EffectQueue<R, S> {
    waiting: VecDeque<(EffectKind, usize, R)>,
    started: VecDeque<(usize, S)>,
    /// The kind of the started effects.
    kind: EffectKind,
    bytes: usize,
    is_blocked: bool,
}

impl<R, S> Default for EffectQueue<R, S> {
    fn default() -> EffectQueue<R, S> {
        EffectQueue {
            waiting: VecDeque::new(),
            started: VecDeque::new(),
            kind: EffectKind::default(),
            bytes: 0,
            is_blocked: false,
        }
    }
}

impl<R, S> EffectQueue<R, S> {
    /// Returns the request if it may start now, and otherwise queues it. `size` is in bytes.
    #[inline]
    pub fn admit(&mut self, kind: EffectKind, size: usize, request: R) -> Option<R> {
        if self.waiting.is_empty() && self.may_start(kind) {
            self.kind = kind;
            return Some(request);
        }
        self.enqueue(kind, size, request);
        None
    }

    /// Queues a request even if it could start now.
    pub fn enqueue(&mut self, kind: EffectKind, size: usize, request: R) {
        self.bytes += size;
        self.waiting.push_back((kind, size, request));
    }

    /// Returns the next queued request, if it may start now.
    pub fn next_to_start(&mut self) -> Option<R> {
        if !self.waiting.front().is_some_and(|(kind, ..)| self.may_start(*kind)) {
            return None;
        }
        let (kind, size, request) = self.waiting.pop_front()?;
        self.kind = kind;
        self.bytes -= size;
        self.is_blocked = false;
        Some(request)
    }

    /// Takes back the request that was returned last, because storage has no room for it.
    pub fn put_back(&mut self, size: usize, request: R) {
        self.bytes += size;
        self.is_blocked = true;
        self.waiting.push_front((self.kind, size, request));
    }

    /// Whether the next request was [put back](EffectQueue::put_back).
    #[inline]
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    #[inline]
    fn may_start(&self, kind: EffectKind) -> bool {
        self.started.is_empty() || self.kind == kind
    }

    /// Tracks the effect that was started last.
    pub fn track(&mut self, size: usize, effect: S) {
        self.bytes += size;
        self.started.push_back((size, effect));
    }

    /// The only effect that may complete next.
    pub fn oldest(&mut self) -> Option<&mut S> {
        self.started.front_mut().map(|(_, effect)| effect)
    }

    /// Removes the [`oldest`](EffectQueue::oldest) effect, which is complete.
    pub fn complete(&mut self) -> Option<S> {
        let (size, effect) = self.started.pop_front()?;
        self.bytes -= size;
        Some(effect)
    }

    /// Frees the memory of an empty queue, because most connections are idle most of the time.
    pub fn shrink(&mut self) {
        if self.is_empty() {
            *self = EffectQueue::default();
        }
    }

    /// Ends the queue, and returns the started effects in order. The other requests have had no effect.
    pub fn into_started(self) -> impl Iterator<Item = S> {
        self.started.into_iter().map(|(_, effect)| effect)
    }

    /// Whether an effect has started but not completed.
    #[inline]
    #[must_use]
    pub fn has_started(&self) -> bool {
        !self.started.is_empty()
    }

    /// Whether a request has not started yet.
    #[inline]
    #[must_use]
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether every effect is complete.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.has_started() && !self.has_waiting()
    }

    /// The size of the unfinished effects, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the driver must stop reading from the client.
    #[inline]
    #[must_use]
    pub fn is_full(&self) -> bool {
        let effects = self.waiting.len() + self.started.len();
        if self.is_blocked {
            return self.bytes + effects * EFFECT_OVERHEAD >= BLOCKED_BYTES_MAX;
        }
        effects > 1 && (effects >= EFFECTS_MAX || self.bytes >= BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::EffectKind::{Publish, Subscription};
    use super::*;

    #[test]
    fn effects_of_one_kind_are_pipelined_and_the_other_kind_waits() {
        let mut queue = EffectQueue::default();
        for (kind, name) in [(Publish, 'a'), (Publish, 'b'), (Subscription, 'c'), (Publish, 'd')] {
            queue.admit(kind, 1, name).into_iter().for_each(|name| queue.track(1, name));
        }
        assert_eq!((queue.complete(), queue.next_to_start()), (Some('a'), None));
        assert_eq!((queue.complete(), queue.next_to_start()), (Some('b'), Some('c')));
        queue.track(1, 'c');
        assert_eq!(queue.next_to_start(), None);
        assert_eq!((queue.complete(), queue.next_to_start()), (Some('c'), Some('d')));
        assert!(queue.is_empty());
    }

    #[test]
    fn a_blocked_request_stays_first_and_lowers_the_limit() {
        let mut queue = EffectQueue::<usize, ()>::default();
        let most = BLOCKED_BYTES_MAX / EFFECT_OVERHEAD;
        assert_eq!(queue.admit(Publish, 0, 0), Some(0));
        queue.put_back(0, 0);
        for request in 1..most {
            assert!(!queue.is_full());
            assert_eq!(queue.admit(Publish, 0, request), None);
        }
        assert_eq!(queue.next_to_start(), Some(0));
        queue.put_back(0, 0);
        assert!(queue.is_full());
        assert!(std::iter::from_fn(|| queue.next_to_start()).eq(0..most));
        assert!(!queue.is_blocked());
    }

    #[test]
    fn the_queue_is_bounded_in_effects_and_in_bytes() {
        let mut queue = EffectQueue::default();
        queue.track(BYTES_MAX, ());
        assert!(!queue.is_full(), "one effect is always accepted");
        assert_eq!(queue.admit(Subscription, 0, ()), None);
        assert!(queue.is_full());
        queue.complete();
        for _ in 1..EFFECTS_MAX {
            assert!(!queue.is_full());
            queue.admit(Publish, 0, ());
        }
        assert!(queue.is_full());
    }
}
