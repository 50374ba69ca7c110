//! Keeps a new cluster from serving until a majority of its replicas are voters.
//!
//! Until then, losing one volume could destroy the cluster.

use std::sync::atomic::{AtomicBool, Ordering};

use revoq_consensus::Status;

use crate::state::data::DataDirectory;

/// Tracks whether the initial majority is still outstanding.
pub struct InitialMajority {
    needed: usize,
    is_awaited: AtomicBool,
    data: DataDirectory,
}

impl InitialMajority {
    /// Requires `needed` voters, unless the data directory records that a majority was reached.
    pub fn new(data: DataDirectory, needed: usize) -> InitialMajority {
        InitialMajority { needed, is_awaited: AtomicBool::new(data.is_awaiting_majority()), data }
    }

    /// Returns why the cluster cannot serve yet. Once this has returned `None`, every later call returns
    /// `None` too.
    pub fn missing(&self, status: impl FnOnce() -> Status) -> Option<String> {
        if !self.is_awaited.load(Ordering::Relaxed) {
            return None;
        }
        let voters = status().members.iter().filter(|member| member.voter).count();
        if voters < self.needed {
            return Some(format!(
                "the cluster is being bootstrapped: it has {voters} of the {} voters that it needs to serve",
                self.needed
            ));
        }
        self.is_awaited.store(false, Ordering::Relaxed);
        if let Err(error) = self.data.end_awaiting_majority() {
            tracing::warn!(%error, "cannot save that a majority of the replicas has joined; this replica checks again after a restart");
        }
        None
    }
}
