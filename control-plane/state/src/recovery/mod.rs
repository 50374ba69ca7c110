//! Restores and forced recoveries: [epochs](epoch), the [reports] of broker nodes, and lost certificates.

pub(crate) mod apply;
mod command;
pub mod epoch;
pub(crate) mod keys;
pub(crate) mod query;
pub mod replay;
pub mod reports;
pub mod restore_options;
mod rows;

pub use apply::lost_certificates::GapMarker;
pub use apply::lost_certificates::pending::PENDING_BY_TIME_MAX;
pub use command::RecoveryStep;
pub use rows::{RecalledCertificate, ReplayProgress, RestoreState, RestoredArchive};
