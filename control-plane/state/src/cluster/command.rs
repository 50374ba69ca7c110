//! The contents of commands about the cluster.

use minicbor::{Decode, Encode};
use revoq_credentials::settings::released::Switch;
use revoq_credentials::settings::{subject, table};
use revoq_credentials::{Fingerprint, NodeKind, NodeName, TenantName};

/// A node to add. `apply` assigns its id.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "as in `Node`")]
pub struct NewNode {
    #[n(0)]
    pub name: NodeName,
    #[n(1)]
    pub kind: NodeKind,
    #[n(2)]
    pub address: Option<String>,
    #[n(3)]
    pub fingerprint: Fingerprint,
}

/// A change of any setting in the [`table`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SettingChange {
    /// `None` changes the cluster's value, which applies to tenants without their own.
    #[n(0)]
    pub tenant: Option<TenantName>,
    /// The key.
    #[n(1)]
    pub key: String,
    /// The value, which the proposer has validated. `None` removes it.
    #[n(2)]
    pub value: Option<String>,
    /// If set, the change applies only if the setting has this value.
    #[n(3)]
    pub before: Option<String>,
}

impl SettingChange {
    pub(crate) fn subject(&self) -> String {
        subject(self.tenant.as_ref(), &self.key)
    }
}

/// A change of a released setting that only replicas read.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ControlSettingChange {
    /// The key.
    #[n(0)]
    pub key: String,
    /// `None` restores the default.
    #[n(1)]
    pub value: Option<String>,
    /// If set, the change applies only if the setting has this value.
    #[n(2)]
    pub before: Option<String>,
}

impl ControlSettingChange {
    /// This text is frozen because `apply` writes it to the audit log.
    pub(crate) fn subject(&self) -> String {
        format!("setting {}", self.key)
    }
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
        subject(self.tenant.as_ref(), table::EVENTS.key)
    }
}

/// A change of a switch.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "as in `EventSettingChange`")]
pub struct SwitchChange {
    #[n(0)]
    pub switch: Switch,
    #[n(1)]
    pub tenant: Option<TenantName>,
    #[n(2)]
    pub value: Option<String>,
    #[n(3)]
    pub before: Option<String>,
}

impl SwitchChange {
    pub(crate) fn subject(&self) -> String {
        subject(self.tenant.as_ref(), self.switch.setting().key)
    }
}

/// A change of a tenant's own value of `message_access`.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "as in `EventSettingChange`")]
pub struct MessageAccessChange {
    #[n(0)]
    pub tenant: TenantName,
    #[n(1)]
    pub value: Option<String>,
    #[n(2)]
    pub before: Option<String>,
}

impl MessageAccessChange {
    pub(crate) fn subject(&self) -> String {
        subject(Some(&self.tenant), table::MESSAGE_ACCESS.key)
    }
}
