//! Limits the memory that imported password hashes take.

use parking_lot::{Condvar, FairMutex, Mutex};

/// The memory that the verifier threads share.
pub(super) struct HashingBudget {
    /// Held by the thread that gets memory next.
    turn: FairMutex<()>,
    free_kib: Mutex<usize>,
    freed: Condvar,
    total_kib: usize,
}

impl HashingBudget {
    pub(super) fn new(bytes: usize) -> HashingBudget {
        let total_kib = (bytes / 1024).max(1);
        HashingBudget {
            turn: FairMutex::new(()),
            free_kib: Mutex::new(total_kib),
            freed: Condvar::new(),
            total_kib,
        }
    }

    /// Blocks until the memory is free, and runs `hash`. A hash that needs more than the whole budget takes all of it.
    pub(super) fn run<T>(&self, memory_kib: u32, hash: impl FnOnce() -> T) -> T {
        let kib = self.total_kib.min(memory_kib as usize);
        if kib > 0 {
            let _turn = self.turn.lock();
            let mut free = self.free_kib.lock();
            self.freed.wait_while(&mut free, |free| *free < kib);
            *free -= kib;
        }
        let result = hash();
        *self.free_kib.lock() += kib;
        self.freed.notify_one();
        result
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn a_hash_waits_only_for_the_memory_that_it_needs() {
        let budget = HashingBudget::new(100 * 1024);
        let free = || *budget.free_kib.lock();
        assert_eq!(budget.run(60, || budget.run(40, free)), 0);
        thread::scope(|scope| {
            let large = budget.run(60, || {
                let large = scope.spawn(|| budget.run(1_000, free));
                while !budget.turn.is_locked() {
                    thread::yield_now();
                }
                assert_eq!(budget.run(0, free), 40);
                large
            });
            assert_eq!(large.join().ok(), Some(0));
        });
        assert_eq!(free(), 100);
    }
}
