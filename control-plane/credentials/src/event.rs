//! Events: the changes made by a command, as sent to broker nodes.
//!
//! Commands produce an event even if no broker node is affected (`changes` is then empty), so that `revoqctl
//! watch` shows them. Usage reports, refusals and no-op transitions produce none.

use minicbor::{Decode, Encode};

use crate::authority_path::{IssuerHold, KnownIntermediate, RevokedSerial};
use crate::ids::{Fingerprint, Millis, NodeId, Revision};
use crate::lineage::LineageChange;
use crate::names::{DeviceName, NodeName, PolicyName, TenantName};
use crate::policy::{Attachment, Policy, TopicMap};
use crate::records::{AuthorityView, Drained, Node, NodeKind, SealedTicketKeys};
use crate::state::{RevocationReason, State, Status};

/// The changes made by one command.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Event {
    /// The command's position in the log.
    #[n(0)]
    pub revision: Revision,
    /// When the command was proposed.
    #[n(1)]
    pub time: Millis,
    /// The caller.
    #[n(2)]
    pub actor: String,
    /// The action.
    #[n(3)]
    pub action: String,
    /// The changes, in the order in which they must be applied.
    #[n(4)]
    pub changes: Vec<Change>,
}

impl Event {
    /// Encodes the event as a change row.
    pub fn encode(&self) -> Vec<u8> {
        revoq_rows::encode(self)
    }

    /// Whether the event lifts a credential's denial. A broker node must have enforced all earlier events before it applies
    /// this one, because a deleted credential can return with another owner, and the view does not record owners.
    #[must_use]
    pub fn lifts_denial(&self) -> bool {
        self.changes.iter().any(|change| matches!(change, Change::Allowed(_)))
    }

    /// Whether the event's fence may be queried, now or much later.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        matches!(
            self.action.as_str(),
            "suspend"
                | "reactivate"
                | "revoke"
                | "delete"
                | "setting.set"
                | "device.label"
                | "policy.apply"
                | "policy.attach"
                | "policy.detach"
                | "jwt.update"
                | "jwt.keys"
                | "jwt.revoke"
                | "crl.import"
                | "crl.lockout"
                | "crl.source"
        )
    }

    /// Decodes a change row.
    pub fn decode(bytes: &[u8]) -> Result<Event, minicbor::decode::Error> {
        revoq_rows::decode(bytes)
    }
}

