//! Applies the commands about denials and revocation lists.

pub(crate) mod compromised;
pub(crate) mod crl_discovery;
pub(crate) mod crls;
pub(crate) mod cutoffs;
pub(crate) mod denials;
pub(crate) mod device_denials;
pub(crate) mod exemptions;
pub(crate) mod publication;
pub(crate) mod serials;
pub(crate) mod suspensions;
pub(crate) mod transitions;
pub(crate) mod undo;
