//! Reads passwords. Deleted passwords have no row.

use revoq_credentials::ids::PageToken;
use revoq_credentials::{DeviceName, Fingerprint, Password, State, TenantName, Username};
use revoq_rows::{ReadError, Reader, decode_row};

use crate::limits::PASSWORDS_PER_DEVICE_MAX;
use crate::logins::keys;
use crate::read::{Page, page, row};

/// Filters a list of passwords.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PasswordFilter {
    /// Only passwords of this device.
    pub device: Option<DeviceName>,
    /// Only passwords whose own state is this.
    pub state: Option<State>,
}

/// The password of a username.
pub fn password(
    reader: &dyn Reader,
    tenant: &TenantName,
    username: &Username,
) -> Result<Option<Password>, ReadError> {
    row(reader, &keys::password(tenant, username))
}

/// The password with this fingerprint.
pub fn password_by_fingerprint(
    reader: &dyn Reader,
    fingerprint: &Fingerprint,
) -> Result<Option<Password>, ReadError> {
    let name: Option<(TenantName, Username)> = row(reader, &keys::password_fingerprint(fingerprint))?;
    name.map_or(Ok(None), |(tenant, username)| password(reader, &tenant, &username))
}

/// The passwords of a device, ordered by username. The number of passwords per device is limited.
pub fn passwords_of_device(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: &DeviceName,
) -> Result<Vec<Password>, ReadError> {
    let entries = reader.scan_prefix(keys::passwords_of_device(tenant, device), PASSWORDS_PER_DEVICE_MAX)?;
    entries.iter().map(|(key, bytes)| row_for_index_entry(reader, tenant, key, bytes)).collect()
}

/// The passwords of a tenant, by username.
pub fn list_passwords(
    reader: &dyn Reader,
    tenant: &TenantName,
    filter: &PasswordFilter,
    size: usize,
    token: Option<&PageToken>,
) -> Result<Page<Password>, ReadError> {
    let wanted = |password: &Password| filter.state.is_none_or(|state| state == password.status.state);
    let Some(device) = &filter.device else {
        return page::list(reader, keys::passwords(tenant), size, token, |key, bytes| {
            Ok(Some(decode_row(key, bytes)?).filter(wanted))
        });
    };
    page::list(reader, keys::passwords_of_device(tenant, device), size, token, |key, bytes| {
        Ok(Some(row_for_index_entry(reader, tenant, key, bytes)?).filter(wanted))
    })
}

/// The row that an index entry refers to. A missing row means that the store is inconsistent.
fn row_for_index_entry(
    reader: &dyn Reader,
    tenant: &TenantName,
    key: &[u8],
    bytes: &[u8],
) -> Result<Password, ReadError> {
    let username: Username = decode_row(key, bytes)?;
    password(reader, tenant, &username)?
        .ok_or_else(|| ReadError(format!("an index refers to missing password {tenant}/{username}")))
}
