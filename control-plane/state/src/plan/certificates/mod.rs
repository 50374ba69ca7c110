//! The reads that prepare commands about device certificates.

mod first_use;
mod registration;
mod unrecorded;
mod usage;

pub use first_use::{FirstUseMatch, FirstUsePlanner};
pub use registration::{
    CertificatePlacement, CertificatePlacer, place_certificate, replacement, revoked_predecessor,
};
pub use unrecorded::evidence_of_theft;
pub(crate) use usage::changes_on_use;
pub use usage::{UnrecordedUses, unrecorded_uses};
