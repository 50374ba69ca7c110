//! A separate tenant for the end of a run. Its device is permitted regardless of what happened to the other
//! tenants.

use revoq_credentials::{NewCertificate, Operation};

use super::beginning::START;
use super::book::{Book, authority, evidence, name};
use super::devices::Device;

const TENANT: &str = "probe";

fn certificate() -> NewCertificate {
    Book::with_number(1_000_000).certificate(TENANT, "p", Some("ca"), START)
}

/// Returns the operations that create the tenant and permit its device.
pub(crate) fn setup() -> Vec<Operation> {
    vec![
        Operation::CreateTenant { name: name(TENANT) },
        Operation::CreateAuthority { authority: authority(TENANT, "ca", START) },
        Operation::AddCertificate { certificate: Box::new(certificate()) },
    ]
}

pub(crate) fn device() -> Device {
    Device::with(evidence(&certificate()))
}
