//! Sets of one policy's statements, which are combined in a single step however many they contain.

use crate::limits::{PATTERN_BYTES_MAX, STATEMENTS_PER_POLICY_MAX};

/// Bit `n` stands for the statement with index `n`.
pub(super) type StatementSet = u128;

const _: () = assert!(STATEMENTS_PER_POLICY_MAX <= StatementSet::BITS as usize);

/// Enough for the number of variables in a pattern, each of which has more than eight bytes.
const COUNT_BITS: usize = (PATTERN_BYTES_MAX / 8 - 1).ilog2() as usize + 1;

/// A counter for each statement. Set `n` has the statements whose counter has bit `n` set.
#[derive(Default)]
pub(super) struct StatementCounters([StatementSet; COUNT_BITS]);

impl StatementCounters {
    pub(super) fn increment(&mut self, mut statements: StatementSet) {
        for bit in &mut self.0 {
            let carry = *bit & statements;
            *bit ^= statements;
            statements = carry;
        }
    }

    /// The statements whose counters differ.
    pub(super) fn difference(&self, other: &StatementCounters) -> StatementSet {
        self.0.iter().zip(other.0).fold(0, |found, (own, other)| found | (own ^ other))
    }
}
