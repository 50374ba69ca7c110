//! The order in which a client tries the replicas.
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::replica::ReplicaChannel;

/// The replicas in a cycle, which begins with the preferred one.
pub(super) struct Rotation {
    pub(super) replicas: Vec<Arc<ReplicaChannel>>,
    preferred: AtomicUsize,
}

impl Rotation {
    pub(super) fn new(replicas: Vec<Arc<ReplicaChannel>>) -> Rotation {
        Rotation { replicas, preferred: AtomicUsize::new(0) }
    }

    /// Returns the same replicas in the order that `seed` selects.
    pub(super) fn shuffled(&self, seed: u64) -> Rotation {
        let order = permutation(self.replicas.len(), seed);
        Rotation::new(order.into_iter().map(|index| Arc::clone(&self.replicas[index])).collect())
    }

    pub(super) fn position(&self, address: &str) -> Option<usize> {
        self.replicas.iter().position(|replica| replica.address == address)
    }

    pub(super) fn preferred(&self) -> usize {
        self.preferred.load(Ordering::Relaxed)
    }

    /// Returns the indexes of all replicas, beginning with the preferred one.
    pub(super) fn order(&self) -> impl Iterator<Item = usize> {
        let first = self.preferred();
        (first..self.replicas.len()).chain(0..first)
    }

    pub(super) fn prefer(&self, index: usize) {
        self.preferred.store(index, Ordering::Relaxed);
    }

    /// Prefers the replica after `index`, unless another caller has already failed over.
    pub(super) fn failed(&self, index: usize) {
        let next = (index + 1) % self.replicas.len();
        _ = self.preferred.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
    }
}

/// Returns the permutation of `0..count` with index `number` (modulo `count!`) in the factorial number
/// system. Any `count!` consecutive numbers yield each permutation once.
fn permutation(count: usize, number: u64) -> Vec<usize> {
    let mut left: Vec<usize> = (0..count).collect();
    let mut number = number;
    let mut order = Vec::with_capacity(count);
    while !left.is_empty() {
        let choices = left.len() as u64;
        let choice = usize::try_from(number % choices).expect("below the number of replicas");
        number /= choices;
        order.push(left.remove(choice));
    }
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_replicas_clients_spread_over_all_others() {
        for count in [1, 3, 5] {
            let orders: Vec<_> = (1_000..1_600).map(|node| permutation(count, node)).collect();
            for first in 0..count {
                let here: Vec<_> = orders.iter().filter(|order| order[0] == first).collect();
                assert_eq!(here.len(), 600 / count, "{count} replicas: at {first}");
                for second in (0..count).filter(|second| *second != first) {
                    let next = here.iter().filter(|order| order[1] == second).count();
                    assert_eq!(next, here.len() / (count - 1), "{count} replicas: from {first} to {second}");
                }
            }
            for order in &orders {
                let mut sorted = order.clone();
                sorted.sort_unstable();
                assert_eq!(sorted, (0..count).collect::<Vec<_>>(), "each replica once");
            }
        }
        assert_eq!(permutation(3, u64::MAX).len(), 3);
    }
}
