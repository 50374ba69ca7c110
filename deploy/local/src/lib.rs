//! Replicas and brokers in one process on loopback.
//!
//! One replica and one broker is the embedded default that needs no other service; three replicas and two
//! brokers are the quick start. Tests and benches start their clusters with this crate too. The data
//! directory holds `replica-<n>/` for each replica, the addresses in `local.toml`, and the `secret` that
//! encrypts backups. Broker nodes store nothing, and join again at each start.

mod cluster;
mod config;
mod layout;
mod secret;

pub use cluster::{Cluster, Options, RestoreOptions};
pub use config::ConfigFiles;
pub use layout::{BrokerAddresses, Layout, Ports, ReplicaAddresses, reserve_address};
