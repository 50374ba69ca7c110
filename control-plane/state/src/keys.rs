//! Row keys. A key is a two-letter table prefix followed by its components. Strings end in a zero byte and
//! numbers are big-endian. No name contains a zero byte, so keys are unambiguous and sort by their
//! components.
//!
//! A *name* is a [`name_id`]. Rows that the migration to format 4 has not reached have the SHA-256 of the DER
//! name instead. Functions that return two keys return those of format 4 and format 3, and readers try both.
//!
//! Each subject's `keys.rs` lists its tables. These belong to no subject:
//!
//! | table | key | row |
//! |---|---|---|
//! | `rp` | | progress of the migration to format 3 |
//! | `r4` | | progress of the migration to format 4 |
//! | `r8` | | progress of the adoption of the defaults of 0.8.0 |
//! | `kd` | kind, tenant, name | [`KeptDefault`](crate::format::KeptDefault) |
//! | `fe` | feature | the revision since which the feature is in use |
//! | `nu` | | [`ClusterRowCounts`](crate::counts::ClusterRowCounts) of the cluster |

use revoq_credentials::x509::name_id;
use revoq_credentials::{Fingerprint, Serial, TenantName};
use revoq_rows::ReadError;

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

pub(crate) const FEATURES: [u8; 2] = *b"fe";

pub(crate) fn feature(name: &str) -> Vec<u8> {
    RowKeyBuilder::of(&FEATURES).text(name).end()
}

pub(crate) fn counts() -> Vec<u8> {
    table(*b"nu")
}

pub(crate) fn format_4() -> Vec<u8> {
    table(*b"r4")
}

pub(crate) fn repair() -> Vec<u8> {
    table(*b"rp")
}

pub(crate) fn defaults() -> Vec<u8> {
    table(*b"r8")
}

pub(crate) const KEPT_DEFAULTS: [u8; 2] = *b"kd";
