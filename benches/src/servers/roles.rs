//! Attributes the usage of a cluster's processes to their roles.

use serde::Serialize;

use crate::system::usage::{IntervalUsage, ProcessUsage};

/// The roles in a list of processes that has the replicas first, and then the broker nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProcessRoles {
    pub(super) replicas: usize,
    /// The index of the message log's leader.
    pub(super) leader: usize,
}

/// A figure, summed over the processes of each role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct ByRole {
    pub(crate) brokers: f64,
    pub(crate) leader: f64,
    pub(crate) followers: f64,
}

impl ProcessRoles {
    pub(crate) fn sum(self, usage: &IntervalUsage, figure: impl Fn(&ProcessUsage) -> f64) -> ByRole {
        let mut sums = ByRole::default();
        for (n, process) in usage.processes.iter().enumerate() {
            if n == self.leader {
                sums.leader += figure(process);
            } else if n < self.replicas {
                sums.followers += figure(process);
            } else {
                sums.brokers += figure(process);
            }
        }
        sums
    }

    pub(crate) fn memory_mib(self, usage: &IntervalUsage) -> ByRole {
        self.sum(usage, |process| process.memory_bytes as f64 / 1_048_576.0)
    }
}

impl std::fmt::Display for ByRole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ByRole { brokers, leader, followers } = self;
        let digits = f.precision().unwrap_or(1);
        write!(f, "brokers {brokers:.digits$}, leader {leader:.digits$}, followers {followers:.digits$}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_process_counts_for_one_role() {
        let processes =
            [1.0, 2.0, 4.0, 8.0, 16.0].map(|cpu_us| ProcessUsage { cpu_us, disk_bytes: 0, memory_bytes: 0 });
        let usage = IntervalUsage { processes: processes.to_vec(), loopback_bytes: 0, seconds: 1.0 };
        let sums = ProcessRoles { replicas: 3, leader: 1 }.sum(&usage, |process| process.cpu_us);
        assert_eq!(sums, ByRole { brokers: 24.0, leader: 2.0, followers: 5.0 });
    }
}
