//! Commands: the entries of the log. Everything that is not a function of the state before is in them: time,
//! identifiers, keys, signatures.

use std::fmt;

use minicbor::{Decode, Encode};

use crate::authority_path::RevokedSerial;
use crate::first_use::{FirstUse, Taken};
use crate::ids::{CertificateId, Fingerprint, Millis, NodeId, Revision, Serial, TokenId};
use crate::kept_fence::KeptFence;
use crate::names::{
    AdministratorName, AuthorityName, DeviceName, Labels, NodeName, PolicyName, TenantName, Username,
};
use crate::once::Once;
use crate::password::Verifier;
use crate::policy::{Attachment, Policy, TopicMap};
use crate::query::AuditHead;
use crate::records::{
    Administrator, Authority, Cluster, JoinToken, Node, NodeKind, Registration, SealedTicketKeys, Seat,
};
use crate::restored::{RecalledCertificate, ReplayProgress};
use crate::selector::Selector;
use crate::settings::{MESSAGE_ACCESS, MessageAccess, quota};
use crate::sign_in::SignInStep;
use crate::state::Transition;

/// The version of commands that this build proposes, and the highest that it applies.
pub const COMMAND_VERSION: u16 = 1;

/// A change that somebody asks for.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Command {
    /// [`COMMAND_VERSION`] of the proposer.
    #[n(0)]
    pub version: u16,
    /// Who asks; for the audit log. At most 256 bytes.
    #[n(1)]
    pub actor: String,
    /// When, by the proposer's clock.
    #[n(2)]
    pub time: Millis,
    /// What.
    #[n(3)]
    pub operation: Operation,
    /// Where the request may come again: a command of the same request changes nothing, and has the outcome of the first.
    #[n(4)]
    pub once: Option<Once>,
}

impl Command {
    /// A command of this build's version.
    pub fn new(actor: impl Into<String>, time: Millis, operation: Operation) -> Command {
        Command { version: COMMAND_VERSION, actor: actor.into(), time, operation, once: None }
    }

    /// For the log.
    pub fn encode(&self) -> Vec<u8> {
        revoq_rows::encode(self)
    }

    /// From the log.
    pub fn decode(bytes: &[u8]) -> Result<Command, minicbor::decode::Error> {
        revoq_rows::decode(bytes)
    }
}

/// A certificate to add. Its state, times of use and revision are `apply`'s to set.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "as in `Certificate`")]
pub struct NewCertificate {
    #[n(0)]
    pub id: CertificateId,
    #[n(1)]
    pub tenant: TenantName,
    #[n(2)]
    pub device: DeviceName,
    #[n(3)]
    pub authority: Option<AuthorityName>,
    #[n(4)]
    pub fingerprint: Fingerprint,
    #[n(5)]
    pub serial: Serial,
    #[cbor(n(6), with = "minicbor::bytes")]
    pub issuer: Vec<u8>,
    #[n(7)]
    pub issuer_text: String,
    #[n(8)]
    pub subject_text: String,
    #[n(9)]
    pub not_before: Millis,
    #[n(10)]
    pub not_after: Millis,
    #[cbor(n(11), with = "minicbor::bytes")]
    pub der: Vec<u8>,
    /// Of a leaf that is registered: what came with it. Without it the first release applies the command as well.
    #[n(12)]
    pub registration: Option<Registration>,
    /// Of a leaf that the rule of its authority registers.
    #[n(13)]
    pub taken: Option<Taken>,
}

/// A password to set. Its state, fingerprint, times of use and revision are `apply`'s to set.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "as in `Password`")]
pub struct NewPassword {
    #[n(0)]
    pub tenant: TenantName,
    #[n(1)]
    pub username: Username,
    #[n(2)]
    pub device: DeviceName,
    #[n(3)]
    pub verifier: Verifier,
    #[n(4)]
    pub client_id: Option<String>,
    /// What the fingerprint of a token would be that is the username: no token is one. Absent while there are no tokens.
    #[n(5)]
    pub as_token: Option<Fingerprint>,
}

