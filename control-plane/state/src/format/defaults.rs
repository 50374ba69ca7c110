//! The progress of adopting the defaults of release 0.8.0, and the earlier defaults that a cluster has kept.

use minicbor::{Decode, Encode};
use revoq_credentials::{AuthorityName, PolicyName, TenantName};
use revoq_rows::{ReadError, Reader};

use crate::keys::{self, RowKeyBuilder, table};
use crate::read::{row, rows};

#[derive(Debug, Default, Encode, Decode)]
pub(crate) struct AdoptionProgress {
    /// The key of the next tenant.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub(crate) next: Vec<u8>,
    #[n(1)]
    pub(crate) is_complete: bool,
}

/// An earlier default that the cluster relied on, and that is now stored explicitly. Its row exists until an operator
/// changes or confirms the value.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum KeptDefault {
    /// The setting `anonymous` is not `refuse`.
    #[n(0)]
    Anonymous,
    /// A tenant had no policy, and got this one.
    #[n(1)]
    OpenTenant(#[n(0)] TenantName, #[n(1)] PolicyName),
    /// The rule of an authority got `several_keys`.
    #[n(2)]
    SeveralKeys(#[n(0)] TenantName, #[n(1)] AuthorityName),
}

impl KeptDefault {
    pub(crate) fn key(&self) -> Vec<u8> {
        let key = RowKeyBuilder::of(&keys::KEPT_DEFAULTS);
        match self {
            KeptDefault::Anonymous => key.bytes(b"a"),
            KeptDefault::OpenTenant(tenant, policy) => key.bytes(b"p").text(tenant).text(policy),
            KeptDefault::SeveralKeys(tenant, authority) => key.bytes(b"r").text(tenant).text(authority),
        }
        .end()
    }
}

pub(crate) fn adoption_progress(reader: &dyn Reader) -> Result<AdoptionProgress, ReadError> {
    Ok(row(reader, &keys::defaults())?.unwrap_or_default())
}

/// Whether the defaults of 0.8.0 are in force. Until then, a tenant without policies is open, and a first-use rule gives
/// a device any number of keys.
pub fn has_safe_defaults(reader: &dyn Reader) -> Result<bool, ReadError> {
    Ok(adoption_progress(reader)?.is_complete)
}

/// Whether an earlier default awaits an operator's choice.
pub fn is_kept(reader: &dyn Reader, default: &KeptDefault) -> Result<bool, ReadError> {
    Ok(reader.get(&default.key())?.is_some())
}

/// The earlier defaults that await an operator's choice, including those of deleted tenants and authorities.
pub fn kept_defaults(reader: &dyn Reader) -> Result<Vec<KeptDefault>, ReadError> {
    rows(reader, table(keys::KEPT_DEFAULTS), usize::MAX)
}