/// One change to a view.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Change {
    /// A credential is denied, by its own state or its device's.
    #[n(0)]
    Denied(#[n(0)] Denial),
    /// A credential left the denied set: it was reactivated, registered again, or pruned long after expiry.
    #[n(1)]
    Allowed(#[n(0)] Fingerprint),
    /// A tenant was created or changed state. A deleted tenant is removed from the view.
    #[n(2)]
    Tenant {
        /// The tenant name.
        #[n(0)]
        name: TenantName,
        /// The tenant's new state.
        #[n(1)]
        state: State,
        /// The creation time.
        #[n(2)]
        created: Millis,
    },
    /// An authority was created or changed its state.
    #[n(3)]
    Authority(#[n(0)] AuthorityView),
    /// The effective value of a setting.
    #[n(4)]
    Setting {
        /// The key of the setting.
        #[n(0)]
        key: String,
        /// The effective value.
        #[n(1)]
        value: String,
    },
    /// A certificate or token was added, or a password was set, which invalidates cached lookups. A password
    /// is identified by its [`look_up_key`](crate::Password::look_up_key).
    #[n(5)]
    Registered(#[n(0)] Fingerprint),
    /// A node was removed. Its sessions must be cut and its links closed.
    #[n(6)]
    NodeRemoved(#[n(0)] NodeId),
    /// New keys for TLS session tickets.
    #[n(7)]
    TicketKeys(#[n(0)] SealedTicketKeys),
    /// A broker node's mesh address was set.
    #[n(8)]
    Peer(#[n(0)] Peer),
    /// A broker node left the mesh. Unlike a removed node, it may still serve clients.
    #[n(9)]
    PeerGone(#[n(0)] NodeId),
    /// A policy was created or replaced.
    #[n(10)]
    Policy(#[n(0)] TenantName, #[n(1)] Policy),
    /// A policy was deleted. It has already been detached.
    #[n(11)]
    PolicyGone(#[n(0)] TenantName, #[n(1)] PolicyName),
    /// A policy was attached.
    #[n(12)]
    Attached(#[n(0)] TenantName, #[n(1)] PolicyName, #[n(2)] Attachment),
    /// A topic map was set.
    #[n(14)]
    TopicMap(#[n(0)] TenantName, #[n(1)] TopicMap),
    /// A topic map was deleted.
    #[n(15)]
    TopicMapGone(#[n(0)] TenantName, #[n(1)] TopicMap),
    /// A policy was detached.
    #[n(13)]
    Detached(#[n(0)] TenantName, #[n(1)] PolicyName, #[n(2)] Attachment),
    /// The broker nodes with this name are being drained.
    #[n(16)]
    Drained(#[n(0)] Drained),
    /// The broker nodes with this name are no longer drained.
    #[n(17)]
    Undrained(#[n(0)] NodeName),
    /// A one-time request to rebalance sessions. Snapshots never contain it.
    #[n(18)]
    Rebalance(#[n(0)] Rebalance),
    /// A serial number was revoked.
    #[n(19)]
    SerialRevoked(#[n(0)] RevokedSerial),
    /// The pruning horizon. Credentials that expired before this time may have had their denials pruned, so
    /// they count as expired regardless of a broker node's clock.
    #[n(20)]
    Horizon(#[n(0)] Millis),
    /// Labels changed, so lookups from before that revision are outdated.
    #[n(21)]
    Labels(#[n(0)] LabelChange),
    /// A revocation list changed which CA certificates it suspends.
    #[n(100)]
    IssuerHold(#[n(0)] Box<IssuerHold>),
    /// A device was denied, reactivated or deleted.
    #[n(300)]
    Device(#[n(0)] DeviceDenial),
    /// The origin of issued certificates changed, or its effect on them.
    #[n(301)]
    Lineage(#[n(0)] LineageChange),
    /// A CA certificate became known that completes the paths of registered certificates.
    #[n(310)]
    Intermediate(#[n(0)] KnownIntermediate),
    /// The upgrade to 0.8.0 has attached `allow-all` where it is needed, so a tenant without policies gives no rights.
    #[n(800)]
    DenialByDefault,
}

/// A change of labels.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LabelChange {
    /// The revision of the change.
    #[n(0)]
    pub revision: Revision,
    /// `None` in a snapshot, where any device may have changed up to `revision`.
    #[n(1)]
    pub device: Option<(TenantName, DeviceName)>,
}

/// A request that each broker node disconnect the clients that exceed its share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Rebalance {
    /// The maximum number of sessions per node.
    #[n(0)]
    pub share: u64,
    /// The period over which excess clients are disconnected, in milliseconds.
    #[n(1)]
    pub duration_ms: u64,
}

/// An entry in the denied set. The state is the credential's effective state: the most severe of its own,
/// its device's and its predecessors'. A replaced password is listed as suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Denial {
    /// The denied credential.
    #[n(0)]
    pub fingerprint: Fingerprint,
    /// Suspended, revoked or deleted.
    #[n(1)]
    pub state: State,
    /// The reason, if the credential was revoked.
    #[n(2)]
    pub reason: Option<RevocationReason>,
    /// When the certificate expires and no longer needs a denial. For a deleted or replaced password, the
    /// time of that change. Other passwords do not expire.
    #[n(3)]
    pub not_after: Millis,
}

/// The state of a device, which applies to all its credentials, whether they have a row or not.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct DeviceDenial {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// The device.
    #[n(1)]
    pub name: DeviceName,
    /// Suspended or revoked; active if the device is not denied or does not exist.
    #[n(2)]
    pub status: Status,
    /// Whether a device with this name was deleted after a recovery. Certificates for the name are then
    /// accepted only if they are known to be recorded.
    #[n(3)]
    pub was_deleted: bool,
}

impl DeviceDenial {
    /// Whether it denies nothing, and so is not stored.
    pub fn is_empty(&self) -> bool {
        !self.status.state.is_denied() && !self.was_deleted
    }
}

/// A broker node in the mesh.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Peer {
    /// The node id. A node that rejoins gets a new id under the same name.
    #[n(0)]
    pub node: NodeId,
    /// The node name.
    #[n(1)]
    pub name: NodeName,
    /// The `host:port` at which other broker nodes reach this one.
    #[n(2)]
    pub address: String,
    /// SHA-256 of the certificate that the node presents to its peers.
    #[n(3)]
    pub fingerprint: Fingerprint,
}

impl Peer {
    /// `None` for a replica, and for a broker node without a mesh address.
    pub fn of(node: &Node) -> Option<Peer> {
        let address = node.address.clone().filter(|_| node.kind == NodeKind::Broker)?;
        Some(Peer { node: node.id, name: node.name.clone(), address, fingerprint: node.fingerprint })
    }
}
