//! The stored findings.

use std::collections::{BTreeMap, BTreeSet};

use revoq_rows::{ReadError, Reader, decode_row, prefix};

use super::row;
use crate::findings::{STORED_PER_KIND_MAX, StoredFinding};
use crate::{Client, keys};

/// Returns a client's finding of one kind. For a device, the client ID is empty.
///
/// # Errors
/// Fails if the row cannot be read.
pub fn finding(
    reader: &dyn Reader,
    client: &Client<'_>,
    kind: &str,
) -> Result<Option<StoredFinding>, ReadError> {
    row(reader, &keys::finding(client, kind))
}

/// Returns up to `limit` findings of each of the `kinds`, for one tenant or for all.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn findings(
    reader: &dyn Reader,
    tenant: Option<&str>,
    kinds: &[&str],
    limit: usize,
) -> Result<Vec<StoredFinding>, ReadError> {
    let tenants = match tenant {
        Some(tenant) => vec![tenant.to_owned()],
        None => tenants_with_rows(reader)?,
    };
    let mut found = Vec::new();
    for kind in kinds {
        let end = found.len() + limit;
        for tenant in &tenants {
            if found.len() == end {
                break;
            }
            for (key, bytes) in reader.scan_prefix(keys::findings(tenant, kind), end - found.len())? {
                found.push(decode_row::<StoredFinding>(&key, &bytes)?);
            }
        }
    }
    Ok(found)
}

/// Returns how many findings [`STORED_PER_KIND_MAX`] would delete if `findings` were stored now.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn displaced_findings(reader: &dyn Reader, findings: &[StoredFinding]) -> Result<usize, ReadError> {
    let mut added = BTreeMap::<Vec<u8>, BTreeSet<Vec<u8>>>::new();
    for StoredFinding { tenant, device, client_id, kind, .. } in findings {
        let key = keys::finding(&Client { tenant, device, id: client_id }, kind);
        if reader.get(&key)?.is_none() {
            added.entry(keys::findings(tenant, kind)).or_default().insert(key);
        }
    }
    let mut displaced = 0;
    for (of_kind, new) in added {
        let stored = reader.scan_prefix(of_kind, STORED_PER_KIND_MAX)?.len();
        displaced += (stored + new.len()).saturating_sub(STORED_PER_KIND_MAX);
    }
    Ok(displaced)
}

fn tenants_with_rows(reader: &dyn Reader) -> Result<Vec<String>, ReadError> {
    let mut tenants = Vec::new();
    let mut from = prefix(keys::tenant_prefix("")).1;
    while let Some((key, _)) = reader.scan(&from, keys::END, 1)?.pop() {
        let tenant = keys::tenant(&key)?;
        from = prefix(keys::tenant_prefix(tenant)).1;
        tenants.push(tenant.to_owned());
    }
    Ok(tenants)
}
