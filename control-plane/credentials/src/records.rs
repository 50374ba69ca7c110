//! The stored rows. Fields are numbered, so that later ones can be added; a number is never used twice.

use std::fmt;

use minicbor::{Decode, Encode};

use crate::codec::numbered;
use crate::first_use::FirstUse;
use crate::ids::{CertificateId, Fingerprint, Millis, NodeId, Revision, Serial};
use crate::names::{AdministratorName, AuthorityName, DeviceName, Labels, NodeName, TenantName};
use crate::state::Status;

/// The cluster itself; one row.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct Cluster {
    /// The cluster name.
    #[n(0)]
    pub name: String,
    /// The certificate of the cluster authority, DER.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub authority_der: Vec<u8>,
    /// Its private key, sealed by the key-encryption key of the replicas.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub sealed_authority_key: Vec<u8>,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("name", &self.name).finish_non_exhaustive()
    }
}

/// An isolated namespace.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Tenant {
    /// Its name.
    #[n(0)]
    pub name: TenantName,
    /// A denied tenant denies everything below it.
    #[n(1)]
    pub status: Status,
    /// When it was created.
    #[n(2)]
    pub created: Millis,
}

/// A named identity that owns credentials.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Device {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// Its name.
    #[n(1)]
    pub name: DeviceName,
    /// The labels, which selectors match.
    #[n(2)]
    pub labels: Labels,
    /// A denied device denies its certificates.
    #[n(3)]
    pub status: Status,
    /// When it was created.
    #[n(4)]
    pub created: Millis,
    /// The number of certificates, including revoked but not deleted ones.
    #[n(5)]
    pub certificates: u32,
    /// The external authority whose first-use rule created the device. `None` if it was created explicitly.
    #[n(6)]
    pub made_by: Option<AuthorityName>,
}

/// A certificate authority that we issue with or trust.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct Authority {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// Its name.
    #[n(1)]
    pub name: AuthorityName,
    /// A denied authority denies what it issued.
    #[n(2)]
    pub status: Status,
    /// Its certificate.
    #[cbor(n(3), with = "minicbor::bytes")]
    pub der: Vec<u8>,
    /// SHA-256 of the DER.
    #[n(4)]
    pub fingerprint: Fingerprint,
    /// Valid from.
    #[n(5)]
    pub not_before: Millis,
    /// Valid until, inclusive.
    #[n(6)]
    pub not_after: Millis,
    /// When it was created or first trusted.
    #[n(7)]
    pub created: Millis,
    /// Its private key, sealed; absent for a trusted external authority, and once it is deleted.
    #[cbor(n(8), with = "crate::codec::optional_bytes", has_nil)]
    pub sealed_key: Option<Vec<u8>>,
    /// An external authority's rule for unregistered certificates. `None` rejects them.
    #[n(9)]
    pub first_use: Option<FirstUse>,
    /// The revision that added it or last changed its state, if
    /// [`Feature::DurableRevocation`](crate::Feature) was in use then. A deleted authority denies only the
    /// certificates that were registered before.
    #[n(10)]
    pub changed: Option<Revision>,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority")
            .field("tenant", &self.tenant)
            .field("name", &self.name)
            .field("status", &self.status)
            .field("fingerprint", &self.fingerprint)
            .field("signs", &self.sealed_key.is_some())
            .finish_non_exhaustive()
    }
}

