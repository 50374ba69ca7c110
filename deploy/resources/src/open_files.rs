//! The process's file descriptor limit, and the reserves that incoming connections cannot use.
//!
//! Anyone who can open connections could otherwise exhaust the descriptors, so that the store could not
//! create files and administrators could not connect. Listeners therefore reject connections that come too
//! close to the limit. The kernel gives each new socket the lowest free descriptor, so rejecting sockets with
//! high numbers reserves those numbers for the process itself.

use std::os::fd::{AsFd, AsRawFd as _};
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::net::{Shutdown, shutdown};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors reserved for the process itself: outgoing connections, files and event sources.
const PROCESS_RESERVE: u64 = 32;
/// The number of descriptors that each kind of peer must leave free for peers with a higher priority.
const PRIORITY_RESERVE: u64 = 32;

/// The total of all [`Kept`] reservations.
static RESERVED: AtomicU64 = AtomicU64::new(0);

/// The kind of peer that connects, in ascending order of priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// MQTT clients of a broker node.
    Client,
    /// Clients of the health and metrics endpoints.
    Monitor,
    /// Administrators, broker nodes and replicas that connect to the control plane.
    Cluster,
}

/// A reservation of file descriptors, which is released on drop.
#[derive(Debug)]
pub struct Kept(u64);

impl Drop for Kept {
    fn drop(&mut self) {
        RESERVED.fetch_sub(self.0, Ordering::Relaxed);
    }
}

/// Reserves `count` file descriptors that no peer may use, in addition to any other reservations.
#[must_use]
pub fn keep(count: u64) -> Kept {
    RESERVED.fetch_add(count, Ordering::Relaxed);
    Kept(count)
}

/// Raises the soft limit on open files to the hard limit, and returns the resulting limit. The usual default
/// of 1,024 exists only for programs that use `select`.
pub fn raise_limit() -> u64 {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // On failure, the current limit stays in effect.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    limit()
}

/// Returns whether a newly accepted connection leaves enough descriptors in reserve. If not, the socket is
/// shut down, and the caller must drop it and count the rejection.
pub fn admits(peer: Peer, socket: impl AsFd) -> bool {
    let is_admitted = !is_reserved(peer, &socket);
    if !is_admitted {
        // The peer may already have disconnected.
        let _ = shutdown(socket, Shutdown::Both);
    }
    is_admitted
}

/// Returns whether a socket has a descriptor that `peer` may not use.
pub fn is_reserved(peer: Peer, socket: impl AsFd) -> bool {
    let number = u64::try_from(socket.as_fd().as_raw_fd()).unwrap_or(u64::MAX);
    number >= descriptor_bound(peer, limit(), RESERVED.load(Ordering::Relaxed))
}

/// Returns the number of descriptors that the process's own files and the MQTT clients may use together.
#[must_use]
pub fn clients_max() -> u64 {
    descriptor_bound(Peer::Client, limit(), RESERVED.load(Ordering::Relaxed))
}

/// Returns the current limit on open files.
#[must_use]
pub fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Returns the exclusive upper bound of the descriptors that `peer` may use. The process's own reserve is
/// capped at a quarter of the limit, which is enough for a small store.
fn descriptor_bound(peer: Peer, limit: u64, reserved: u64) -> u64 {
    let left = match peer {
        Peer::Client => 2 * PRIORITY_RESERVE,
        Peer::Monitor => PRIORITY_RESERVE,
        Peer::Cluster => 0,
    };
    (limit - (PROCESS_RESERVE + reserved).min(limit / 4)).saturating_sub(left)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn higher_priority_peers_may_use_more_descriptors() {
        for (limit, kept, expected) in [
            (1024, 0, [928, 960, 992]),
            (1024, 320, [704, 736, 768]),
            (256, 320, [128, 160, 192]),
            (64, 0, [0, 16, 48]),
        ] {
            let open =
                [Peer::Client, Peer::Monitor, Peer::Cluster].map(|peer| descriptor_bound(peer, limit, kept));
            assert_eq!(open, expected, "limit {limit}, {kept} reserved");
        }
    }
}
