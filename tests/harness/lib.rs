//! The shared test harness.
//!
//! It provides in-process clusters, clusters of real processes on separate hosts, a wire-level MQTT client,
//! runners for third-party programs, polling with timeouts, and a history checker.

pub mod access;
pub mod credential;
pub mod daemon;
pub mod disk;
pub mod external;
pub mod faketime;
pub mod fleet;
pub mod history;
pub mod hosts;
pub mod http;
pub mod lab;
pub mod link;
pub mod mqtt;
pub mod oracle;
pub mod packets;
pub mod process;
pub mod raw;
pub mod released;
pub mod s3;
pub mod scram;
pub mod transports;
pub mod vault;
pub mod wait;

pub use access::{ClusterAccess, DeviceWithCertificate};
pub use daemon::NodeProcess;
pub use fleet::{FleetConfig, ProcessFleet};
pub use hosts::{TestClusterHost, TestHosts};
pub use lab::InProcessTestCluster;
pub use mqtt::{ConnectRejection, LeafCertificate, MqttTestClient, SessionEnd};
pub use released::UnpackedRelease;
pub use wait::until;

/// Returns whether `REVOQ_LONG` selects the long versions of the tests.
pub fn is_long() -> bool {
    std::env::var_os("REVOQ_LONG").is_some()
}
