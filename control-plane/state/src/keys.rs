//! Row keys. A key is a two-letter table prefix followed by its components. Strings end in a zero byte and
//! numbers are big-endian. No name contains a zero byte, so keys are unambiguous and sort by their
//! components.
//!
//! A *name* is a [`name_id`]. Rows that the migration to format 4 has not reached have the SHA-256 of the DER
//! name instead. Functions that return two keys return those of format 4 and format 3, and readers try both.
//!
//! Each subject's `keys.rs` lists its tables.

use revoq_credentials::x509::name_id;
use revoq_credentials::{Fingerprint, Serial, TenantName};
use revoq_rows::ReadError;

pub(crate) use crate::audit::keys::*;
pub(crate) use crate::authorities::keys::*;
pub(crate) use crate::bridges::keys::*;
pub(crate) use crate::certificates::keys::*;
pub(crate) use crate::cluster::keys::*;
pub(crate) use crate::compat::keys::*;
pub(crate) use crate::logins::keys::*;
pub(crate) use crate::policies::keys::*;
pub(crate) use crate::revocation::keys::*;
pub(crate) use crate::sso::keys::*;
pub(crate) use crate::tenants::keys::*;
pub(crate) use crate::webhooks::keys::*;

/// A key under construction.
#[derive(Debug, Clone)]
pub(crate) struct RowKeyBuilder(pub(crate) Vec<u8>);

impl RowKeyBuilder {
    pub(crate) fn of(table: &[u8; 2]) -> RowKeyBuilder {
        let mut bytes = Vec::with_capacity(64);
        bytes.extend_from_slice(table);
        RowKeyBuilder(bytes)
    }

    pub(crate) fn text(mut self, text: impl AsRef<str>) -> RowKeyBuilder {
        self.0.extend_from_slice(text.as_ref().as_bytes());
        self.0.push(0);
        self
    }

    pub(crate) fn bytes(mut self, bytes: &[u8]) -> RowKeyBuilder {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(crate) fn number(self, number: u64) -> RowKeyBuilder {
        self.bytes(&number.to_be_bytes())
    }

    pub(crate) fn serial(self, serial: &Serial) -> RowKeyBuilder {
        let length = u8::try_from(serial.as_bytes().len()).expect("a serial has at most 20 bytes");
        self.bytes(&[length]).bytes(serial.as_bytes())
    }

    pub(crate) fn end(self) -> Vec<u8> {
        self.0
    }
}

/// Parses the tenant name that follows the table prefix of a key.
pub(crate) fn tenant_of(key: &[u8]) -> Result<TenantName, ReadError> {
    let name = key.get(2..).and_then(|rest| rest.split(|&byte| byte == 0).next());
    let name = name.and_then(|name| std::str::from_utf8(name).ok()).and_then(|name| name.parse().ok());
    name.ok_or_else(|| ReadError(format!("key {} has no valid tenant name", key.escape_ascii())))
}

/// The key prefix of a whole table.
pub(crate) fn table(table: [u8; 2]) -> Vec<u8> {
    table.to_vec()
}

/// The hashes that stand for a DER name.
pub(crate) fn name_hashes(name: &[u8]) -> [Fingerprint; 2] {
    [name_id(name), Fingerprint::of(name)]
}