/// A token to add. Its state, times and revision are `apply`'s to set.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "as in `Token`")]
pub struct NewToken {
    #[n(0)]
    pub fingerprint: Fingerprint,
    #[n(1)]
    pub tenant: TenantName,
    #[n(2)]
    pub device: DeviceName,
    #[n(3)]
    pub not_after: Option<Millis>,
}

impl fmt::Display for NewToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NewToken { fingerprint, tenant, device, .. } = self;
        write!(f, "token {} of device {tenant}/{device}", TokenId::of(fingerprint))
    }
}

impl fmt::Display for NewPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NewPassword { tenant, username, device, .. } = self;
        write!(f, "password {tenant}/{username} of device {tenant}/{device}")
    }
}

/// A node to add. Its number is `apply`'s to allot.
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

/// What is asked for.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Operation {
    /// The first command of a cluster. Creates the tenant `default`.
    #[n(0)]
    Initialize {
        /// The cluster and its authority.
        #[n(0)]
        cluster: Cluster,
        /// The first replica.
        #[n(1)]
        node: Node,
        /// The first administrator.
        #[n(2)]
        administrator: Administrator,
        /// For TLS session tickets.
        #[n(3)]
        ticket_keys: SealedTicketKeys,
    },
    /// Creates a tenant.
    #[n(1)]
    CreateTenant {
        /// Its name.
        #[n(0)]
        name: TenantName,
    },
    /// Creates an authority, or trusts an external one (without a key). Its status and time of creation are set
    /// by `apply`.
    #[n(2)]
    CreateAuthority {
        /// The authority.
        #[n(0)]
        authority: Authority,
    },
    /// Creates a device.
    #[n(3)]
    CreateDevice {
        /// Where.
        #[n(0)]
        tenant: TenantName,
        /// Its name.
        #[n(1)]
        name: DeviceName,
        /// Its labels.
        #[n(2)]
        labels: Labels,
    },
    /// Adds a certificate that was issued, or registers a leaf; creates the device where it is absent.
    #[n(4)]
    AddCertificate {
        /// The certificate.
        #[n(0)]
        certificate: Box<NewCertificate>,
    },
    /// Changes states.
    #[n(5)]
    Transition {
        /// Of what.
        #[n(0)]
        selector: Selector,
        /// How.
        #[n(1)]
        transition: Transition,
        /// For the audit log; at most 256 bytes.
        #[n(2)]
        comment: String,
    },
    /// Changes a setting.
    #[n(6)]
    SetSetting {
        /// Which; see [`settings::definitions`](crate::settings::definitions).
        #[n(0)]
        key: String,
        /// `None`: back to the default.
        #[n(1)]
        value: Option<String>,
        /// Only while this is its value.
        #[n(2)]
        before: Option<String>,
    },
    /// Sets `message_access` to `withhold`. [`Operation::SetSetting`] refuses that value, because an older replica would
    /// propose it without checking for the feature. Use [`Operation::set_setting`].
    #[n(48)]
    WithholdPayloads {
        /// Only while this is the setting's value.
        #[n(0)]
        before: Option<String>,
    },
    /// Changes a [quota setting](crate::settings::quota).
    #[n(49)]
    SetQuota {
        /// `None` for the cluster's value.
        #[n(0)]
        tenant: Option<TenantName>,
        /// The key of the setting.
        #[n(1)]
        key: String,
        /// `None` removes the value.
        #[n(2)]
        value: Option<String>,
        /// If present, the change is refused unless this is the value in force.
        #[n(3)]
        before: Option<String>,
    },
    /// Credentials that authenticated. Makes inactive ones active; unknown ones are passed over.
    #[n(7)]
    RecordUsage {
        /// Which; at most 1,000.
        #[n(0)]
        used: Vec<Fingerprint>,
        /// When.
        #[n(1)]
        time: Millis,
    },
    /// Lets nodes join.
    #[n(8)]
    CreateJoinToken {
        /// The token.
        #[n(0)]
        token: JoinToken,
    },
    /// Adds a node, using up a join token.
    #[n(9)]
    JoinNode {
        /// SHA-256 of the token's secret.
        #[cbor(n(0), with = "minicbor::bytes")]
        token: [u8; 32],
        /// The node.
        #[n(1)]
        node: NewNode,
    },
    /// Removes a node.
    #[n(10)]
    RemoveNode {
        /// Which.
        #[n(0)]
        node: NodeId,
    },
    /// Adds an administrator.
    #[n(11)]
    AddAdministrator {
        /// The administrator.
        #[n(0)]
        administrator: Administrator,
    },
    /// Removes an administrator.
    #[n(12)]
    RemoveAdministrator {
        /// Which.
        #[n(0)]
        name: AdministratorName,
    },
    /// Adds an administrator whose name must be unique only within its tenant.
    #[n(43)]
    AddAdministratorWithin {
        /// The administrator.
        #[n(0)]
        administrator: Administrator,
    },
    /// Removes the administrator of this name from one tenant.
    #[n(44)]
    RemoveAdministratorWithin {
        /// `None`: the cluster-wide administrator.
        #[n(0)]
        tenant: Option<TenantName>,
        /// Its name.
        #[n(1)]
        name: AdministratorName,
    },
    /// Replaces the keys of TLS session tickets.
    #[n(13)]
    RotateTicketKeys {
        /// The whole new list.
        #[n(0)]
        keys: SealedTicketKeys,
    },
    /// Something that was refused before it came to a command, such as a call of a wrong role. Audit only.
    #[n(14)]
    RecordRefusal {
        /// What was asked.
        #[n(0)]
        action: String,
        /// About what.
        #[n(1)]
        subject: String,
        /// The code of the refusal.
        #[n(2)]
        code: String,
        /// Its text.
        #[n(3)]
        detail: String,
    },
    /// Gives a username a password, the first or another; creates the device where it is absent.
    #[n(15)]
    SetPassword {
        /// The password.
        #[n(0)]
        password: Box<NewPassword>,
    },
    /// Links registered certificates to an authority above them. The proposer has verified the signatures.
    #[n(16)]
    LinkCertificates {
        /// The authority's tenant. Certificates of other tenants are noted as overlaps.
        #[n(0)]
        tenant: TenantName,
        /// The authority.
        #[n(1)]
        authority: AuthorityName,
        /// Which; at most [`LINK_MAX`](crate::limits::LINK_MAX).
        #[n(2)]
        certificates: Vec<CertificateId>,
    },
    /// Says where other broker nodes reach one.
    #[n(17)]
    SetNodeAddress {
        /// Which; a broker node.
        #[n(0)]
        node: NodeId,
        /// `host:port`; `None`: nowhere any more.
        #[n(1)]
        address: Option<String>,
    },
    /// Gives a device a token; creates the device where it is absent.
    #[n(18)]
    AddToken {
        /// The token.
        #[n(0)]
        token: Box<NewToken>,
    },
    /// Adds a policy, or puts it in the place of the one of that name, whose attachments stay.
    #[n(19)]
    ApplyPolicy {
        /// Whose.
        #[n(0)]
        tenant: TenantName,
        /// The policy.
        #[n(1)]
        policy: Policy,
        /// Whom it is for from now on, besides.
        #[n(2)]
        attachment: Option<Attachment>,
        /// Another policy, and whom that is for from now on: nobody is without the one or the other in between.
        #[n(3)]
        beside: Option<(PolicyName, Attachment)>,
    },
    /// Says that a policy is for some clients, or is not any more.
    #[n(20)]
    SetAttachment {
        /// Whose.
        #[n(0)]
        tenant: TenantName,
        /// Which.
        #[n(1)]
        policy: PolicyName,
        /// Which clients.
        #[n(2)]
        attachment: Attachment,
        /// False: it is taken back.
        #[n(3)]
        attached: bool,
    },
    /// Says what topics are that all clients call the same, in the place of what was said of these.
    #[n(22)]
    SetTopicMap {
        /// Whose.
        #[n(0)]
        tenant: TenantName,
        /// The topics.
        #[n(1)]
        map: TopicMap,
        /// False: they are taken for what they are called.
        #[n(2)]
        set: bool,
    },
    /// Deletes a policy, with its attachments.
    #[n(21)]
    DeletePolicy {
        /// Whose.
        #[n(0)]
        tenant: TenantName,
        /// Which.
        #[n(1)]
        policy: PolicyName,
    },
    /// Gives an external authority another rule for certificates that are not registered.
    #[n(23)]
    SetFirstUse {
        /// Where the authority lives.
        #[n(0)]
        tenant: TenantName,
        /// Which.
        #[n(1)]
        authority: AuthorityName,
        /// `None`: they are refused.
        #[n(2)]
        first_use: Option<FirstUse>,
    },
    /// Begins the replicated log of messages, once and for all: two that begin it would make two of it.
    #[n(24)]
    FoundMessages {
        /// The replica that begins it alone. The others are added to it.
        #[n(0)]
        replica: NodeId,
    },
    /// Says which replicas the cluster is to have. The others are removed once they vote no more, and new ones may join that share the
    /// replicas' secret.
    #[n(25)]
    Resize {
        /// All of them.
        #[n(0)]
        replicas: Vec<Seat>,
    },
    /// Drains the broker nodes of a name, or ends that.
    #[n(26)]
    SetDrain {
        /// What they are called.
        #[n(0)]
        node: NodeName,
        /// The time in which their sessions are to be sent away, milliseconds; `None`: they serve again.
        #[n(1)]
        duration_ms: Option<u64>,
    },
    /// Has each broker node send away the sessions that it has beyond its share.
    #[n(27)]
    Rebalance {
        /// How many each may have.
        #[n(0)]
        share: u64,
        /// The time in which the others are to be sent away, milliseconds.
        #[n(1)]
        duration_ms: u64,
    },
    /// Turns the rows of a backup into the first ones of a cluster with one replica. It is in no log: the log begins after it.
    #[n(28)]
    Restore {
        /// The replica. Its number is `apply`'s to allot.
        #[n(0)]
        node: Node,
        /// Which replicas there are to be, where that was said.
        #[n(1)]
        replicas: Vec<Seat>,
        /// For TLS session tickets.
        #[n(2)]
        ticket_keys: SealedTicketKeys,
        /// At which revision the backup was made.
        #[n(3)]
        revision: Revision,
        /// And when.
        #[n(4)]
        time: Millis,
    },
    /// Adds a certificate that was issued after the backup from which the cluster was restored.
    #[n(29)]
    Recall {
        /// The certificate.
        #[n(0)]
        certificate: Box<RecalledCertificate>,
    },
    /// Says how far the audit log of the lost cluster is in force in the restored one.
    #[n(30)]
    NoteReplay {
        /// The last entry.
        #[n(0)]
        until: AuditHead,
        /// No more is to come: devices are let in.
        #[n(1)]
        is_complete: bool,
        /// Absent in commands of releases before 0.3.0.
        #[n(2)]
        progress: Option<ReplayProgress>,
    },
    /// Something happens to a browser that an administrator lets in.
    #[n(31)]
    SignIn {
        /// What.
        #[n(0)]
        step: SignInStep,
    },
    /// Keeps fences that are over.
    #[n(32)]
    KeepFences {
        /// In the order of their revisions.
        #[n(0)]
        fences: Vec<KeptFence>,
        /// No fence up to this revision is missing.
        #[n(1)]
        until: Revision,
    },
    /// Takes the next step of the repair that [`query::needs_repair`](crate::query::needs_repair) calls for.
    #[n(33)]
    Repair {},
    /// Notes that every certificate that was registered before an authority was trusted is linked to it.
    #[n(34)]
    FinishLinking {
        /// The authority's tenant.
        #[n(0)]
        tenant: TenantName,
        /// The authority.
        #[n(1)]
        authority: AuthorityName,
    },
    /// Revokes a serial number that no registered certificate has.
    #[n(35)]
    RevokeSerial {
        /// The serial number and its issuer.
        #[n(0)]
        serial: RevokedSerial,
        /// For the audit log; at most 256 bytes.
        #[n(1)]
        comment: String,
    },
    /// Adds a certificate from the record of an audit entry to a restored cluster.
    #[n(36)]
    RestoreCertificate {
        /// The certificate, as it was first added.
        #[n(0)]
        certificate: Box<NewCertificate>,
        /// When it was first added.
        #[n(1)]
        issued: Millis,
    },
    /// Puts a feature in use and does nothing else: for features that no other command of this log needs.
    #[n(46)]
    UseFeature {
        /// Its [name](crate::Feature::name).
        #[n(0)]
        name: String,
    },
}

