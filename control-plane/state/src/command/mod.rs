//! Commands: the entries of the log. They carry every nondeterministic input: time, identifiers, keys and
//! signatures.

pub(crate) mod audit_entries;
pub(crate) mod declarations;
mod external_keys;
mod growth;
mod settings;
mod steps;
mod targets;

use minicbor::{Decode, Encode};
use revoq_credentials::policy::AttachedPolicy;
use revoq_credentials::records::{AuditHead, AuditTarget};
use revoq_credentials::{
    Administrator, AdministratorName, Attachment, Authority, AuthorityName, CertificateId, CrlSourceName,
    DeviceName, Feature, Fingerprint, FirstUse, JwtIssuerName, LabelKey, Labels, Millis, Node, NodeFenceStep,
    NodeId, NodeName, Policy, PolicyName, Revision, RevokedSerial, SealedTicketKeys, Selector, TenantName,
    TopicMap, Transition,
};

use crate::authorities::{SubordinateOperation, UnrecordedCertificate};
use crate::bridges::BridgeOperation;
use crate::certificates::renewal::RenewalCommand;
use crate::certificates::{ExpiryCommand, NewCertificate};
use crate::cluster::authority::AuthorityStep;
use crate::cluster::key_rotation::KeyRotationStep;
use crate::cluster::{
    Cluster, ControlSettingChange, EventSettingChange, IdempotentRequest, JoinToken, KeptFence,
    MessageAccessChange, NewNode, Seat, SettingChange, SignInStep, SwitchChange,
};
use crate::logins::{JwtStep, NewPassword, NewToken};
use crate::policies::command::PolicyAttachment;
use crate::policies::runs::ConfigurationRun;
use crate::recovery;
use crate::recovery::{RecalledCertificate, RecoveryStep, ReplayProgress};
use crate::revocation::NewCrlEdition;
use crate::revocation::crl::CrlStep;
use crate::revocation::suspension::{ChangeId, SelectorRange, SuspensionTarget};
use crate::sso::SsoStep;
use crate::webhooks::WebhookOperation;
pub use external_keys::ExternalKeyStep;
pub use growth::Growth;

/// The version of commands that this build proposes, and the highest that it applies.
pub const COMMAND_VERSION: u16 = 1;

/// The subject of the refusal of a command whose [condition](Command::condition) fails.
pub const OVERTAKEN_PLAN: &str = "the target of this change";

/// A requested change.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Command {
    /// The proposer's [`COMMAND_VERSION`].
    #[n(0)]
    pub version: u16,
    /// The caller, for the audit log. At most 256 bytes.
    #[n(1)]
    pub actor: String,
    /// When the command was proposed, by the proposer's clock.
    #[n(2)]
    pub time: Millis,
    /// The operation to apply.
    #[n(3)]
    pub operation: Operation,
    /// Makes the request idempotent: a retry changes nothing and returns the original outcome.
    #[n(4)]
    pub idempotency: Option<IdempotentRequest>,
    /// For a replayed transition, [when it first took effect](crate::recovery::replay::original_time).
    #[n(5)]
    pub original_time: Option<Millis>,
    /// Refuses the command if someone else has configured its tenant since this run was planned.
    #[n(6)]
    pub run: Option<ConfigurationRun>,
    /// Refuses the command unless the [credentials that it selects](crate::query::selection_digest), or the
    /// [policy that it replaces](crate::query::policy_digest), still have this digest.
    #[n(7)]
    pub condition: Option<Fingerprint>,
}

impl Command {
    /// Creates a command with this build's version.
    pub fn new(actor: impl Into<String>, time: Millis, operation: Operation) -> Command {
        Command {
            version: COMMAND_VERSION,
            actor: actor.into(),
            time,
            operation,
            idempotency: None,
            original_time: None,
            run: None,
            condition: None,
        }
    }

