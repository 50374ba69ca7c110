//! The reads that prepare a command about certificates and authorities.
//!
//! Paths are built and verified here, by the replica that proposes a command. [`apply`](crate::apply())
//! verifies a signature only to confirm that a denial which matches by name applies, and to relate a new CA
//! certificate to the known ones.

pub(crate) mod authorities;
pub(crate) mod certificates;
mod crl_steps;
pub(crate) mod due;
mod precautions;
mod revocation;
mod sealed_values;

pub use authorities::*;
pub use certificates::*;
pub use crl_steps::if_unchanged;
pub use due::{due_operations, supersessions};
pub use precautions::{incomplete_certificates, precautions};
pub use revocation::*;
pub use sealed_values::values_to_reseal;
