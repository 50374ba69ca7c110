//! The reads that prepare commands about denials and revocation lists.

mod coverage;
mod doubts;
mod serials;

pub use coverage::{coverage_gaps, import_warnings};
pub use doubts::{DenialDoubt, DenialTarget, awaited_migration, denial_doubts, may_be_in_doubt};
pub use serials::{SerialIssuer, serial_issuers};
