//! Limits the pushed messages that are buffered for a session.
//!
//! A session without room reads pages from the log, which costs far more. One entry can bring a busy session more
//! messages than every session may buffer, so sessions that keep up borrow blocks from a node-wide budget.

use std::sync::Arc;

use prometheus_client::metrics::counter::Counter;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The number of messages that every session may buffer. Each block adds as many again.
const BLOCK_MESSAGES: usize = 256;
/// The messages that a broker node buffers for each persistent session. A session that keeps up can borrow
/// more. One without room reads from a replica instead, which counts as `queue_buffer`.
///
/// The last message may exceed any byte limit.
const BASE_BYTES: usize = 1024 * 1024; // limit: storage
/// The bytes that each block adds.
const BLOCK_BYTES: usize = 64 * 1024;
const NODE_BLOCKS_MAX: usize = 256;
const SESSION_BLOCKS_MAX: usize = 96;
/// A session that is more entries behind borrows nothing more.
const LAG_MAX: u64 = 64;

/// The blocks that no session has borrowed.
pub(crate) struct BurstBudget {
    blocks: Arc<Semaphore>,
    refusals: Counter,
}

impl BurstBudget {
    pub(crate) fn new(refusals: Counter) -> BurstBudget {
        BurstBudget { blocks: Arc::new(Semaphore::new(NODE_BLOCKS_MAX)), refusals }
    }

    /// Counts a pushed message for which a session has no room.
    pub(super) fn count_refusal(&self) {
        self.refusals.inc();
    }
}

/// The blocks that one session has borrowed. Dropping it returns them.
#[derive(Default)]
pub(crate) struct BufferAllowance(Vec<OwnedSemaphorePermit>);

impl BufferAllowance {
    /// Returns whether a buffer with this usage may take another message. `lag` is the number
    /// of entries since its oldest message.
    pub(super) fn grow(&mut self, buffered: BufferUsage, lag: u64, budget: &BurstBudget) -> bool {
        let needed = buffered.blocks();
        let may_borrow = needed <= SESSION_BLOCKS_MAX && lag <= LAG_MAX;
        while self.0.len() < needed {
            if may_borrow && let Ok(block) = Arc::clone(&budget.blocks).try_acquire_owned() {
                self.0.push(block);
            } else {
                budget.count_refusal();
                return false;
            }
        }
        true
    }

    /// Releases the blocks that the buffer no longer needs. Returns `true` if that included the last one.
    pub(super) fn shrink(&mut self, buffered: BufferUsage) -> bool {
        let had_blocks = !self.0.is_empty();
        self.0.truncate(buffered.blocks());
        had_blocks && self.0.is_empty()
    }
}

/// The messages in a session's buffer, and their total size.
#[derive(Clone, Copy)]
pub(super) struct BufferUsage {
    pub(super) messages: usize,
    pub(super) bytes: usize,
}

impl BufferUsage {
    /// Returns the number of blocks that the buffer needs to take another message.
    fn blocks(self) -> usize {
        (self.messages / BLOCK_MESSAGES)
            .max((self.bytes + 1).saturating_sub(BASE_BYTES).div_ceil(BLOCK_BYTES))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many messages of this size a session can buffer.
    fn fill(allowance: &mut BufferAllowance, size: usize, lag: u64, budget: &BurstBudget) -> usize {
        (0..100_000)
            .take_while(|&messages| {
                allowance.grow(BufferUsage { messages, bytes: messages * size }, lag, budget)
            })
            .count()
    }

    #[test]
    fn only_a_session_that_keeps_up_exceeds_the_base_limits() {
        let budget = BurstBudget::new(Counter::default());
        for (size, lag, expected) in [
            (1, LAG_MAX + 1, BLOCK_MESSAGES),
            (BLOCK_BYTES, LAG_MAX + 1, BASE_BYTES / BLOCK_BYTES),
            (1, LAG_MAX, (1 + SESSION_BLOCKS_MAX) * BLOCK_MESSAGES),
            (BLOCK_BYTES, LAG_MAX, BASE_BYTES / BLOCK_BYTES + SESSION_BLOCKS_MAX),
        ] {
            assert_eq!(fill(&mut BufferAllowance::default(), size, lag, &budget), expected);
        }
        assert_eq!(budget.refusals.get(), 4);
    }

    #[test]
    fn sessions_share_the_budget_of_their_node() {
        let budget = BurstBudget::new(Counter::default());
        let mut sessions = <[BufferAllowance; 4]>::default();
        let buffered: usize = sessions.iter_mut().map(|session| fill(session, 1, 0, &budget)).sum();
        assert_eq!(buffered, (4 + NODE_BLOCKS_MAX) * BLOCK_MESSAGES);
        assert!(sessions[0].shrink(BufferUsage { messages: 0, bytes: 0 }));
        assert_eq!(budget.blocks.available_permits(), SESSION_BLOCKS_MAX);
    }
}
