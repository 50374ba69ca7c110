//! Finds out whether the denial of a CA may have missed certificates, because an intermediate is unknown.

use revoq_credentials::x509::{CertificateSummary, name_id};
use revoq_credentials::{Authority, Selector};
use revoq_rows::{ReadError, Reader};
use revoq_state::{Operation, plan, query};

use crate::admin::cluster::warnings::format_truncated_list;

/// Names the unknown issuers that could be below the CA of an operation. `denied` is the authority whose state it changes.
pub(super) fn of(
    reader: &dyn Reader,
    operation: &Operation,
    denied: Option<Authority>,
) -> Result<Option<String>, ReadError> {
    let ca = match operation {
        Operation::Transition {
            selector: Selector::IssuedBefore { tenant, authority: Some(name), .. },
            ..
        } => {
            let external = query::authority(reader, tenant, name)?.filter(|of| of.sealed_key.is_none());
            external.map(|of| (of.tenant, of.der))
        }
        Operation::RevokeSerial { serial, .. } => {
            let is_revoked = |der: &Vec<u8>| {
                CertificateSummary::of(der).is_some_and(|ca| {
                    ca.issuer == name_id(&serial.issuer) && ca.serial.as_ref() == Some(&serial.serial)
                })
            };
            plan::listable_issuers(reader, &serial.tenant)?
                .into_iter()
                .find(is_revoked)
                .map(|der| (serial.tenant.clone(), der))
        }
        _ => denied.map(|of| (of.tenant, of.der)),
    };
    let Some((tenant, der)) = ca else { return Ok(None) };
    let issuers = plan::gaps(reader, &tenant, &der)?;
    Ok((!issuers.is_empty()).then(|| {
        format!(
            "tenant {tenant} has certificates whose path ends at an unknown issuer, and they are not affected: {}. If such \
             an issuer is below this CA, trust it with `revoqctl authority trust` to extend the denial",
            format_truncated_list(issuers.iter().map(|issuer| format!("`{issuer}`")))
        )
    }))
}
