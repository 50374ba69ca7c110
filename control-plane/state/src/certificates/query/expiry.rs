//! The index of certificates by expiry time.

use std::ops::RangeInclusive;

use revoq_credentials::{Millis, TenantName};
use revoq_rows::{ReadError, Reader};

use crate::certificates::keys;
use crate::keys::table;
use crate::read::KeyRange;

/// The key range of the certificate rows that the index by expiry time may lack.
pub(crate) fn unindexed(reader: &dyn Reader) -> Result<(Vec<u8>, Vec<u8>), ReadError> {
    let (from, to) = revoq_rows::prefix(table(keys::CERTIFICATES));
    Ok((reader.get(&keys::expiry_index_progress())?.unwrap_or(from), to))
}

/// Whether the index by expiry time is complete.
pub fn is_indexed(reader: &dyn Reader) -> Result<bool, ReadError> {
    unindexed(reader).map(|(from, to)| from >= to)
}

/// The key range of a tenant's index entries for a period.
pub(crate) fn index_range(tenant: &TenantName, period: &RangeInclusive<Millis>) -> KeyRange {
    KeyRange {
        from: keys::expiring(tenant, *period.start()),
        to: keys::expiring(tenant, period.end().plus(1)),
    }
}
