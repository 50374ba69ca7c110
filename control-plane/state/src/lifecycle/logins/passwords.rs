//! Sets passwords and writes their state changes.

use revoq_credentials::{Change, Denial, Labels, Password, Refusal, State, Status, TenantName};
use revoq_rows::ReadError;

use crate::error::Error;
use crate::lifecycle::certificates;
use crate::lifecycle::revocation::denials;
use crate::limits::{CLIENT_ID_BYTES_MAX, PASSWORDS_PER_DEVICE_MAX};
use crate::logins::NewPassword;
use crate::transaction::{CommandTransaction, OperationResult, check_length, check_limit};
use crate::{logins, tenants};

pub(crate) fn set(
    transaction: &mut CommandTransaction<'_>,
    new: &NewPassword,
) -> Result<OperationResult, Error> {
    check_client_id(new)?;
    check_is_no_token(transaction, new)?;
    tenants::apply::expect_usable(transaction, &new.tenant)?;
    let device = match tenants::query::device(transaction, &new.tenant, &new.device)? {
        Some(device) => device,
        None => tenants::apply::add_device(transaction, &new.tenant, &new.device, &Labels::new(), None)?,
    };
    certificates::check_not_revoked(&device)?;
    let before = logins::query::password(transaction, &new.tenant, &new.username)?;
    let status = match &before {
        Some(before) => replace(transaction, before, new)?,
        None => add(transaction, new)?,
    };
    let password = row(transaction, new, status);
    link(transaction, &password);
    deny(transaction, &password, device.status)?;
    transaction.changes.push(Change::Registered(Password::look_up_key(&new.tenant, &new.username)));
    transaction
        .audit(new.to_string())
        .before(before.map_or_default(|before| before.status.state.to_string()))
        .after(status.state.to_string())
        .detail(detail(new));
    Ok(OperationResult::one())
}

fn check_is_no_token(transaction: &CommandTransaction<'_>, new: &NewPassword) -> Result<(), Error> {
    let Some(fingerprint) = &new.as_token else { return Ok(()) };
    match logins::query::token(transaction, fingerprint)? {
        None => Ok(()),
        Some(token) => {
            let remedy = format!("it is a token of device {}/{}; give another", token.tenant, token.device);
            Err(Refusal::exists("username", &"…", remedy).into())
        }
    }
}

fn check_client_id(new: &NewPassword) -> Result<(), Refusal> {
    let Some(client_id) = &new.client_id else { return Ok(()) };
    if client_id.is_empty() {
        return Err(Refusal::invalid(
            "client id",
            "",
            "give one, or leave it out to bind the password to none",
        ));
    }
    check_length("client id", client_id.len(), CLIENT_ID_BYTES_MAX)
}

fn detail(new: &NewPassword) -> String {
    let verifier = &new.verifier;
    match &new.client_id {
        Some(client_id) => format!("{verifier}, for client id {client_id}"),
        None => verifier.to_string(),
    }
}

/// Counts the first password of a username, and returns its initial status.
fn add(transaction: &mut CommandTransaction<'_>, new: &NewPassword) -> Result<Status, Error> {
    let existing = logins::query::passwords_of_device(transaction, &new.tenant, &new.device)?.len();
    let remedy = "delete passwords that the device no longer uses";
    check_limit("passwords_per_device_max", existing as u64, PASSWORDS_PER_DEVICE_MAX as u64, remedy)?;
    count(transaction, &new.tenant, |count| count + 1)?;
    Ok(Status::INACTIVE)
}

/// Cuts the sessions of the previous password, and returns the status of the new one. The previous password
/// counts as suspended, so that the device can resume its sessions. A new password does not lift a
/// suspension.
fn replace(
    transaction: &mut CommandTransaction<'_>,
    before: &Password,
    new: &NewPassword,
) -> Result<Status, Error> {
    let subject = format!("password {}/{}", before.tenant, before.username);
    if before.device != new.device {
        let remedy = "give another username, or delete this one first";
        return Err(Refusal::precondition(subject, format!("is device {}'s", before.device), remedy).into());
    }
    if before.status.state == State::Revoked {
        return Err(Refusal::precondition(subject, "is revoked", "delete it first").into());
    }
    transaction.delete(logins::keys::password_fingerprint(&before.fingerprint));
    let ended = Denial {
        fingerprint: before.fingerprint,
        state: State::Suspended,
        reason: None,
        not_after: transaction.time,
    };
    denials::set(transaction, before.fingerprint, Some(ended))?;
    Ok(if before.status.state == State::Suspended { before.status } else { Status::INACTIVE })
}

fn row(transaction: &CommandTransaction<'_>, new: &NewPassword, status: Status) -> Password {
    Password {
        tenant: new.tenant.clone(),
        username: new.username.clone(),
        device: new.device.clone(),
        fingerprint: Password::fingerprint_of(&new.tenant, &new.username, transaction.revision),
        verifier: new.verifier.clone(),
        client_id: new.client_id.clone(),
        status,
        set: transaction.time,
        first_used: None,
        last_used: None,
        revision: transaction.revision,
    }
}

fn link(transaction: &mut CommandTransaction<'_>, password: &Password) {
    let Password { tenant, username, device, fingerprint, .. } = password;
    transaction.put(logins::keys::password(tenant, username), password);
    transaction.put(logins::keys::password_fingerprint(fingerprint), &(tenant, username));
    transaction.put(logins::keys::password_of_device(tenant, device, username), username);
}

/// Updates the denied set from the statuses of a password and its device.
pub(crate) fn deny(
    transaction: &mut CommandTransaction<'_>,
    password: &Password,
    device: Status,
) -> Result<bool, ReadError> {
    let Password { fingerprint, status, .. } = *password;
    // A deleted password stays denied for as long as an expired certificate does.
    let deleted = status.state == State::Deleted;
    let not_after = if deleted { transaction.time } else { denials::NEVER_EXPIRES };
    denials::set(transaction, fingerprint, denials::denial(fingerprint, status, device, not_after))
}

/// Updates the password counts of the cluster and the tenant.
fn count(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    change: impl Fn(u64) -> u64,
) -> Result<(), ReadError> {
    transaction.count(|counts| counts.passwords = change(counts.passwords))?;
    transaction.count_tenant(tenant, |counts| counts.passwords = change(counts.passwords))
}

/// Sets a password's status. `device` is the status of its device.
pub(crate) fn set_status(
    transaction: &mut CommandTransaction<'_>,
    mut password: Password,
    status: Status,
    device: Status,
) -> Result<(), ReadError> {
    password.status = status;
    password.revision = transaction.revision;
    if status.state == State::Deleted {
        unlink(transaction, &password)?;
    } else {
        transaction.put(logins::keys::password(&password.tenant, &password.username), &password);
    }
    deny(transaction, &password, device)?;
    Ok(())
}

fn unlink(transaction: &mut CommandTransaction<'_>, password: &Password) -> Result<(), ReadError> {
    let Password { tenant, username, device, fingerprint, .. } = password;
    transaction.delete(logins::keys::password(tenant, username));
    transaction.delete(logins::keys::password_fingerprint(fingerprint));
    transaction.delete(logins::keys::password_of_device(tenant, device, username));
    count(transaction, tenant, |count| count - 1)
}
