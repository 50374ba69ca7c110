//! The reads that prepare commands about denials and revocation lists.

mod aliases;
mod coverage;
mod denial_targets;
mod doubts;
mod serials;

pub use coverage::{coverage_gaps, import_warnings};
pub use denial_targets::DenialTarget;
pub use doubts::{DenialDoubt, awaited_templates, denial_doubts, depends_on_migration, may_be_in_doubt};
pub use serials::{SerialIssuer, serial_issuers};
