//! The stored rows that replicas send to broker nodes and API clients. Fields are numbered so that new ones can be
//! added. A number is never reused.

mod device_credential;
pub mod node_fence;
mod sign_in;

use std::fmt;

use minicbor::{Decode, Encode};

use crate::codec::numbered;
use crate::first_use::FirstUse;
use crate::ids::{CertificateId, Fingerprint, Millis, NodeId, Revision, Serial};
use crate::names::{AdministratorName, AuthorityName, DeviceName, Labels, NodeName, TenantName};
use crate::state::{State, Status};
use crate::subordinate::IssuerChain;
pub use device_credential::DeviceCredential;
pub use sign_in::{ConsoleSignIn, IDLE_TIMEOUT_MS, USE_RESOLUTION_MS};

/// An isolated namespace of devices, authorities, policies and topics.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Tenant {
    /// The tenant name.
    #[n(0)]
    pub name: TenantName,
    /// The status. Denying a tenant denies all its credentials.
    #[n(1)]
    pub status: Status,
    /// The creation time.
    #[n(2)]
    pub created: Millis,
}

/// A named identity that owns credentials.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Device {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// The device name.
    #[n(1)]
    pub name: DeviceName,
    /// The labels, which selectors match.
    #[n(2)]
    pub labels: Labels,
    /// The status. Denying a device denies all its credentials.
    #[n(3)]
    pub status: Status,
    /// The creation time.
    #[n(4)]
    pub created: Millis,
    /// The number of certificates, including revoked but not deleted ones.
    #[n(5)]
    pub certificates: u32,
    /// The external authority whose first-use rule created the device. `None` if it was created explicitly.
    #[n(6)]
    pub made_by: Option<AuthorityName>,
}

/// A certificate authority that issues certificates in this cluster, or a trusted external one.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct Authority {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// The authority name.
    #[n(1)]
    pub name: AuthorityName,
    /// The status. Denying an authority denies the certificates below it.
    #[n(2)]
    pub status: Status,
    /// The authority's certificate, in DER.
    #[cbor(n(3), with = "minicbor::bytes")]
    pub der: Vec<u8>,
    /// SHA-256 of the DER.
    #[n(4)]
    pub fingerprint: Fingerprint,
    /// The start of the validity period.
    #[n(5)]
    pub not_before: Millis,
    /// The end of the validity period, inclusive.
    #[n(6)]
    pub not_after: Millis,
    /// When the authority was created or first trusted.
    #[n(7)]
    pub created: Millis,
    /// The sealed private key or, if that is in a signer, the key of the authority's OCSP responder. `None` for an
    /// external or deleted authority.
    #[cbor(n(8), with = "minicbor::bytes")]
    pub sealed_key: Option<Vec<u8>>,
    /// An external authority's rule for unregistered certificates. `None` rejects them.
    #[n(9)]
    pub first_use: Option<FirstUse>,
    /// The revision that added the authority or last changed its state. It is recorded only if
    /// [`Feature::DurableRevocation`](crate::Feature) was in use at that time. A deleted authority denies
    /// only the certificates that were registered before this revision.
    #[n(10)]
    pub changed: Option<Revision>,
    /// The certificates above a [subordinate](crate::subordinate) authority. Its validity period is the one
    /// that the whole chain shares.
    #[n(11)]
    pub issuers: Option<IssuerChain>,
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

/// An authority as broker nodes see it, without the private key.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AuthorityView {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// The authority name.
    #[n(1)]
    pub name: AuthorityName,
    /// The authority's state.
    #[n(2)]
    pub state: State,
    /// The authority's certificate, in DER.
    #[cbor(n(3), with = "minicbor::bytes")]
    pub der: Vec<u8>,
    /// SHA-256 of the DER.
    #[n(4)]
    pub fingerprint: Fingerprint,
    /// The start of the validity period.
    #[n(5)]
    pub not_before: Millis,
    /// The end of the validity period, inclusive.
    #[n(6)]
    pub not_after: Millis,
    /// The creation time.
    #[n(7)]
    pub created: Millis,
    /// Whether the cluster holds the private key. False for an external authority.
    #[n(8)]
    pub signs: bool,
    /// As in [`Authority`].
    #[n(9)]
    pub first_use: Option<FirstUse>,
    /// As in [`Authority`].
    #[n(10)]
    pub changed: Option<Revision>,
    /// As in [`Authority`].
    #[n(11)]
    pub issuers: Option<IssuerChain>,
}

fn chain<'a>(own: &'a [u8], issuers: Option<&'a IssuerChain>) -> impl Iterator<Item = &'a [u8]> {
    std::iter::once(own).chain(issuers.into_iter().flat_map(IssuerChain::iter))
}

impl Authority {
    /// The authority's certificate followed by its [`issuers`](Authority::issuers), in DER.
    pub fn chain(&self) -> impl Iterator<Item = &[u8]> {
        chain(&self.der, self.issuers.as_ref())
    }
}

impl AuthorityView {
    /// As [`Authority::chain`].
    pub fn chain(&self) -> impl Iterator<Item = &[u8]> {
        chain(&self.der, self.issuers.as_ref())
    }
}

