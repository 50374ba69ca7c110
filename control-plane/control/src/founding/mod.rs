//! How a replica without data joins or bootstraps a cluster.
//!
//! Replicas with a roster discover each other. Any member admits the others. If there is no member, the first
//! replica by name bootstraps the cluster, once all of them report the same roster.
//!
//! - [`Roster`] is the configured list of replicas.
//! - The shared [secret](revoq_proto::secret) authenticates replicas before a cluster exists, and when they
//!   rejoin.
//! - [`discover`] runs discovery until the replica has joined a cluster or may bootstrap one.
//! - [`DiscoveryService`] serves discovery requests.
//! - [`InitialMajority`] keeps a new cluster from serving too early.

mod cluster;
mod gathering;
mod host;
mod majority;
mod roster;

pub(crate) use cluster::{Issued, found};
pub(crate) use gathering::{Gathered, gather};
pub(crate) use host::{Host, Standing};
pub(crate) use majority::Majority;
pub use roster::Roster;
