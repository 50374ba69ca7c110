//! Commands that change the state of the message log.

use minicbor::{Decode, Encode};
use revoq_credentials::Cause;
use revoq_credentials::settings::quota::QuotaSettings;

use crate::events::{ConnectionOrigin, EventBatch, TenantEvent};
use crate::findings::StoredFinding;
use crate::{ClusterQuotas, Position, Process, SessionRef};

/// The maximum number of shared subscriptions in one command, until [`UpgradeRule::CompleteDelivery`].
pub const GROUPS_MAX: usize = 16;

/// The maximum number of retained messages in one command.
pub const FETCHED_MAX: usize = 32;

/// The maximum number of will decisions in one command.
pub const WILLS_MAX: usize = 1000;

/// The maximum number of queues in one [`EvictCommand`].
pub const EVICTED_QUEUES_MAX: usize = 256;
/// The maximum number of takeovers in one [`LogCommand::EndTakeovers`].
pub const TAKEOVERS_MAX: usize = 256;

/// The maximum number of items in one [`LogCommand::PurgeCredentials`] or [`LogCommand::SweepQueues`].
pub const MAINTENANCE_BATCH_MAX: usize = 256;

/// The maximum length of [`DetachCommand::detail`], in bytes.
pub const DETAIL_BYTES_MAX: usize = 120;

/// The owner of a session. Client IDs are scoped to a device: another device that uses the same ID has a
/// separate session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Client<'b> {
    /// The name of the tenant.
    #[b(0)]
    pub tenant: &'b str,
    /// The name of the device; empty for an anonymous client.
    #[b(1)]
    pub device: &'b str,
    /// The client identifier.
    #[b(2)]
    pub id: &'b str,
}

/// An owned, opaque form of a [`Client`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct ClientKey(#[cbor(n(0), with = "minicbor::bytes")] pub(crate) Vec<u8>);

/// A session, as identified by the connection that currently owns it. Commands from an earlier connection are
/// rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Session<'b> {
    /// The name of the tenant.
    #[b(0)]
    pub tenant: &'b str,
    /// The position at which the session was created, which is its permanent number.
    #[n(1)]
    pub number: Position,
    /// The position of the latest claim.
    #[n(2)]
    pub claim: Position,
}

impl<'b> Session<'b> {
    /// Returns the session without its claim.
    #[must_use]
    pub fn to_ref(self) -> SessionRef<'b> {
        SessionRef { tenant: self.tenant, number: self.number }
    }
}