/// A certificate of a device.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Certificate {
    /// The certificate id.
    #[n(0)]
    pub id: CertificateId,
    /// The tenant.
    #[n(1)]
    pub tenant: TenantName,
    /// The owning device.
    #[n(2)]
    pub device: DeviceName,
    /// The issuing authority. For a registered leaf, the device authority that signed it, if any.
    #[n(3)]
    pub authority: Option<AuthorityName>,
    /// SHA-256 of the DER.
    #[n(4)]
    pub fingerprint: Fingerprint,
    /// The serial number.
    #[n(5)]
    pub serial: Serial,
    /// The issuer, DER of the Name.
    #[cbor(n(6), with = "minicbor::bytes")]
    pub issuer: Vec<u8>,
    /// The issuer as an RFC 4514 string.
    #[n(7)]
    pub issuer_text: String,
    /// The subject as an RFC 4514 string.
    #[n(8)]
    pub subject_text: String,
    /// Valid from.
    #[n(9)]
    pub not_before: Millis,
    /// Valid until, inclusive.
    #[n(10)]
    pub not_after: Millis,
    /// Its own state; see [`query::effective`](crate::query::effective) for what brokers see.
    #[n(11)]
    pub status: Status,
    /// When we issued or registered it.
    #[n(12)]
    pub issued: Millis,
    /// When it first authenticated.
    #[n(13)]
    pub first_used: Option<Millis>,
    /// When it last authenticated; coarse, batched by the brokers.
    #[n(14)]
    pub last_used: Option<Millis>,
    /// The revision of its last change of state.
    #[n(15)]
    pub revision: Revision,
    /// The certificate. In a row of its own, so that a change of state does not rewrite it; queries that
    /// answer with certificates fill it in.
    #[cbor(skip)]
    pub der: Vec<u8>,
}

/// Additional data of a registered certificate, stored in its own row. Certificates registered by the first
/// release have none until they are linked.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Registration {
    /// The certificates that were given with it and are on a path above it, nearest first.
    #[n(0)]
    pub companions: Vec<Companion>,
    /// The authorities that it is linked to. The one in its row is among them only if it was trusted later.
    #[n(1)]
    pub authorities: Vec<AuthorityName>,
    /// It was registered suspended at this revision, by the rule of its authority. Once its state has
    /// changed, that is history: see [`query::awaits_approval`](crate::query::awaits_approval).
    #[n(2)]
    pub suspended_at: Option<Revision>,
    /// The revision that registered it, if [`Feature::DurableRevocation`](crate::Feature) was in use then.
    #[n(3)]
    pub registered_at: Option<Revision>,
}

/// An intermediate certificate that came with a leaf.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Companion {
    /// Its issuer, DER of the Name.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub issuer: Vec<u8>,
    /// The certificate.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub der: Vec<u8>,
}

/// The kind of node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NodeKind {
    /// A process of the control plane.
    Replica,
    /// A broker node.
    Broker,
}

impl NodeKind {
    /// The number in rows and on the wire.
    pub fn code(self) -> u8 {
        match self {
            NodeKind::Replica => 1,
            NodeKind::Broker => 2,
        }
    }

    /// The kind of a number.
    pub fn from_code(code: u8) -> Option<NodeKind> {
        [NodeKind::Replica, NodeKind::Broker].into_iter().find(|kind| kind.code() == code)
    }
}

impl fmt::Display for NodeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            NodeKind::Replica => "replica",
            NodeKind::Broker => "broker",
        })
    }
}

numbered!(NodeKind, "node kind");

/// A replica or a broker node that has joined.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Node {
    /// Never used twice.
    #[n(0)]
    pub id: NodeId,
    /// The node name. Broker nodes may share a name: each start without a certificate creates a new node.
    #[n(1)]
    pub name: NodeName,
    /// The kind of node.
    #[n(2)]
    pub kind: NodeKind,
    /// The `host:port` for nodes of the same kind. A broker node has none until it announces one.
    #[n(3)]
    pub address: Option<String>,
    /// The fingerprint of the node's certificate, issued by the cluster authority.
    #[n(4)]
    pub fingerprint: Fingerprint,
    /// When it joined.
    #[n(5)]
    pub joined: Millis,
    /// The revision at which it joined: a broker node has no older view. Absent where that was not noted.
    #[n(6)]
    pub revision: Option<Revision>,
}

/// A replica that the cluster is to have.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Seat {
    /// The node name.
    #[n(0)]
    pub name: NodeName,
    /// `host:port` at which the others reach it.
    #[n(1)]
    pub address: String,
}

/// A request to drain broker nodes. They are identified by name, because a restarted node is a new node with
/// the same name.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Drained {
    /// The node name.
    #[n(0)]
    pub name: NodeName,
    /// When the drain was requested.
    #[n(1)]
    pub since: Millis,
    /// The period over which clients are disconnected, in milliseconds.
    #[n(2)]
    pub duration_ms: u64,
}

/// An administrator's role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Everything.
    Administrator,
    /// Everything about credentials and sessions; not nodes, administrators, authorities, tenants, settings.
    Operator,
    /// Reads only.
    Auditor,
}