impl Operation {
    /// The operation that gives a setting a value, or its default.
    pub fn set_setting(key: String, value: Option<String>, before: Option<String>) -> Operation {
        if key == MESSAGE_ACCESS && value == Some(MessageAccess::Withhold.to_string()) {
            return Operation::WithholdPayloads { before };
        }
        if quota::definition(&key).is_some() {
            return Operation::SetQuota { tenant: None, key, value, before };
        }
        Operation::SetSetting { key, value, before }
    }

    /// Its name in events and in the audit log.
    pub fn action(&self) -> &str {
        match self {
            Operation::Initialize { .. } => "initialize",
            Operation::CreateTenant { .. } => "tenant.create",
            Operation::CreateAuthority { authority } if authority.sealed_key.is_none() => "authority.trust",
            Operation::CreateAuthority { .. } => "authority.create",
            Operation::CreateDevice { .. } => "device.create",
            Operation::AddCertificate { certificate } => match &**certificate {
                NewCertificate { taken: Some(Taken { needs_approval: true, .. }), .. } => {
                    "register.on-approval"
                }
                NewCertificate { taken: Some(_), .. } => "register.on-first-use",
                NewCertificate { authority: Some(_), registration: None, .. } => "issue",
                _ => "register",
            },
            Operation::Transition { transition: Transition::Suspend, .. } => "suspend",
            Operation::Transition { transition: Transition::Reactivate, .. } => "reactivate",
            Operation::Transition { transition: Transition::Revoke(_), .. }
            | Operation::RevokeSerial { .. } => "revoke",
            Operation::Transition { transition: Transition::Delete, .. } => "delete",
            Operation::SetSetting { .. } | Operation::WithholdPayloads { .. } => "setting.set",
            Operation::SetQuota { .. } => "setting.set",
            Operation::RecordUsage { .. } => "activate",
            Operation::CreateJoinToken { .. } => "token.create",
            Operation::JoinNode { .. } => "node.join",
            Operation::RemoveNode { .. } => "node.remove",
            Operation::AddAdministrator { .. } | Operation::AddAdministratorWithin { .. } => {
                "administrator.add"
            }
            Operation::RemoveAdministrator { .. } | Operation::RemoveAdministratorWithin { .. } => {
                "administrator.remove"
            }
            Operation::RotateTicketKeys { .. } => "ticket-keys.rotate",
            Operation::RecordRefusal { action, .. } => action,
            Operation::SetPassword { .. } => "password.set",
            Operation::LinkCertificates { .. } | Operation::FinishLinking { .. } => "authority.link",
            Operation::SetNodeAddress { .. } => "node.address",
            Operation::AddToken { .. } => "token.add",
            Operation::ApplyPolicy { .. } => "policy.apply",
            Operation::SetAttachment { attached: true, .. } => "policy.attach",
            Operation::SetAttachment { attached: false, .. } => "policy.detach",
            Operation::DeletePolicy { .. } => "policy.delete",
            Operation::SetTopicMap { set: true, .. } => "topic-map.set",
            Operation::SetTopicMap { set: false, .. } => "topic-map.delete",
            Operation::SetFirstUse { .. } => "authority.registration",
            Operation::FoundMessages { .. } => "messages.found",
            Operation::Resize { .. } => "cluster.resize",
            Operation::SetDrain { duration_ms: Some(_), .. } => "node.drain",
            Operation::SetDrain { duration_ms: None, .. } => "node.undrain",
            Operation::Rebalance { .. } => "node.rebalance",
            Operation::Restore { .. } => "restore",
            Operation::Recall { .. } | Operation::RestoreCertificate { .. } => "recall",
            Operation::Repair {} => "repair",
            Operation::NoteReplay { .. } => "replay",
            Operation::SignIn { step: SignInStep::Offer { .. } } => "console.link",
            Operation::SignIn { step: SignInStep::Redeem { .. } } => "console.sign-in",
            Operation::SignIn { step: SignInStep::Use { .. } } => "console.use",
            Operation::SignIn { step: SignInStep::End { .. } } => "console.sign-out",
            Operation::KeepFences { .. } => "fences.keep",
            Operation::UseFeature { .. } => "feature.use",
        }
    }

