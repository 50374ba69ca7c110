//! How a replica without data joins or bootstraps a cluster.
//!
//! Replicas with a roster discover each other. Any member admits the others. If there is no member, the first
//! replica by name bootstraps the cluster, once all replicas report the same roster.
//!
//! - [`Roster`] is the configured list of replicas.
//! - The shared [secret](revoq_proto::secret) authenticates replicas before a cluster exists, and when they
//!   rejoin.
//! - [`discover`] runs discovery until the replica has joined a cluster or may bootstrap one.
//! - [`DiscoveryService`] serves discovery requests.
//! - [`InitialMajority`] keeps a new cluster from serving too early.

mod cluster;
mod discovery;
mod majority;
mod roster;
mod service;

pub(crate) use cluster::{IssuedIdentity, create_cluster};
pub(crate) use discovery::{DiscoveryOutcome, discover};
pub(crate) use majority::InitialMajority;
pub use roster::Roster;
pub(crate) use service::{DiscoveryService, MembershipState};
