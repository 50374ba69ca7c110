//! Records which changes hold a suspension in place, so that each can be undone without lifting the others.

use minicbor::{Decode, Encode};
use revoq_credentials::{DeviceCredential, DeviceName, Fingerprint, Revision, Selector};

use crate::read::KeyRange;

/// The maximum number of overlapping changes that can each be undone for one suspended object. After a further one,
/// only a reactivation lifts the suspension.
pub const SUSPENSION_HOLDERS_MAX: usize = 8; // limit: cluster

/// An object that has a state of its own.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum SuspensionTarget {
    /// A tenant, authority, device, password or token, or a certificate by its id.
    #[n(0)]
    Selected(#[n(0)] Selector),
    /// The JWT identity of a device, which has no selector.
    #[n(1)]
    Jwt(#[n(0)] DeviceName),
    /// The unregistered certificates that a suspension by time describes, below the CA with this key id or below any.
    #[n(2)]
    Cutoff(#[n(0)] Option<Fingerprint>),
}

impl From<&DeviceCredential> for SuspensionTarget {
    fn from(credential: &DeviceCredential) -> SuspensionTarget {
        SuspensionTarget::Selected(match credential {
            DeviceCredential::Certificate(certificate) => Selector::Id(certificate.id),
            DeviceCredential::Password(of) => {
                Selector::Password { tenant: of.tenant.clone(), username: of.username.clone() }
            }
            DeviceCredential::Token(token) => Selector::Token(token.id()),
            DeviceCredential::Jwt(identity) => return SuspensionTarget::Jwt(identity.device.clone()),
        })
    }
}

/// Identifies a change within its tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum ChangeId {
    /// A single command.
    #[n(0)]
    Command(#[n(0)] Revision),
    /// The batches that are part of this random number.
    #[n(1)]
    Batches(#[n(0)] u64),
}

/// The sums over all batches of a change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct ChangeCounts {
    /// The objects that it has changed.
    #[n(0)]
    pub changed: u64,
    /// How often it has left an object unchanged.
    #[n(1)]
    pub unchanged: u64,
}

/// A change that has suspended an object, or has found it suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct SuspensionHolder {
    /// The change.
    #[n(0)]
    pub change: ChangeId,
    /// The revision at which the change reached the object.
    #[n(1)]
    pub revision: Revision,
    /// Whether the change had a filter, or a selector of several credentials.
    #[n(2)]
    pub is_bulk: bool,
}

/// Why an object is suspended. A suspension from before format 7 has no such row, and no undo lifts it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Suspension {
    /// The object.
    #[n(0)]
    pub target: SuspensionTarget,
    /// The changes that have not been undone, oldest first. Never empty.
    #[n(1)]
    pub holders: Vec<SuspensionHolder>,
    /// Whether it was repeated by something that cannot be undone, such as a command that was refused as a repeat.
    #[n(2)]
    pub is_repeated: bool,
    /// Whether the object is a certificate that awaited approval, as it will again after the undo.
    #[n(3)]
    pub awaited_approval: bool,
}

impl Suspension {
    /// Whether `change` is among the holders.
    pub fn is_held_by(&self, change: ChangeId) -> bool {
        self.holders.iter().any(|holder| holder.change == change)
    }
}

/// A half-open range of the index that a selector by label or time reads. A selection that is too large for one
/// command is changed range by range.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SelectorRange {
    /// The first key. Empty in the first range.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub(crate) from: Vec<u8>,
    /// The key after the range, or `None` in the last range.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub(crate) to: Option<Vec<u8>>,
}

impl SelectorRange {
    /// The whole selection.
    pub const ALL: SelectorRange = SelectorRange { from: Vec::new(), to: None };

    /// Whether the range also covers the keys that are added after the others, or that the index does not have.
    pub fn is_outermost(&self) -> bool {
        self.is_first() || self.to.is_none()
    }

    pub(crate) fn is_first(&self) -> bool {
        self.from.is_empty()
    }

    /// Narrows the keys of a whole selection.
    pub(crate) fn narrow(&self, KeyRange { from, to }: KeyRange) -> KeyRange {
        KeyRange { from: from.max(self.from.clone()), to: self.to.clone().into_iter().fold(to, Ord::min) }
    }
}