    /// The features that a replica needs to apply the command.
    pub fn features(&self) -> impl Iterator<Item = Feature> + use<> {
        let contained: std::collections::BTreeSet<Feature> = match &self.operation {
            Operation::Batch { operations, .. } => operations.iter().flat_map(Operation::features).collect(),
            Operation::ChangeSetting(change) => {
                change.released_operation().iter().flat_map(Operation::features).collect()
            }
            _ => Default::default(),
        };
        let of_replay = self.original_time.map(|_| Feature::DerivedDenials);
        self.operation
            .features()
            .chain(contained)
            .chain(self.idempotency.map(|_| Feature::Access))
            .chain(of_replay)
            .chain(self.run.map(|_| Feature::Format7))
            .chain(self.condition.map(|_| Feature::Format8))
            // Data that has skipped a release lacks its format.
            .flat_map(|feature| {
                let formats = Feature::ALL
                    .into_iter()
                    .filter(move |format| (Feature::Format5..feature).contains(format));
                formats.chain([feature])
            })
    }

    /// Encodes the command as a log entry.
    pub fn encode(&self) -> Vec<u8> {
        revoq_rows::encode(self)
    }

    /// Decodes a log entry.
    pub fn decode(bytes: &[u8]) -> Result<Command, minicbor::decode::Error> {
        revoq_rows::decode(bytes)
    }
}

