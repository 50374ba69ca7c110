//! Reads tokens. Deleted tokens have no row.

use revoq_credentials::ids::PageToken;
use revoq_credentials::{DeviceName, Fingerprint, State, TenantName, Token, TokenId};
use revoq_rows::{ReadError, Reader};

use crate::limits::TOKENS_PER_DEVICE_MAX;
use crate::logins::keys;
use crate::read::{Page, page, row, rows};

/// Filters a list of tokens.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TokenFilter {
    /// Only tokens of this device.
    pub device: Option<DeviceName>,
    /// Only tokens whose own state is this.
    pub state: Option<State>,
}

/// The token with this fingerprint.
pub fn token(reader: &dyn Reader, fingerprint: &Fingerprint) -> Result<Option<Token>, ReadError> {
    row(reader, &keys::token(fingerprint))
}

/// The token with this id.
pub fn token_by_id(reader: &dyn Reader, id: &TokenId) -> Result<Option<Token>, ReadError> {
    Ok(rows(reader, keys::token_by_id(id), 1)?.pop())
}

/// The tokens of a device. The number of tokens per device is limited.
pub fn tokens_of_device(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: &DeviceName,
) -> Result<Vec<Token>, ReadError> {
    let entries = reader.scan_prefix(keys::tokens_of_device(tenant, device), TOKENS_PER_DEVICE_MAX)?;
    entries.iter().map(|(key, _)| row_for_index_entry(reader, key)).collect()
}

/// The tokens of a tenant, by device.
pub fn list_tokens(
    reader: &dyn Reader,
    tenant: &TenantName,
    filter: &TokenFilter,
    size: usize,
    after: Option<&PageToken>,
) -> Result<Page<Token>, ReadError> {
    let prefix = match &filter.device {
        Some(device) => keys::tokens_of_device(tenant, device),
        None => keys::tokens(tenant),
    };
    page::list(reader, prefix, size, after, |key, _| {
        let token = row_for_index_entry(reader, key)?;
        Ok(Some(token).filter(|token| filter.state.is_none_or(|state| state == token.status.state)))
    })
}

/// The row for an index entry, whose key ends with the fingerprint. A missing row means that the store is
/// inconsistent.
fn row_for_index_entry(reader: &dyn Reader, key: &[u8]) -> Result<Token, ReadError> {
    let inconsistent = || ReadError(format!("an index refers to missing token {}", key.escape_ascii()));
    let fingerprint = key.last_chunk().map(|bytes| Fingerprint(*bytes)).ok_or_else(inconsistent)?;
    token(reader, &fingerprint)?.ok_or_else(inconsistent)
}
