//! Adds tokens and writes their state changes.

use revoq_credentials::{Change, Labels, Refusal, State, Status, Token};
use revoq_rows::ReadError;

use crate::error::Error;
use crate::lifecycle::certificates;
use crate::lifecycle::revocation::denials;
use crate::limits::TOKENS_PER_DEVICE_MAX;
use crate::logins::NewToken;
use crate::transaction::{CommandTransaction, OperationResult, check_limit};
use crate::{logins, recovery, tenants};

pub(crate) fn add(
    transaction: &mut CommandTransaction<'_>,
    new: &NewToken,
) -> Result<OperationResult, Error> {
    let token = insert(transaction, new)?;
    transaction
        .audit(new.to_string())
        .after(token.status.state.to_string())
        .detail(new.not_after.map_or_default(|not_after| format!("until {not_after}")));
    Ok(OperationResult { token: Some(token.id()), ..OperationResult::one() })
}

/// Writes a new token, and its device if that does not exist.
pub(super) fn insert(transaction: &mut CommandTransaction<'_>, new: &NewToken) -> Result<Token, Error> {
    let NewToken { fingerprint, tenant, device, not_after } = new;
    tenants::apply::expect_usable(transaction, tenant)?;
    if let Some(not_after) = not_after.filter(|not_after| *not_after < transaction.time) {
        let remedy = "it has passed; give a time that is to come";
        return Err(Refusal::invalid("end of the token", &not_after, remedy).into());
    }
    if let Some(other) = logins::query::token(transaction, fingerprint)? {
        // The caller may not have access to other tenants.
        let whose = if other.tenant == *tenant {
            format!("device {}", other.device)
        } else {
            "another tenant".to_owned()
        };
        let remedy = format!("it is one of {whose}; give another");
        return Err(Refusal::exists("token", &other.id(), remedy).into());
    }
    let owner = match tenants::query::device(transaction, tenant, device)? {
        Some(owner) => owner,
        None => tenants::apply::add_device(transaction, tenant, device, &Labels::new(), None)?,
    };
    certificates::check_not_revoked(&owner)?;
    let existing = logins::query::tokens_of_device(transaction, tenant, device)?.len();
    let remedy = "delete tokens that the device no longer uses";
    check_limit("tokens_per_device_max", existing as u64, TOKENS_PER_DEVICE_MAX as u64, remedy)?;
    let token = Token {
        fingerprint: *fingerprint,
        tenant: tenant.clone(),
        device: device.clone(),
        not_after: *not_after,
        status: recovery::apply::take_lost_denial(transaction, fingerprint, Status::INACTIVE)?,
        created: transaction.time,
        first_used: None,
        last_used: None,
        revision: transaction.revision,
    };
    transaction.put(logins::keys::token(fingerprint), &token);
    transaction.put_index_entry(logins::keys::token_of_device(tenant, device, fingerprint));
    deny(transaction, &token, owner.status)?;
    transaction.changes.push(Change::Registered(*fingerprint));
    Ok(token)
}

/// Updates the denied set from the statuses of a token and its device.
pub(crate) fn deny(
    transaction: &mut CommandTransaction<'_>,
    token: &Token,
    device: Status,
) -> Result<bool, ReadError> {
    let Token { fingerprint, status, .. } = *token;
    // A deleted token stays denied for as long as an expired certificate does.
    let deleted = status.state == State::Deleted;
    let end = token.not_after.unwrap_or(denials::NEVER_EXPIRES);
    let not_after = if deleted { transaction.time } else { end };
    denials::set(transaction, fingerprint, denials::denial(fingerprint, status, device, not_after))
}

/// Sets a token's status. `device` is the status of its device.
pub(crate) fn set_status(
    transaction: &mut CommandTransaction<'_>,
    mut token: Token,
    status: Status,
    device: Status,
) -> Result<(), ReadError> {
    token.status = status;
    token.revision = transaction.revision;
    let Token { tenant, device: owner, fingerprint, .. } = &token;
    if status.state == State::Deleted {
        transaction.delete(logins::keys::token(fingerprint));
        transaction.delete(logins::keys::token_of_device(tenant, owner, fingerprint));
    } else {
        transaction.put(logins::keys::token(fingerprint), &token);
    }
    deny(transaction, &token, device)?;
    Ok(())
}
