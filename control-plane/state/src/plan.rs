//! The reads that prepare a command about certificates and authorities.
//!
//! Paths are built and verified here, by the replica that proposes a command. [`apply`](crate::apply())
//! verifies a signature only to confirm that a denial which matches by name applies, and to relate a new CA
//! certificate to the known ones.

pub use crate::authorities::plan::*;
pub use crate::certificates::plan::*;
pub use crate::compat::plan::*;
pub use crate::revocation::plan::*;
