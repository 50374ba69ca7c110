//! How a replica without data joins or bootstraps a cluster.
//!
//! Replicas with a roster discover each other. Any member admits the others. If there is no member, the first
//! replica by name bootstraps the cluster, once all replicas report the same roster.
//!
//! - [`Roster`](crate::Roster) is the configured list of replicas.
//! - The shared [secret](revoq_proto::secret) authenticates replicas before a cluster exists, and when they
//!   rejoin.
//! - [`discover`] runs discovery until the replica has joined a cluster or may bootstrap one.
//! - [`DiscoveryService`] serves discovery requests.

mod search;
mod service;

pub(crate) use search::{DiscoveryOutcome, discover};
pub(crate) use service::{DiscoveryService, MembershipState};
