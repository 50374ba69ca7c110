//! The `events` setting, for the cluster and for each tenant.
//!
//! Broker nodes do not need it. The leader of the message log reads it and commits it to its own log.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use crate::names::TenantName;

/// The key.
pub const KEY: &str = "events";
/// The value that enables events.
pub const ON: &str = "on";
/// The value that disables events, which is the default.
pub const OFF: &str = "off";
/// A description of the setting and its values.
pub const DESCRIPTION: &str = "Whether presence, credential and fence events are published under \
                               $revoq/events/: on or off. A client receives them only if a policy allows it.";

/// Returns a value as text.
pub fn show(is_enabled: bool) -> &'static str {
    if is_enabled { ON } else { OFF }
}

/// A change of the setting.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct EventSettingChange {
    /// `None` changes the cluster's value, which applies to tenants without their own.
    #[n(0)]
    pub tenant: Option<TenantName>,
    /// `None` removes the value.
    #[n(1)]
    pub value: Option<String>,
    /// If set, the change applies only if the setting has this value.
    #[n(2)]
    pub before: Option<String>,
}

impl EventSettingChange {
    pub(crate) fn subject(&self) -> String {
        super::quota::subject(self.tenant.as_ref(), KEY)
    }
}

/// The value of a tenant or of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct EventSettingRow {
    #[n(0)]
    pub(crate) tenant: Option<TenantName>,
    /// The number of the audit entry that enabled events; `None` if they are disabled.
    #[n(1)]
    pub(crate) since: Option<u64>,
}

/// All values that are set, by tenant name. The cluster's value has an empty name. Each is the number of the
/// audit entry that enabled events, or `None` if they are disabled.
pub type EventSettings = BTreeMap<String, Option<u64>>;