    /// What it is about, for the audit log.
    pub fn subject(&self) -> String {
        match self {
            Operation::Initialize { cluster, .. } => format!("cluster {}", cluster.name),
            Operation::CreateTenant { name } => format!("tenant {name}"),
            Operation::CreateAuthority { authority } => {
                format!("authority {}/{}", authority.tenant, authority.name)
            }
            Operation::CreateDevice { tenant, name, .. } => format!("device {tenant}/{name}"),
            Operation::AddCertificate { certificate } | Operation::RestoreCertificate { certificate, .. } => {
                let NewCertificate { id, tenant, device, .. } = &**certificate;
                format!("certificate {id} of device {tenant}/{device}")
            }
            Operation::Transition { selector, .. } => selector.to_string(),
            Operation::RevokeSerial { serial, .. } => serial.to_string(),
            Operation::SetSetting { key, .. } => format!("setting {key}"),
            Operation::SetQuota { tenant, key, .. } => quota::subject(tenant.as_ref(), key),
            Operation::WithholdPayloads { .. } => format!("setting {MESSAGE_ACCESS}"),
            Operation::RecordUsage { used, .. } => format!("{} credentials", used.len()),
            Operation::CreateJoinToken { token } => format!("join token for a {}", token.kind),
            Operation::JoinNode { node, .. } => format!("{} {}", node.kind, node.name),
            Operation::RemoveNode { node } | Operation::SetNodeAddress { node, .. } => format!("node {node}"),
            Operation::AddAdministrator { administrator }
            | Operation::AddAdministratorWithin { administrator } => {
                format!("administrator {}", administrator.full_name())
            }
            Operation::RemoveAdministrator { name }
            | Operation::RemoveAdministratorWithin { tenant: None, name } => format!("administrator {name}"),
            Operation::RemoveAdministratorWithin { tenant: Some(tenant), name } => {
                format!("administrator {tenant}/{name}")
            }
            Operation::RotateTicketKeys { .. } => "ticket keys".to_owned(),
            Operation::RecordRefusal { subject, .. } => subject.clone(),
            Operation::SetPassword { password } => password.to_string(),
            Operation::AddToken { token } => token.to_string(),
            Operation::SetTopicMap { tenant, map, .. } => format!("topic map {tenant}/{}", map.theirs()),
            Operation::ApplyPolicy { tenant, policy: Policy { name: policy, .. }, .. }
            | Operation::SetAttachment { tenant, policy, .. }
            | Operation::DeletePolicy { tenant, policy } => format!("policy {tenant}/{policy}"),
            Operation::LinkCertificates { tenant, authority, .. }
            | Operation::FinishLinking { tenant, authority }
            | Operation::SetFirstUse { tenant, authority, .. } => {
                format!("authority {tenant}/{authority}")
            }
            Operation::FoundMessages { .. } => "messages".to_owned(),
            Operation::Resize { .. } => "replicas".to_owned(),
            Operation::SetDrain { node, .. } => format!("node {node}"),
            Operation::Rebalance { .. } => "broker nodes".to_owned(),
            Operation::Restore { .. } | Operation::NoteReplay { .. } | Operation::Repair {} => {
                "cluster".to_owned()
            }
            Operation::SignIn { .. } => "console".to_owned(),
            Operation::KeepFences { .. } => "fences".to_owned(),
            Operation::UseFeature { name } => format!("feature {name}"),
            Operation::Recall { certificate } => {
                let RecalledCertificate { id, tenant, device, .. } = &**certificate;
                format!("certificate {id} of device {tenant}/{device}")
            }
        }
    }
}