/// A command from a broker node or the leader. The behavior of an existing command never changes: new
/// behavior needs a new command.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum LogCommand<'b> {
    /// Claims a client ID for a new connection.
    #[n(0)]
    Claim(#[b(0)] ClaimCommand<'b>),
    /// Reports that a connection has ended.
    #[n(1)]
    Detach(#[b(0)] DetachCommand<'b>),
    /// Adds a subscription to a persistent session.
    #[n(2)]
    Subscribe(#[b(0)] SubscribeCommand<'b>),
    /// Removes a subscription from a persistent session.
    #[n(3)]
    Unsubscribe {
        /// The session that unsubscribes.
        #[b(0)]
        session: Session<'b>,
        /// The topic filter.
        #[b(1)]
        filter: &'b str,
    },
    /// Publishes a message that is retained, or that a persistent session subscribes to.
    #[n(4)]
    Publish(#[b(0)] PublishCommand<'b>),
    /// Releases a packet identifier for reuse after PUBREL.
    #[n(5)]
    ReleasePacketId {
        /// The session that published the message.
        #[b(0)]
        session: Session<'b>,
        /// The packet identifier.
        #[n(1)]
        packet_id: u16,
    },
    /// Records in-flight messages: QoS 2 messages before they are first sent, or QoS 1 messages that are
    /// unacknowledged when the connection ends.
    #[n(6)]
    Sent {
        /// The receiving session.
        #[b(0)]
        session: Session<'b>,
        /// The messages and their packet identifiers.
        #[n(1)]
        exchanges: Vec<InFlightMessage>,
    },
    /// Records PUBREC: the client has these messages, so they are never sent again.
    #[n(7)]
    Received {
        /// The session whose client sent PUBREC.
        #[b(0)]
        session: Session<'b>,
        /// The packet identifiers.
        #[n(1)]
        packet_ids: Vec<u16>,
    },
    /// Reports the delivery progress of a session.
    #[n(8)]
    Progress {
        /// The session that made progress.
        #[b(0)]
        session: Session<'b>,
        /// All messages up to this position are finished.
        #[n(1)]
        floor: Position,
        /// Messages finished since the last report: acknowledged, expired or abandoned.
        #[n(2)]
        finished: Vec<Position>,
        /// QoS 2 packet identifiers for which PUBCOMP has arrived.
        #[n(3)]
        completed: Vec<u16>,
    },
    /// From the leader: accept commands from this broker process, and from no other process of its node.
    #[n(9)]
    RegisterProcess(#[n(0)] Process),
    /// From the leader: run the timers that are due at the entry's time.
    #[n(10)]
    Tick,
    /// From the leader: a broker process is lost, so its clients are offline.
    #[n(11)]
    ProcessLost(#[n(0)] Process),
    /// From the leader: a credential is no longer valid, so the sessions that used it end.
    #[n(12)]
    Purge(#[n(0)] PurgeCredentialCommand),
    /// From the leader: remove messages that are no longer needed from a filter's queue.
    #[n(13)]
    Sweep(#[b(0)] SweepQueueCommand<'b>),
    /// Deletes stored state, at an administrator's request or because its tenant was deleted.
    #[n(14)]
    Discard(#[b(0)] DiscardTarget<'b>),
    /// Queues a message for the persistent members of shared subscriptions, because no other member accepted
    /// it.
    #[n(15)]
    PublishShared(#[b(0)] SharedPublishCommand<'b>),
    /// Records how far a subscription of a persistent session has received its retained messages. Broker
    /// nodes of release 0.2.0 also use it to queue those messages.
    #[n(16)]
    FetchRetained(#[b(0)] FetchRetainedCommand<'b>),
    /// Reports that a client is still connected, after its process was silent for so long that its clients
    /// were marked offline.
    #[n(17)]
    Reattach {
        /// The connected client.
        #[b(0)]
        client: Client<'b>,
        /// The position of the connection's claim.
        #[n(1)]
        claim: Position,
    },
    /// Confirms that the will at this position was published to the clients without a persistent session.
    #[n(18)]
    ConfirmWill(#[n(0)] Position),
    /// From the leader: apply this rule from this position on. Every replica must support it.
    #[n(19)]
    Enable(#[n(0)] UpgradeRule),
    /// From the leader: publish or drop pending wills, at most [`WILLS_MAX`].
    #[n(20)]
    DecideWills(#[n(0)] Vec<WillDecision>),
    /// From the leader: apply these limits instead of those in each [`crate::MessageLogEntry`]. Needs
    /// [`UpgradeRule::Quotas`].
    #[n(21)]
    SetQuotas(#[n(0)] ClusterQuotas),
    /// From the leader: replace a tenant's own quota settings. Needs [`UpgradeRule::Quotas`].
    #[n(22)]
    SetTenantQuota {
        /// The name of the tenant.
        #[b(0)]
        tenant: &'b str,
        /// The values that differ from the cluster's.
        #[n(1)]
        settings: QuotaSettings,
    },
    /// From the leader: evict the oldest messages of these queues, until their tenant is within its quota.
    #[n(23)]
    Evict(#[n(0)] EvictCommand),
    /// Stores in-flight messages that no queue of the session holds. Needs [`UpgradeRule::Ordering`].
    #[n(24)]
    CopyInFlight(#[b(0)] CopyInFlightCommand<'b>),
    /// From the leader: the nodes of these connections have not reported in time, so their wills fire. At
    /// most [`TAKEOVERS_MAX`].
    #[n(25)]
    EndTakeovers(#[n(0)] Vec<Takeover>),
    /// Removes a message from an offline member of a shared subscription, because a member without a
    /// persistent session receives it. Needs [`UpgradeRule::Ordering`].
    #[n(26)]
    RemoveShared(#[b(0)] RemoveSharedCommand<'b>),
    /// Replaces the credentials of a client that has re-authenticated, so that they decide on its session and
    /// its will. Needs [`UpgradeRule::CompleteDelivery`].
    #[n(27)]
    ReplaceCredentials(#[b(0)] ReplaceCredentialsCommand<'b>),
    /// From the leader: like [`LogCommand::Purge`], for at most [`MAINTENANCE_BATCH_MAX`] credentials. Needs
    /// [`UpgradeRule::IncrementalMaintenance`], as do the next three commands.
    #[n(230)]
    PurgeCredentials(#[n(0)] Vec<PurgeCredentialCommand>),
    /// From the leader: like [`LogCommand::Sweep`], for at most [`MAINTENANCE_BATCH_MAX`] queues.
    #[n(231)]
    SweepQueues(#[b(0)] Vec<SweepQueueCommand<'b>>),
    /// From the leader: record how far sessions have been purged.
    #[n(232)]
    SetPurgeCursor(#[n(0)] PurgeCursor),
    /// From the leader: add the sessions from before that rule to the counts of offline sessions.
    #[n(233)]
    CountSessions,
    /// From the leader: enable or disable presence events. Needs [`UpgradeRule::Ordering`].
    #[n(210)]
    SetEvents {
        /// The name of the tenant; empty for all tenants without their own value.
        #[b(0)]
        tenant: &'b str,
        /// `None` removes the value.
        #[n(1)]
        is_enabled: Option<bool>,
    },
    /// From the leader: publish credential and fence events.
    #[n(211)]
    PublishEvents(#[n(0)] EventBatch),
    /// From any replica: publish at most [`EVENTS_MAX`](crate::events::EVENTS_MAX) events, each only if its tenant
    /// has events enabled. The feature `format-5` must be in use.
    #[n(212)]
    PublishFindings(#[n(0)] Vec<TenantEvent>),
    /// From any replica: store at most [`MAINTENANCE_BATCH_MAX`] findings, each in place of its client's earlier
    /// one of that kind. Needs [`UpgradeRule::DeviceOversight`].
    #[n(213)]
    StoreFindings(#[n(0)] Vec<StoredFinding>),
    /// From the leader: change the subscriptions of webhooks.
    #[n(220)]
    Webhook(#[n(0)] crate::webhook::WebhookCommand),
}

/// A connection whose client ID another connection has claimed.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Takeover {
    /// The owner of the client ID.
    #[n(0)]
    pub client: ClientKey,
    /// The position of the previous connection's claim.
    #[n(1)]
    pub claim: Position,
}

/// See [`LogCommand::CopyInFlight`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CopyInFlightCommand<'b> {
    /// The receiving session.
    #[b(0)]
    pub session: Session<'b>,
    /// The messages. Those that [`LogCommand::Sent`] has not recorded are ignored.
    #[b(1)]
    pub copies: Vec<InFlightCopy<'b>>,
    /// How far the session has received its retained messages, if the copies count as received.
    #[b(2)]
    pub cursors: Vec<RetainedCursor<'b>>,
}

/// The content of an in-flight message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct InFlightCopy<'b> {
    /// As in [`InFlightMessage::message`].
    #[n(0)]
    pub position: Position,
    /// The delivery, in the `revoq-message` wire format.
    #[cbor(b(1), with = "minicbor::bytes")]
    pub delivery: &'b [u8],
}

/// How far a subscription has received its retained messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RetainedCursor<'b> {
    /// The topic filter.
    #[b(0)]
    pub filter: &'b str,
    /// The topic after which the remaining messages start, or `None` if none remain.
    #[b(1)]
    pub next: Option<&'b str>,
}

/// See [`LogCommand::RemoveShared`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RemoveSharedCommand<'b> {
    /// The name of the tenant.
    #[b(0)]
    pub tenant: &'b str,
    /// As in [`SubscribeCommand::group`].
    #[n(1)]
    pub group: u64,
    /// The number of the member's queue.
    #[n(2)]
    pub queue: Position,
    /// The position of the message.
    #[n(3)]
    pub message: Position,
}

/// See [`LogCommand::Evict`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct EvictCommand {
    /// The name of the tenant.
    #[n(0)]
    pub tenant: String,
    /// Eviction from a queue stops at this size, in bytes.
    #[n(1)]
    pub keep_bytes: u64,
    /// The queues, at most [`EVICTED_QUEUES_MAX`].
    #[n(2)]
    pub queues: Vec<QueueId>,
}

/// Identifies a queue within its tenant.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct QueueId(#[cbor(n(0), with = "minicbor::bytes")] pub(crate) Vec<u8>);

/// A change to the behavior of existing commands. It takes effect at [`LogCommand::Enable`], so that all
/// replicas switch at the same position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum UpgradeRule {
    /// A will that fires is pending until the leader has authorized it, unless its broker node has just done
    /// so ([`WillAuthorization`]).
    #[n(0)]
    AuthorizeWills = 0,
    /// The search for a member of a shared subscription skips any number of former members.
    #[n(1)]
    SearchAllMembers = 1,
    /// From the first [`LogCommand::SetQuotas`] on, queues are accounted in bytes and [`crate::quota`]
    /// applies.
    #[n(2)]
    Quotas = 2,
    /// A claim is answered only after the client's previous connection has ended and its will has reached
    /// every node, and a late claim or retained message does not affect a later connection. In-flight
    /// messages survive UNSUBSCRIBE.
    #[n(3)]
    Ordering = 3,
    /// Queues that need sweeping are indexed, sweeps and purges are batched, and the progress of purges is
    /// stored. Unchanged subscriptions and index entries are not rewritten. Offline sessions are counted.
    #[n(4)]
    IncrementalMaintenance = 4,
    /// The log matches shared subscriptions for a broker node without a lease, and keeps a retained message
    /// whose replacement it rejects. Presence events have a [`ConnectionOrigin`]. An unacknowledged QoS 1
    /// message stays in flight when its packet identifier is reused.
    #[n(5)]
    CompleteDelivery = 5,
    /// Each session stores its last disconnect, and passes it to its device when it ends.
    #[n(6)]
    LastDisconnects = 6,
    /// The queues of a shared subscription's former members also move when its only member connects, and are
    /// discarded with the last member.
    #[n(7)]
    FormerMembers = 7,
    /// A claim is rejected if it exceeds [`ClaimCommand::connections_max`]. Findings are stored, and so is the expiry
    /// of a device's session with queued messages.
    #[n(8)]
    DeviceOversight = 8,
    /// The disk space of each tenant's sessions and subscriptions is counted, and [`ClusterQuotas::is_shared`] may be set.
    #[n(9)]
    SessionSpace = 9,
    /// An entry removes a limited number of the subscriptions of sessions that end, and [`LogCommand::Tick`] removes the rest.
    /// A step of a leader command also ends early if its sessions, groups or messages have many rows, and a claim can be
    /// [deferred](crate::Outcome::Deferred).
    #[n(10)]
    BoundedSteps = 10,
    /// Disconnects and findings are stored with their causes.
    #[n(11)]
    StoredCauses = 11,
}

/// See [`LogCommand::DecideWills`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct WillDecision {
    /// The position at which the will fired.
    #[n(0)]
    pub will: Position,
    /// Whether to publish the will.
    #[n(1)]
    pub is_authorized: bool,
    /// Present if the will must name its publisher: bit `n` is set if its author's fingerprint `n` is that of a
    /// presented credential. Needs the feature `publisher-identity`.
    #[n(2)]
    pub presented: Option<u8>,
}

/// See [`LogCommand::Claim`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ClaimCommand<'b> {
    /// The connecting client.
    #[b(0)]
    pub client: Client<'b>,
    /// Whether to end any existing session.
    #[n(1)]
    pub clean_start: bool,
    /// The session expiry interval, in seconds after the connection ends. `u32::MAX` means never.
    #[n(2)]
    pub expiry_s: u32,
    /// The credentials with which the client authenticated.
    #[n(3)]
    pub fingerprints: Vec<Fingerprint>,
    /// The credential revision at which the client was accepted.
    #[n(4)]
    pub revision: u64,
    /// The will, which is published unless the client disconnects cleanly.
    #[b(5)]
    pub will: Option<Will<'b>>,
    /// The deadline in log time. After it, the node has stopped waiting, so the claim is rejected and takes
    /// over no connection.
    #[n(6)]
    pub until: Option<u64>,
    /// Replaces `will` if the client is not currently authorized to publish it. Stored only under
    /// [`UpgradeRule::AuthorizeWills`].
    #[b(7)]
    pub denied_will: Option<Will<'b>>,
    /// Under [`UpgradeRule::Ordering`], the outcome is [`Contested`](crate::Outcome::Contested) if the client
    /// has a connection whose claim is after this position.
    #[n(8)]
    pub yields_after: Option<Position>,
    /// Stored for presence events, if they are enabled and [`UpgradeRule::CompleteDelivery`] applies.
    #[n(9)]
    pub origin: Option<ConnectionOrigin>,
    /// Under [`UpgradeRule::DeviceOversight`], the most client IDs of the device that may be connected.
    #[n(10)]
    pub connections_max: Option<u32>,
}

/// See [`LogCommand::ReplaceCredentials`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ReplaceCredentialsCommand<'b> {
    /// The connected client.
    #[b(0)]
    pub client: Client<'b>,
    /// The position of the connection's claim.
    #[n(1)]
    pub claim: Position,
    /// All its credentials from now on.
    #[n(2)]
    pub fingerprints: Vec<Fingerprint>,
    /// The credential revision at which they were accepted.
    #[n(3)]
    pub revision: u64,
}

/// Identifies a credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct Fingerprint(#[cbor(n(0), with = "minicbor::bytes")] pub [u8; 32]);

/// A client's last will.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Will<'b> {
    /// The message in the `revoq-message` wire format, without an age: its expiry interval starts when it is
    /// published.
    #[cbor(b(0), with = "minicbor::bytes")]
    pub message: &'b [u8],
    /// The will delay, in seconds after the connection ends.
    #[n(1)]
    pub delay_s: u32,
}

/// See [`LogCommand::Detach`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct DetachCommand<'b> {
    /// The client whose connection ended.
    #[b(0)]
    pub client: Client<'b>,
    /// The position of the connection's claim.
    #[n(1)]
    pub claim: Position,
    /// As in [`ClaimCommand`]: DISCONNECT may have changed it.
    #[n(2)]
    pub expiry_s: u32,
    /// Whether to discard the will, because the client disconnected cleanly or may no longer publish. After a
    /// takeover, the will is published unless this command arrives before the takeover ends.
    #[n(3)]
    pub is_will_void: bool,
    /// The total number of data streams that the session has opened, as known to this connection. Stream
    /// numbering continues from it.
    #[n(4)]
    pub streams_opened: u32,
    /// Present if the client left a will. Under [`UpgradeRule::AuthorizeWills`] it overrides `is_will_void`.
    #[n(5)]
    pub will_check: Option<WillAuthorization>,
    /// Why the connection ended, for its presence event. `None` if it was never accepted.
    #[b(6)]
    pub reason: Option<&'b str>,
    /// Explains `reason`. Under [`UpgradeRule::LastDisconnects`], up to [`DETAIL_BYTES_MAX`] bytes are stored.
    #[b(7)]
    pub detail: Option<&'b str>,
    /// The cause that `detail` describes. It is stored under [`UpgradeRule::StoredCauses`].
    #[n(8)]
    pub cause: Option<Box<Cause>>,
}

/// The result of the broker node's authorization of a will when the connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum WillAuthorization {
    /// The leader decides when the will fires.
    #[n(0)]
    Deferred,
    /// The will may be published with this command, up to this log time in ms, when the node's lease ends.
    #[n(1)]
    AuthorizedUntil(#[n(0)] u64),
}

/// See [`LogCommand::Subscribe`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SubscribeCommand<'b> {
    /// The subscribing session.
    #[b(0)]
    pub session: Session<'b>,
    /// The topic filter.
    #[b(1)]
    pub filter: &'b str,
    /// The subscription options and identifier, in the `revoq-message` wire format.
    #[cbor(b(2), with = "minicbor::bytes")]
    pub terms: &'b [u8],
    /// For a shared subscription, the number by which broker nodes identify it. It is derived from the filter
    /// alone.
    #[n(3)]
    pub group: Option<u64>,
}

/// See [`LogCommand::Publish`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PublishCommand<'b> {
    /// The name of the tenant.
    #[b(0)]
    pub tenant: &'b str,
    /// The publisher's session, if it is persistent.
    #[b(1)]
    pub session: Option<Session<'b>>,
    /// The packet identifier for QoS 2 from a persistent session, and otherwise 0. An identifier that is
    /// already recorded marks the message as a duplicate.
    #[n(2)]
    pub packet_id: u16,
    /// The message, in the `revoq-message` wire format.
    #[cbor(b(3), with = "minicbor::bytes")]
    pub message: &'b [u8],
    /// The shared subscriptions in which a persistent member should receive the message. See [`GROUPS_MAX`].
    #[n(4)]
    pub groups: Vec<u64>,
    /// The publisher of a retained message and its claim, if it has no persistent session. Under
    /// [`UpgradeRule::Ordering`], the message is rejected once that connection has ended.
    #[b(5)]
    pub claimant: Option<(Client<'b>, Position)>,
    /// Present if the node may not know every shared subscription, and lists those that it serves itself.
    /// Under [`UpgradeRule::CompleteDelivery`], the log matches all others and ignores `groups`.
    #[n(6)]
    pub routed_groups: Option<Vec<u64>>,
    /// Under [`UpgradeRule::CompleteDelivery`], whether to reject a message that exceeds the retained quota.
    #[n(7)]
    pub must_retain: Option<bool>,
}

/// See [`LogCommand::PublishShared`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SharedPublishCommand<'b> {
    /// The name of the tenant.
    #[b(0)]
    pub tenant: &'b str,
    /// The message, in the `revoq-message` wire format.
    #[cbor(b(1), with = "minicbor::bytes")]
    pub message: &'b [u8],
    /// As in [`PublishCommand`].
    #[n(2)]
    pub groups: Vec<u64>,
    /// As in [`PublishCommand`].
    #[n(3)]
    pub routed_groups: Option<Vec<u64>>,
}

/// See [`LogCommand::FetchRetained`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct FetchRetainedCommand<'b> {
    /// The subscribing session.
    #[b(0)]
    pub session: Session<'b>,
    /// The topic filter.
    #[b(1)]
    pub filter: &'b str,
    /// The messages above QoS 0 to queue for the session, at most [`FETCHED_MAX`]. A message that is no
    /// longer retained is skipped, because the session has received its replacement.
    #[b(2)]
    pub messages: Vec<RetainedRef<'b>>,
    /// The topic after which the next page starts, or `None` if this is the last page.
    #[b(3)]
    pub next: Option<&'b str>,
}

/// A reference to the retained message of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RetainedRef<'b> {
    /// The position of the message in the log.
    #[n(0)]
    pub position: Position,
    /// Its topic.
    #[b(1)]
    pub topic: &'b str,
}

/// A message in flight to a client: either QoS 2, or QoS 1 and unacknowledged when the connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct InFlightMessage {
    /// The packet identifier of the exchange.
    #[n(0)]
    pub packet_id: u16,
    /// The message, or `None` if the client has received it and PUBREL is next.
    #[n(1)]
    pub message: Option<Position>,
    /// Whether it was sent with QoS 1.
    #[n(2)]
    pub is_at_least_once: bool,
}

impl InFlightMessage {
    /// The stored `packet_id` of a QoS 1 exchange whose identifier was reused. Resumption assigns a free one.
    pub(crate) const UNNUMBERED: u16 = 0;

    pub(crate) fn is_numbered(&self) -> bool {
        self.packet_id != Self::UNNUMBERED
    }
}

/// See [`LogCommand::Purge`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct PurgeCredentialCommand {
    /// The credential that is no longer valid.
    #[n(0)]
    pub fingerprint: Fingerprint,
    /// The revision that invalidated the credential. Clients accepted at an earlier revision must be
    /// evaluated again.
    #[n(1)]
    pub revision: u64,
    /// Whether the wills of those sessions are published.
    #[n(2)]
    pub publishes_wills: bool,
}

/// The point in the credential feed from which a new leader continues to purge sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct PurgeCursor {
    /// The first revision of the credential state's epoch. The cursor is void in any other epoch.
    #[n(0)]
    pub epoch: u64,
    /// The credentials listed by the events up to this revision have been purged.
    #[n(1)]
    pub revision: u64,
    /// Whether the credentials of all sessions have yet to be evaluated.
    #[n(2)]
    pub needs_scan: bool,
}

/// See [`LogCommand::Sweep`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SweepQueueCommand<'b> {
    /// The name of the tenant.
    #[b(0)]
    pub tenant: &'b str,
    /// The number of the filter.
    #[n(1)]
    pub filter: Position,
    /// The position of the last message to remove.
    #[n(2)]
    pub until: Position,
}

/// See [`LogCommand::Discard`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum DiscardTarget<'b> {
    /// A session and its queued messages.
    #[n(0)]
    Session {
        /// The owner of the session.
        #[b(0)]
        client: Client<'b>,
        /// The session number, so that a newer session of the same client is not affected.
        #[n(1)]
        number: Position,
        /// Whether to delete the session even if the client is connected. The connection then ends as in a
        /// takeover.
        #[n(2)]
        disconnects: bool,
    },
    /// Retained messages.
    #[n(1)]
    Retained {
        /// The name of the tenant.
        #[b(0)]
        tenant: &'b str,
        /// Their topics, at most a thousand.
        #[b(1)]
        topics: Vec<&'b str>,
        /// Messages published after this position are not deleted.
        #[n(2)]
        until: Position,
    },
    /// All remaining state of a deleted tenant.
    #[n(2)]
    Tenant {
        /// Its name.
        #[b(0)]
        tenant: &'b str,
        /// State created after this position belongs to a new tenant with the same name.
        #[n(1)]
        until: Position,
    },
}
