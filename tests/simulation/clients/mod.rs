//! The clients of the cluster: administrators that change it, and devices that connect to it.

mod administrators;
mod devices;
mod initial_cluster;
mod inventory;
mod operations;
pub(crate) mod probe;

pub(crate) use administrators::AdminClient;
pub(crate) use devices::{DeviceState, SimulatedDevice};
pub(crate) use initial_cluster::{InitialCluster, START_TIME, broker_name, build_cluster, join};
pub(crate) use inventory::AdminInventory;
