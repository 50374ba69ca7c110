//! Creates a cluster. [`InitialMajority`] keeps it from serving too early.

mod cluster;
mod majority;
mod roster;

pub(crate) use cluster::IssuedIdentity;
pub use cluster::create_cluster;
pub use majority::InitialMajority;
pub use roster::Roster;