/// The operation that a command requests. Each needs a row in `declarations.rs`, and a class in `growth.rs`.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Operation {
    // Tenants
    /// Creates a tenant.
    #[n(1)]
    CreateTenant {
        /// The tenant name.
        #[n(0)]
        name: TenantName,
    },
    /// Creates a tenant with its initial policies.
    #[n(800)]
    CreateTenantWithPolicies {
        /// The tenant name.
        #[n(0)]
        name: TenantName,
        /// The policies, with distinct names.
        #[n(1)]
        policies: Vec<AttachedPolicy>,
    },
    /// Creates a device.
    #[n(3)]
    CreateDevice {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// The device name.
        #[n(1)]
        name: DeviceName,
        /// The device's labels.
        #[n(2)]
        labels: Labels,
    },
    /// Sets and removes labels of a device. Its other labels stay.
    #[n(51)]
    SetLabels {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// The device name.
        #[n(1)]
        name: DeviceName,
        /// The labels to add or replace.
        #[n(2)]
        set: Labels,
        /// The keys to remove. They need not exist.
        #[n(3)]
        remove: Vec<LabelKey>,
    },

    // Authorities
    /// Creates an authority, or trusts an external one, which has no key. `apply` sets its status and
    /// creation time.
    #[n(2)]
    CreateAuthority {
        /// The authority.
        #[n(0)]
        authority: Authority,
    },
    /// Sets an external authority's rule for unregistered certificates.
    #[n(23)]
    SetFirstUse {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// The authority.
        #[n(1)]
        authority: AuthorityName,
        /// `None` rejects unregistered certificates.
        #[n(2)]
        first_use: Option<FirstUse>,
    },
    /// Confirms an authority's issuers, which matters only after a recovery that precedes format 5.
    #[n(461)]
    ConfirmIssuers {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// The authority.
        #[n(1)]
        authority: AuthorityName,
    },
    /// Links registered certificates to an authority on their path. The proposer has verified the signatures.
    #[n(16)]
    LinkCertificates {
        /// The authority's tenant. Certificates of other tenants are recorded as overlaps.
        #[n(0)]
        tenant: TenantName,
        /// The authority.
        #[n(1)]
        authority: AuthorityName,
        /// The certificates; at most [`LINK_MAX`](revoq_credentials::limits::LINK_MAX).
        #[n(2)]
        certificates: Vec<CertificateId>,
    },
    /// Records that an authority is linked to all its certificates that were registered before it was
    /// trusted.
    #[n(34)]
    FinishLinking {
        /// The authority's tenant.
        #[n(0)]
        tenant: TenantName,
        /// The authority.
        #[n(1)]
        authority: AuthorityName,
        /// The revision at which the scan began. The authority stays queued if it was queued again since.
        #[n(2)]
        scanned: Option<Revision>,
    },
    /// Requests, completes or renews an authority below an external CA.
    #[n(120)]
    Subordinate(#[n(0)] SubordinateOperation),
    /// Changes an authority whose key is in a signer.
    #[n(703)]
    ExternalKey(#[n(0)] ExternalKeyStep),
    /// Keeps the evidence that an authority's key was used outside the cluster.
    #[n(704)]
    NoteUnrecorded(#[n(0)] UnrecordedCertificate),

    // Certificates
    /// Adds an issued certificate or registers a leaf. Creates the device if it does not exist.
    #[n(4)]
    AddCertificate {
        /// The certificate.
        #[n(0)]
        certificate: Box<NewCertificate>,
    },
    /// Records an issued certificate that a device presented, and whose row a recovery may have lost.
    #[n(301)]
    RecordCertificate {
        /// The certificate. The proposer has verified that its authority signed it.
        #[n(0)]
        certificate: Box<NewCertificate>,
    },
    /// Applies several operations atomically. Each has its own audit entry.
    #[n(140)]
    Batch {
        /// The tenant that the operations concern, for the audit entry of a refusal.
        #[n(0)]
        tenant: TenantName,
        /// At most [`BULK_ENTRIES_MAX`](revoq_credentials::limits::BULK_ENTRIES_MAX) operations.
        #[n(1)]
        operations: Vec<Operation>,
        /// A random number that the batches of one change share. They have one fence, and are undone together.
        #[n(2)]
        part_of: Option<u64>,
    },
    /// Records successful authentications, and activates inactive credentials. Unknown credentials are
    /// skipped.
    #[n(7)]
    RecordUsage {
        /// The credentials; at most 1,000.
        #[n(0)]
        used: Vec<Fingerprint>,
        /// The time of use.
        #[n(1)]
        time: Millis,
    },
    /// Indexes certificates by expiry time, or replaces the certificate of a replica or administrator.
    #[n(150)]
    Expiry(#[n(0)] ExpiryCommand),
    /// Configures or performs renewal and enrolment by devices.
    #[n(130)]
    Renewal {
        /// The command.
        #[n(0)]
        command: RenewalCommand,
    },

    // Logins
    /// Sets or replaces a username's password. Creates the device if it does not exist.
    #[n(15)]
    SetPassword {
        /// The password.
        #[n(0)]
        password: Box<NewPassword>,
    },
    /// Adds a token to a device. Creates the device if it does not exist.
    #[n(18)]
    AddToken {
        /// The token.
        #[n(0)]
        token: Box<NewToken>,
    },
    /// Changes a JWT issuer, or revokes one of its JWTs.
    #[n(230)]
    Jwt {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// The issuer.
        #[n(1)]
        issuer: JwtIssuerName,
        /// The change.
        #[n(2)]
        step: Box<JwtStep>,
    },

    // Revocation
    /// Suspends, reactivates, revokes or deletes the selected objects.
    #[n(5)]
    Transition {
        /// The targets.
        #[n(0)]
        selector: Selector,
        /// The transition to apply.
        #[n(1)]
        transition: Transition,
        /// For the audit log; at most 256 bytes.
        #[n(2)]
        comment: String,
    },
    /// Suspends or reactivates a part of a selection that is too large for [`Operation::Transition`].
    #[n(701)]
    TransitionRange {
        /// A selector by label or time.
        #[n(0)]
        selector: Selector,
        /// The part.
        #[n(1)]
        range: SelectorRange,
        /// The transition to apply.
        #[n(2)]
        transition: Transition,
        /// For the audit log; at most 256 bytes.
        #[n(3)]
        comment: String,
    },
    /// Undoes a change's suspension of one object, which stays suspended if anything else holds it.
    #[n(702)]
    UndoSuspension {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// The object.
        #[n(1)]
        target: SuspensionTarget,
        /// The change.
        #[n(2)]
        change: ChangeId,
        /// For the audit log; at most 256 bytes.
        #[n(3)]
        comment: String,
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
    /// Prevents the registration of a serial number. Unlike [`Operation::RevokeSerial`], it is not sent to
    /// broker nodes, so it does not reach registered certificates below a CA with that number.
    #[n(141)]
    RevokeUnseenSerial {
        /// The serial number and its issuer.
        #[n(0)]
        serial: RevokedSerial,
        /// For the audit log; at most 256 bytes.
        #[n(1)]
        comment: String,
    },
    /// Changes a source of revocation lists.
    #[n(100)]
    Crl {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// The source.
        #[n(1)]
        source: CrlSourceName,
        /// The change.
        #[n(2)]
        step: Box<CrlStep>,
    },
    /// Sets whether the leader creates CRL sources for the distribution points in a tenant's certificates.
    #[n(111)]
    SetCrlDiscovery {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// Existing sources stay in either case.
        #[n(1)]
        enabled: bool,
    },
    /// Assigns the number and thisUpdate of a published CRL.
    #[n(121)]
    PublishCrl(#[n(0)] NewCrlEdition),

    // Policies
    /// Creates or replaces a policy. Existing attachments are kept.
    #[n(19)]
    ApplyPolicy {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// The policy.
        #[n(1)]
        policy: Policy,
        /// An attachment to add.
        #[n(2)]
        attachment: Option<Attachment>,
        /// Another policy to attach atomically, so that no client is left with neither policy.
        #[n(3)]
        beside: Option<PolicyAttachment>,
    },
    /// Attaches or detaches a policy.
    #[n(20)]
    SetAttachment {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// The policy.
        #[n(1)]
        policy: PolicyName,
        /// The clients that the policy applies to.
        #[n(2)]
        attachment: Attachment,
        /// `false` detaches the policy.
        #[n(3)]
        attached: bool,
    },
    /// Deletes a policy, with its attachments.
    #[n(21)]
    DeletePolicy {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// The policy.
        #[n(1)]
        policy: PolicyName,
    },
    /// Sets or deletes a topic map, which maps common topics to per-device topics.
    #[n(22)]
    SetTopicMap {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// The topic map.
        #[n(1)]
        map: TopicMap,
        /// `false` deletes the map.
        #[n(2)]
        set: bool,
    },

    // Webhooks
    /// Creates, updates or deletes a webhook.
    #[n(220)]
    Webhook(#[n(0)] WebhookOperation),

    // Bridges
    /// Creates, updates or deletes a bridge.
    #[n(420)]
    Bridge(#[n(0)] BridgeOperation),

    // Cluster: nodes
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
        /// The TLS session ticket keys.
        #[n(3)]
        ticket_keys: SealedTicketKeys,
    },
    /// Creates a join token.
    #[n(8)]
    CreateJoinToken {
        /// The token.
        #[n(0)]
        token: JoinToken,
    },
    /// Adds a node, consuming one use of a join token.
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
        /// The node.
        #[n(0)]
        node: NodeId,
    },
    /// Sets a broker node's mesh address.
    #[n(17)]
    SetNodeAddress {
        /// The broker node.
        #[n(0)]
        node: NodeId,
        /// `host:port`, or `None` to clear the address.
        #[n(1)]
        address: Option<String>,
    },
    /// Changes whether a broker node is fenced.
    #[n(50)]
    FenceNode {
        /// The broker node.
        #[n(0)]
        node: NodeId,
        /// The change.
        #[n(1)]
        step: NodeFenceStep,
    },
    /// Stores completed fences.
    #[n(32)]
    KeepFences {
        /// The fences, ordered by revision.
        #[n(0)]
        fences: Vec<KeptFence>,
        /// No fence up to this revision is missing.
        #[n(1)]
        until: Revision,
    },
    /// Bootstraps the message log. This happens only once, because a second bootstrap would create a second
    /// log.
    #[n(24)]
    FoundMessages {
        /// The initial member. The other replicas are added later.
        #[n(0)]
        replica: NodeId,
    },
    /// Sets the desired replicas. Replicas that are not listed are removed once they no longer vote, and new
    /// replicas can join with the replicas' shared secret.
    #[n(25)]
    Resize {
        /// The complete list.
        #[n(0)]
        replicas: Vec<Seat>,
    },
    /// Starts or stops draining the broker nodes with a given name.
    #[n(26)]
    SetDrain {
        /// The node name.
        #[n(0)]
        node: NodeName,
        /// The period over which clients are disconnected, in milliseconds. `None` stops the drain.
        #[n(1)]
        duration_ms: Option<u64>,
    },
    /// Makes each broker node disconnect the clients that exceed its share.
    #[n(27)]
    Rebalance {
        /// The maximum number of sessions per node.
        #[n(0)]
        share: u64,
        /// The period over which excess clients are disconnected, in milliseconds.
        #[n(1)]
        duration_ms: u64,
    },

    // Cluster: administrators
    /// Adds an administrator.
    #[n(11)]
    AddAdministrator {
        /// The administrator.
        #[n(0)]
        administrator: Administrator,
    },
    /// Adds an administrator whose name must be unique only within its tenant.
    #[n(43)]
    AddAdministratorWithin {
        /// The administrator.
        #[n(0)]
        administrator: Administrator,
    },
    /// Removes an administrator.
    #[n(12)]
    RemoveAdministrator {
        /// The administrator's name.
        #[n(0)]
        name: AdministratorName,
    },
    /// Removes the administrator of this name from one tenant.
    #[n(44)]
    RemoveAdministratorWithin {
        /// The tenant, or `None` for a cluster-wide administrator.
        #[n(0)]
        tenant: Option<TenantName>,
        /// The administrator name.
        #[n(1)]
        name: AdministratorName,
    },
    /// Records a step of a console sign-in.
    #[n(31)]
    SignIn {
        /// The step.
        #[n(0)]
        step: SignInStep,
    },

    // Cluster: settings and keys
    /// Changes any setting. The seven operations after it are those of earlier releases, and are frozen.
    #[n(700)]
    ChangeSetting(#[n(0)] SettingChange),
    /// Changes a field of [`Settings`](revoq_credentials::Settings).
    #[n(6)]
    SetSetting {
        /// The key of the setting.
        #[n(0)]
        key: String,
        /// The new value. `None` restores the default.
        #[n(1)]
        value: Option<String>,
        /// If set, the change applies only if the setting has this value.
        #[n(2)]
        before: Option<String>,
    },
    /// Sets `message_access` to `withhold`. [`Operation::SetSetting`] refuses that value, because an older
    /// replica would propose it without checking for the feature. Use [`Operation::set_setting`].
    #[n(48)]
    WithholdPayloads {
        /// If set, the change applies only if the setting has this value.
        #[n(0)]
        before: Option<String>,
    },
    /// Changes a [quota setting](revoq_credentials::settings::quota).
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
        /// If set, the change applies only if the setting has this value.
        #[n(3)]
        before: Option<String>,
    },
    /// Changes a setting that only replicas read.
    #[n(110)]
    SetControlSetting(#[n(0)] ControlSettingChange),
    /// Changes the `events` setting.
    #[n(210)]
    SetEvents(#[n(0)] EventSettingChange),
    /// Changes a setting that is on or off.
    #[n(211)]
    SetSwitch(#[n(0)] SwitchChange),
    /// Changes a tenant's own value of `message_access`.
    #[n(212)]
    SetTenantMessageAccess(#[n(0)] MessageAccessChange),
    /// Changes `topic_token`. [`Operation::SetSetting`] refuses that key, because an older replica would propose
    /// it without checking for the feature.
    #[n(215)]
    SetTopicToken {
        /// The new value. `None` restores the default.
        #[n(0)]
        value: Option<String>,
        /// If set, the change applies only if the setting has this value.
        #[n(1)]
        before: Option<String>,
    },
    /// Marks a feature as in use and does nothing else. Needed for features that no other command in this log
    /// requires.
    #[n(46)]
    UseFeature {
        /// The feature's [name](revoq_credentials::Feature::name).
        #[n(0)]
        name: String,
    },
    /// Replaces the keys of TLS session tickets.
    #[n(13)]
    RotateTicketKeys {
        /// The complete new list of keys.
        #[n(0)]
        keys: SealedTicketKeys,
        /// If the list keeps earlier keys, the hash of the list that must still be in force.
        #[n(1)]
        replaces: Option<Fingerprint>,
    },
    /// Takes a step in the rotation of the key-encryption key.
    #[n(160)]
    RotateKey {
        /// The step.
        #[n(0)]
        step: KeyRotationStep,
    },
    /// Takes a step in the renewal of the cluster authority.
    #[n(360)]
    ClusterAuthority(#[n(0)] AuthorityStep),

    // Cluster: recovery
    /// Turns a backup into the initial state of a single-replica cluster. It is never logged: the log starts
    /// after it.
    #[n(28)]
    Restore {
        /// The replica. `apply` assigns its id.
        #[n(0)]
        node: Node,
        /// The desired replicas, if specified.
        #[n(1)]
        replicas: Vec<Seat>,
        /// The TLS session ticket keys.
        #[n(2)]
        ticket_keys: SealedTicketKeys,
        /// The revision of the backup.
        #[n(3)]
        revision: Revision,
        /// When the backup was made.
        #[n(4)]
        time: Millis,
        /// `None` for a backup without segments.
        #[n(5)]
        archive: Option<recovery::RestoredArchive>,
    },
    /// Records how much of the lost cluster's audit log has been replayed.
    #[n(30)]
    NoteReplay {
        /// The last replayed entry.
        #[n(0)]
        until: AuditHead,
        /// Whether the replay is complete, so that devices are accepted.
        #[n(1)]
        is_complete: bool,
        /// Absent in commands of releases before 0.3.0.
        #[n(2)]
        progress: Option<ReplayProgress>,
    },
    /// Adds a certificate that was issued after the backup from which the cluster was restored.
    #[n(29)]
    Recall {
        /// The certificate.
        #[n(0)]
        certificate: Box<RecalledCertificate>,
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
    /// A step of a forced recovery.
    #[n(330)]
    Recovery(#[n(0)] RecoveryStep),

    // Single sign-on
    /// Changes the identity provider, a mapping or sessions.
    #[n(460)]
    Sso(#[n(0)] SsoStep),

    // Audit
    /// Audits a request that was rejected before it became a command, for example because of the caller's
    /// role.
    #[n(14)]
    RecordRefusal {
        /// The requested action.
        #[n(0)]
        action: String,
        /// The subject of the request.
        #[n(1)]
        subject: String,
        /// The code of the refusal.
        #[n(2)]
        code: String,
        /// The message of the refusal.
        #[n(3)]
        detail: String,
        /// The audit target. Release 0.4.0 omits and ignores this.
        #[n(4)]
        target: Option<AuditTarget>,
    },
    /// Deletes up to [`AUDIT_PRUNE_MAX`](revoq_credentials::limits::AUDIT_PRUNE_MAX) of the oldest audit entries.
    #[n(151)]
    PruneAudit {
        /// The last entry that may be deleted.
        #[n(0)]
        until: u64,
    },

    // Older formats
    /// Runs the next step of the repair; see [`query::needs_repair`](crate::query::needs_repair).
    #[n(33)]
    Repair {},
    /// Runs the next step of the migration to format 4; see [`query::has_format_4`](crate::query::has_format_4).
    #[n(300)]
    MigrateToFormat4 {
        /// Whether release 0.4.0 found that an earlier release may have lost track of a broker node.
        #[cbor(n(0), skip_if = "is_false")]
        has_unknown_brokers: bool,
    },
    /// Runs the next step towards [`query::has_safe_defaults`](crate::query::has_safe_defaults).
    #[n(801)]
    AdoptDefaults {
        /// The policies for a tenant that is not in use.
        #[n(0)]
        initial: Vec<AttachedPolicy>,
        /// The policy for a tenant that relies on having none.
        #[n(1)]
        open: Policy,
    },
    /// Runs the next step towards [`query::has_key_index`](crate::query::has_key_index).
    #[n(802)]
    IndexKeys {},
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "minicbor passes a reference")]
fn is_false(value: &bool) -> bool {
    !*value
}
