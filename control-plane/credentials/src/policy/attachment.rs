//! Policy attachments.

use std::fmt;

use minicbor::{Decode, Encode};

use super::Policy;
use crate::names::{DeviceName, LabelKey, LabelValue};

/// The clients of a tenant to which a policy applies.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Attachment {
    /// The clients of one device.
    #[n(0)]
    Device(#[n(0)] DeviceName),
    /// The clients of the devices that carry a label: with this value, or with any.
    #[n(1)]
    Label(#[n(0)] LabelKey, #[n(1)] Option<LabelValue>),
    /// Every client.
    #[n(2)]
    Tenant,
}

/// A policy with one attachment.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AttachedPolicy {
    /// The policy.
    #[n(0)]
    pub policy: Policy,
    /// The clients to which it applies.
    #[n(1)]
    pub clients: Attachment,
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for Attachment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Attachment::Device(name) => write!(f, "device {name}"),
            Attachment::Label(key, Some(value)) => write!(f, "label {key}={value}"),
            Attachment::Label(key, None) => write!(f, "label {key}"),
            Attachment::Tenant => f.write_str("tenant"),
        }
    }
}
