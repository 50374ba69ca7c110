//! Prepares the steps of a CRL source.

use revoq_credentials::{CrlSourceName, Feature, Revision, TenantName};
use revoq_rows::Reader;

use super::check_source_namesakes;
use crate::error::Error;
use crate::format::is_in_use;
use crate::revocation::crl::CrlStep;
use crate::revocation::query::crls::check_unchanged;

/// Makes a step conditional on the source's last change, and checks that condition now. While replicas of earlier
/// releases may apply the step, this is the only check. A new issuer is checked with [`check_source_namesakes`].
pub fn if_unchanged(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &CrlSourceName,
    configured: Option<Revision>,
    step: CrlStep,
) -> Result<CrlStep, Error> {
    check_unchanged(reader, tenant, name, configured, &step)?;
    if let CrlStep::Configure { config } = &step {
        check_source_namesakes(reader, tenant, name, config)?;
    }
    let is_supported = is_in_use(reader, Feature::DerivedDenials)?;
    Ok(if is_supported { CrlStep::IfUnchanged { configured, step: Box::new(step) } } else { step })
}
