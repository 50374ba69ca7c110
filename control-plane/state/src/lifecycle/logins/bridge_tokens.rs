//! The tokens of bridges. They are ordinary tokens, so every selector and every fence covers them.

use revoq_credentials::{DeviceName, TenantName, Token, Transition};

use super::tokens;
use crate::error::Error;
use crate::logins::{BridgeDevice, NewToken};
use crate::transaction::CommandTransaction;
use crate::{logins, tenants};

/// Gives a bridge a token of the `wanted` device, and deletes its `old` one. If the device is the same, an
/// existing token is kept, so that an update undoes no suspension or revocation.
pub(crate) fn assign(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    old: Option<&BridgeDevice>,
    wanted: Option<&DeviceName>,
) -> Result<Option<BridgeDevice>, Error> {
    if let Some(old) = old
        && let Some(token) = logins::query::token(transaction, &old.token)?
    {
        if wanted == Some(&old.name) {
            return Ok(Some(old.clone()));
        }
        if let Ok(deleted) = token.status.apply(Transition::Delete) {
            let device = tenants::query::device_status(transaction, tenant, &old.name)?;
            tokens::set_status(transaction, token, deleted, device)?;
        }
    }
    let Some(name) = wanted else { return Ok(None) };
    let unique = format!("{tenant}/{name} {} {}", transaction.revision.0, transaction.time.0);
    let fingerprint = Token::bridge_fingerprint(unique.as_bytes());
    let new = NewToken { fingerprint, tenant: tenant.clone(), device: name.clone(), not_after: None };
    tokens::insert(transaction, &new)?;
    Ok(Some(BridgeDevice { name: new.device, token: fingerprint }))
}
