//! The reads that prepare commands about denials and revocation lists.

mod coverage;
mod serials;

pub use coverage::{UncoveredCertificate, check_lists, coverage_gaps, import_warnings, unreached_tenants};
pub use serials::{SerialIssuer, serial_issuers};
