//! The commands that change a bridge.

use minicbor::{Decode, Encode};
use revoq_credentials::names::BridgeName;
use revoq_credentials::{DeviceName, Revision, TenantName};

use super::rows::BridgeConfig;

/// A change to one bridge.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct BridgeOperation {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// The bridge.
    #[n(1)]
    pub name: BridgeName,
    /// The change.
    #[n(2)]
    pub step: BridgeStep,
}

/// See [`BridgeOperation`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum BridgeStep {
    /// Creates the bridge. Its device defaults to `bridge-NAME`.
    #[n(0)]
    Create(#[n(0)] Box<BridgeConfig>, #[n(1)] Option<DeviceName>),
    /// Replaces the configuration, and the device if present, unless the bridge has changed after this revision.
    #[n(1)]
    Update(#[n(0)] Box<BridgeConfig>, #[n(1)] Option<DeviceName>, #[n(2)] Revision),
    /// Deletes the bridge.
    #[n(2)]
    Delete,
}

impl BridgeOperation {
    pub(crate) fn subject(&self) -> String {
        format!("bridge {}/{}", self.tenant, self.name)
    }
}
