//! The reads that prepare commands about denials and revocation lists.

mod coverage;
mod serials;

pub use coverage::{coverage_gaps, import_warnings};
pub use serials::{SerialIssuer, serial_issuers};
