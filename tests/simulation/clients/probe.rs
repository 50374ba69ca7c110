//! A separate tenant for the end of a run. Its device is permitted regardless of what happened to the other
//! tenants.

use revoq_state::{NewCertificate, Operation};

use super::devices::SimulatedDevice;
use super::initial_cluster::START_TIME;
use super::inventory::{AdminInventory, authority, handshake_identity, name};

const TENANT: &str = "probe";

fn certificate() -> NewCertificate {
    AdminInventory::with_number(1_000_000).certificate(TENANT, "p", Some("ca"), START_TIME)
}

/// Returns the operations that create the tenant and permit its device.
pub(crate) fn setup() -> Vec<Operation> {
    vec![
        Operation::CreateTenant { name: name(TENANT) },
        Operation::CreateAuthority { authority: authority(TENANT, "ca", START_TIME) },
        Operation::AddCertificate { certificate: Box::new(certificate()) },
    ]
}

pub(crate) fn device() -> SimulatedDevice {
    SimulatedDevice::with(handshake_identity(&certificate()))
}
