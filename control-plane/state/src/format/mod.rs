//! The features in use, and the progress of the migrations.

mod defaults;
pub(crate) mod format_3;

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use revoq_credentials::{Feature, Revision, TenantName};
use revoq_rows::{ReadError, Reader};

use crate::keys;
use crate::keys::table;
use crate::read::row;
pub(crate) use defaults::{AdoptionProgress, adoption_progress};
pub use defaults::{KeptDefault, has_safe_defaults, is_kept, kept_defaults};

/// Whether a feature is in use.
pub fn is_in_use(reader: &dyn Reader, feature: Feature) -> Result<bool, ReadError> {
    Ok(reader.get(&keys::feature(feature.name()))?.is_some())
}

/// The revision that put a feature in use.
pub fn in_use_since(reader: &dyn Reader, feature: Feature) -> Result<Option<Revision>, ReadError> {
    row(reader, &keys::feature(feature.name()))
}

/// The names of the features in use; see [`features`](revoq_credentials::features).
pub fn features(reader: &dyn Reader) -> Result<Vec<String>, ReadError> {
    let (from, to) = revoq_rows::prefix(table(keys::FEATURES));
    let name = |(key, _): (Vec<u8>, Vec<u8>)| {
        let name = key[keys::FEATURES.len()..].strip_suffix(&[0]).map(<[u8]>::to_vec);
        let name = name.and_then(|name| String::from_utf8(name).ok());
        name.ok_or_else(|| ReadError(format!("key {} has no valid feature name", key.escape_ascii())))
    };
    reader.scan(&from, &to, usize::MAX)?.into_iter().map(name).collect()
}

/// The progress of the repair.
#[derive(Debug, Encode, Decode)]
pub(crate) struct UpkeepRepairProgress {
    /// The next key to visit; `None` when the repair is complete.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub(crate) next: Option<Vec<u8>>,
    /// Whether the audit entries visited so far include a restore.
    #[n(1)]
    pub(crate) was_restored: bool,
    /// Tenants in which an authority was denied after a restore.
    #[n(2)]
    pub(crate) suspect_tenants: BTreeSet<TenantName>,
}

pub(crate) fn repair(reader: &dyn Reader) -> Result<UpkeepRepairProgress, ReadError> {
    let not_begun = || UpkeepRepairProgress {
        next: Some(Vec::new()),
        was_restored: false,
        suspect_tenants: BTreeSet::new(),
    };
    Ok(row(reader, &keys::repair())?.unwrap_or_else(not_begun))
}

/// Whether all rows of earlier releases have been migrated.
pub fn is_migrated(reader: &dyn Reader) -> Result<bool, ReadError> {
    Ok(repair(reader)?.next.is_none())
}

/// The progress of the migration to format 4.
#[derive(Debug, Default, Encode, Decode)]
pub(crate) struct MigrationProgress {
    /// The number of finished passes.
    #[n(0)]
    pub(crate) passes: usize,
    /// The next key of the current pass.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub(crate) next: Vec<u8>,
    /// The revision of the last step.
    #[n(2)]
    pub(crate) end: Option<Revision>,
    /// The revision of the first step. The feature can be in use earlier.
    #[n(3)]
    pub(crate) start: Option<Revision>,
}

pub(crate) fn format_4_progress(reader: &dyn Reader) -> Result<MigrationProgress, ReadError> {
    Ok(row(reader, &keys::format_4())?.unwrap_or_default())
}

/// Whether the migration to format 4 has begun. From then on, successors inherit denials as in that format.
pub fn derives_denials(reader: &dyn Reader) -> Result<bool, ReadError> {
    Ok(reader.get(&keys::format_4())?.is_some())
}

/// Whether the migration to format 4 is complete.
pub fn has_format_4(reader: &dyn Reader) -> Result<bool, ReadError> {
    Ok(migration_end(reader)?.is_some())
}

/// Whether the migration to format 4 has begun, and is not complete.
pub fn is_migrating(reader: &dyn Reader) -> Result<bool, ReadError> {
    Ok(derives_denials(reader)? && !has_format_4(reader)?)
}

/// The revision that completed the migration to format 4.
pub fn migration_end(reader: &dyn Reader) -> Result<Option<Revision>, ReadError> {
    Ok(format_4_progress(reader)?.end)
}

/// Whether format 5 is in use. Until then, `apply` writes exactly the rows of release 0.4.0.
pub fn has_format_5(reader: &dyn Reader) -> Result<bool, ReadError> {
    Ok(in_use_since(reader, Feature::Format5)?.is_some())
}

/// Whether a revision precedes format 5.
pub fn precedes_format_5(reader: &dyn Reader, revision: Revision) -> Result<bool, ReadError> {
    Ok(in_use_since(reader, Feature::Format5)?.is_none_or(|since| revision < since))
}
