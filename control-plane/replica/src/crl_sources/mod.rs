//! Obtains the CRLs of external authorities, verifies them, and passes them to the importer.
//!
//! Any replica loads a CRL on request. The leader also polls the sources that have a URL, and creates sources
//! for the distribution points in certificates.

pub(crate) mod discovery;
mod first_use;
mod load;
pub(crate) mod poller;
mod problems;
mod schedule;

use revoq_state::revocation::crl::CrlSourceConfig;

pub use first_use::named_sources;
pub use load::{CrlJob, CrlLoader, CrlOutcome};
pub use problems::problems;

const DEFAULT_INTERVAL_MS: u64 = 5 * 60 * 1_000;

/// The configuration of a new source, whose issuer is not known yet.
pub fn default_config() -> CrlSourceConfig {
    CrlSourceConfig {
        issuer: Vec::new(),
        url: None,
        delta_url: None,
        interval_ms: DEFAULT_INTERVAL_MS,
        lockout_after_ms: None,
        is_discovered: false,
    }
}