impl From<&Authority> for AuthorityView {
    fn from(authority: &Authority) -> AuthorityView {
        AuthorityView {
            tenant: authority.tenant.clone(),
            name: authority.name.clone(),
            state: authority.status.state,
            der: authority.der.clone(),
            fingerprint: authority.fingerprint,
            not_before: authority.not_before,
            not_after: authority.not_after,
            created: authority.created,
            signs: authority.sealed_key.is_some(),
            first_use: authority.first_use.clone(),
            changed: authority.changed,
            issuers: authority.issuers.clone(),
        }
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
    /// The issuer name, in DER.
    #[cbor(n(6), with = "minicbor::bytes")]
    pub issuer: Vec<u8>,
    /// The issuer as an RFC 4514 string.
    #[n(7)]
    pub issuer_text: String,
    /// The subject as an RFC 4514 string.
    #[n(8)]
    pub subject_text: String,
    /// The start of the validity period.
    #[n(9)]
    pub not_before: Millis,
    /// The end of the validity period, inclusive.
    #[n(10)]
    pub not_after: Millis,
    /// The certificate's own status. Broker nodes see the effective state.
    #[n(11)]
    pub status: Status,
    /// When the certificate was issued or registered.
    #[n(12)]
    pub issued: Millis,
    /// When the credential was first used to authenticate.
    #[n(13)]
    pub first_used: Option<Millis>,
    /// When the credential was last used. Approximate, because broker nodes report usage in batches.
    #[n(14)]
    pub last_used: Option<Millis>,
    /// The revision of the last state change.
    #[n(15)]
    pub revision: Revision,
    /// The DER certificate. It is stored in a separate row, so that a state change does not rewrite it.
    /// Queries that return certificates fill it in.
    #[cbor(skip)]
    pub der: Vec<u8>,
}

/// The kind of node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NodeKind {
    /// A control plane replica.
    Replica,
    /// A broker node.
    Broker,
}

numbered!(NodeKind, "node kind" { Replica = 1: "replica", Broker = 2: "broker" });

/// A replica or a broker node that has joined.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Node {
    /// The node id, which is never reused.
    #[n(0)]
    pub id: NodeId,
    /// The node name. Broker nodes may share a name: each start without a certificate creates a new node.
    #[n(1)]
    pub name: NodeName,
    /// The kind of node.
    #[n(2)]
    pub kind: NodeKind,
    /// The `host:port` at which nodes of the same kind reach this one. A broker node has no address until it
    /// announces one.
    #[n(3)]
    pub address: Option<String>,
    /// The fingerprint of the node's certificate, issued by the cluster authority.
    #[n(4)]
    pub fingerprint: Fingerprint,
    /// When the node joined.
    #[n(5)]
    pub joined: Millis,
    /// The revision at which the node joined. A broker node never has an older view. `None` if it was not
    /// recorded.
    #[n(6)]
    pub revision: Option<Revision>,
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

/// An administrator's role. Higher roles sort first, and include the lower ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Has full access.
    Administrator,
    /// Manages credentials and sessions, but not nodes, administrators, authorities, tenants or settings.
    Operator,
    /// Has read-only access, and can publish and follow messages.
    Messenger,
    /// Has read-only access.
    Auditor,
}

numbered!(Role, "role" {
    Administrator = 1: "administrator",
    Operator = 2: "operator",
    Auditor = 3: "auditor",
    Messenger = 4: "messenger",
});

impl Role {
    /// The feature that a replica needs to store the role.
    pub fn feature(self) -> Option<crate::Feature> {
        (self == Role::Messenger).then_some(crate::Feature::Format6)
    }
}

/// An identity that may call the API.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Administrator {
    /// The administrator name.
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
    /// The only tenant that the administrator can access; `None` for the whole cluster.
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

impl Administrator {
    /// The name, prefixed with `tenant/` if the administrator is bound to a tenant.
    pub fn full_name(&self) -> String {
        match &self.tenant {
            Some(tenant) => format!("{tenant}/{}", self.name),
            None => self.name.to_string(),
        }
    }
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

/// An audit log entry; see [`audit`](crate::audit) for the hash.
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
    /// The previous state or value. Empty if there was no previous state or value, or if there were several.
    #[n(6)]
    pub before: String,
    /// The new state or value.
    #[n(7)]
    pub after: String,
    /// Details such as a comment, counts or the message of a refusal.
    #[n(8)]
    pub detail: String,
    /// `ok`, or the code of the refusal.
    #[n(9)]
    pub outcome: String,
    /// The hash of the previous entry; zeros for the first entry.
    #[cbor(n(10), with = "minicbor::bytes")]
    pub previous_hash: [u8; 32],
    /// The SHA-256 of `previous_hash` and the fields above.
    #[cbor(n(11), with = "minicbor::bytes")]
    pub hash: [u8; 32],
    /// The encoded operation that repeats the entry in a restored cluster; see `replay`. It
    /// is not part of the hash, so that earlier releases can verify the entry.
    #[cbor(n(12), with = "minicbor::bytes")]
    pub record: Option<Vec<u8>>,
    /// Stored since format 5. It is neither hashed nor exported.
    #[n(13)]
    pub target: Option<AuditTarget>,
}

/// The target of an audit entry. The default stands for the whole cluster, or an object that no tenant has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct AuditTarget {
    /// The tenant, whose administrators may read the entry.
    #[n(0)]
    pub tenant: Option<TenantName>,
    /// The device.
    #[n(1)]
    pub device: Option<DeviceName>,
    /// The certificate with which a node joins, or that it has renewed.
    #[n(2)]
    pub node_certificate: Option<Fingerprint>,
}

impl AuditTarget {
    /// A tenant, or else the whole cluster.
    pub fn tenant<'a>(tenant: impl Into<Option<&'a TenantName>>) -> AuditTarget {
        AuditTarget { tenant: tenant.into().cloned(), ..AuditTarget::default() }
    }

    /// A device, or one of its credentials.
    pub fn device(tenant: &TenantName, device: &DeviceName) -> AuditTarget {
        AuditTarget { device: Some(device.clone()), ..AuditTarget::tenant(tenant) }
    }
}

/// The number and hash of the last audit entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct AuditHead {
    /// The entry number.
    #[n(0)]
    pub number: u64,
    /// The entry's hash.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub hash: [u8; 32],
}