impl Role {
    /// The number in rows and on the wire.
    pub fn code(self) -> u8 {
        match self {
            Role::Administrator => 1,
            Role::Operator => 2,
            Role::Auditor => 3,
        }
    }

    /// The role of a number.
    pub fn from_code(code: u8) -> Option<Role> {
        [Role::Administrator, Role::Operator, Role::Auditor].into_iter().find(|role| role.code() == code)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Role::Administrator => "administrator",
            Role::Operator => "operator",
            Role::Auditor => "auditor",
        })
    }
}

numbered!(Role, "role");

/// An identity that may call the API.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Administrator {
    /// Its name.
    #[n(0)]
    pub name: AdministratorName,
    /// An administrator's role.
    #[n(1)]
    pub role: Role,
    /// The fingerprint of the administrator's certificate or API token.
    #[n(2)]
    pub fingerprint: Fingerprint,
    /// When the credential expires.
    #[n(3)]
    pub not_after: Millis,
    /// The only tenant that it may see and change; `None`: the whole cluster.
    #[n(4)]
    pub tenant: Option<TenantName>,
    /// The kind of credential. `None` means a certificate.
    #[n(5)]
    pub shows: Option<Shown>,
}

/// An administrator credential other than a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Shown {
    /// An API token, sent in HTTP requests.
    #[n(0)]
    Token,
}

/// The label that precedes an administrator's fingerprint in the audit log.
pub(crate) fn shown_in_log(shows: Option<Shown>) -> &'static str {
    match shows {
        None => "fingerprint",
        Some(Shown::Token) => "token",
    }
}

impl Administrator {
    /// Its name, with the tenant that it is bound to.
    pub fn full_name(&self) -> String {
        match &self.tenant {
            Some(tenant) => format!("{tenant}/{}", self.name),
            None => self.name.to_string(),
        }
    }
}

/// Lets nodes join. The secret itself is shown once and stored nowhere.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct JoinToken {
    /// SHA-256 of the secret.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub hash: [u8; 32],
    /// The kind of node that may join.
    #[n(1)]
    pub kind: NodeKind,
    /// The remaining uses. `None` means unlimited, and is allowed only for broker nodes.
    #[n(2)]
    pub uses_left: Option<u32>,
    /// When the token expires.
    #[n(3)]
    pub expires: Millis,
}

/// TLS session ticket keys as opaque bytes. They are sealed in the log and in rows; a broker node stores them
/// as received.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct SealedTicketKeys(#[cbor(n(0), with = "minicbor::bytes")] pub Vec<u8>);

impl fmt::Debug for SealedTicketKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealedTicketKeys({} bytes)", self.0.len())
    }
}

/// One line of the audit log; see [`audit`](crate::audit) for the hash.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AuditEntry {
    /// The entry number. Numbers start at 1 and have no gaps.
    #[n(0)]
    pub number: u64,
    /// The revision of the command.
    #[n(1)]
    pub revision: Revision,
    /// When the command was proposed.
    #[n(2)]
    pub time: Millis,
    /// The caller.
    #[n(3)]
    pub actor: String,
    /// The action, such as `suspend`, `issue` or `setting.set`.
    #[n(4)]
    pub action: String,
    /// The subject of the action.
    #[n(5)]
    pub subject: String,
    /// The state or value before; empty where there is none, or more than one.
    #[n(6)]
    pub before: String,
    /// The state or value after.
    #[n(7)]
    pub after: String,
    /// Comment, counts, the text of a refusal.
    #[n(8)]
    pub detail: String,
    /// `ok`, or the code of the refusal.
    #[n(9)]
    pub outcome: String,
    /// The hash of the entry before; zeros for the first.
    #[cbor(n(10), with = "minicbor::bytes")]
    pub previous_hash: [u8; 32],
    /// SHA-256 over the hash before and the other fields.
    #[cbor(n(11), with = "minicbor::bytes")]
    pub hash: [u8; 32],
    /// The encoded operation that repeats the entry in a restored cluster; see [`replay`](crate::replay). It
    /// is not part of the hash, so that released programs can verify the entry.
    #[cbor(n(12), with = "crate::codec::optional_bytes", has_nil)]
    pub record: Option<Vec<u8>>,
}
