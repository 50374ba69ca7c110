//! What changes the state of messages.

use minicbor::{Decode, Encode};

use crate::{Position, Process};

/// Shared subscriptions that one command may name.
pub const GROUPS_MAX: usize = 16;

/// Retained messages that one command may name.
pub const FETCHED_MAX: usize = 32;

/// Wills that one command may decide.
pub const WILLS_MAX: usize = 1000;

/// Whose session it is. A client id belongs to its device: another device with the same one has another session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Client<'b> {
    /// The name of the tenant.
    #[b(0)]
    pub tenant: &'b str,
    /// The name of the device; empty for clients that showed nothing.
    #[b(1)]
    pub device: &'b str,
    /// The client identifier.
    #[b(2)]
    pub id: &'b str,
}

/// A session as its holder names it. What an earlier holder says is not heard any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Session<'b> {
    /// The name of the tenant.
    #[b(0)]
    pub tenant: &'b str,
    /// Where the session began: it keeps this number.
    #[n(1)]
    pub number: Position,
    /// Where it was claimed last.
    #[n(2)]
    pub claim: Position,
}

/// A command of a broker node, or of the leader. A new meaning is a new command: what one of these does never changes.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Command<'b> {
    /// A client connects.
    #[n(0)]
    Claim(#[b(0)] Claim<'b>),
    /// Its connection has ended.
    #[n(1)]
    Detach(#[b(0)] Detach<'b>),
    /// A kept session subscribes.
    #[n(2)]
    Subscribe(#[b(0)] Subscribe<'b>),
    /// A kept session does not subscribe to this filter any more.
    #[n(3)]
    Unsubscribe {
        /// Which.
        #[b(0)]
        session: Session<'b>,
        /// The topic filter.
        #[b(1)]
        filter: &'b str,
    },
    /// A message that somebody kept wants, or that is to be retained.
    #[n(4)]
    Publish(#[b(0)] Publish<'b>),
    /// PUBREL came: this identifier may stand for another message.
    #[n(5)]
    Forget {
        /// Whose.
        #[b(0)]
        session: Session<'b>,
        /// The packet identifier.
        #[n(1)]
        packet_id: u16,
    },
    /// Messages of QoS 2 are about to be sent for the first time, or the connection ends and these of QoS 1 are not acknowledged.
    #[n(6)]
    Sent {
        /// To whom.
        #[b(0)]
        session: Session<'b>,
        /// Under which identifiers.
        #[n(1)]
        exchanges: Vec<Exchange>,
    },
    /// PUBREC came for these: the client has the messages, and they are never sent again.
    #[n(7)]
    Received {
        /// From whom.
        #[b(0)]
        session: Session<'b>,
        /// The packet identifiers.
        #[n(1)]
        packet_ids: Vec<u16>,
    },
    /// How far a session has come.
    #[n(8)]
    Progress {
        /// Which.
        #[b(0)]
        session: Session<'b>,
        /// Everything up to here is done with.
        #[n(1)]
        floor: Position,
        /// Messages that are done with since the last report: acknowledged, expired or given up.
        #[n(2)]
        finished: Vec<Position>,
        /// Identifiers of QoS 2 for which PUBCOMP came.
        #[n(3)]
        completed: Vec<u16>,
    },
    /// The leader: this process of a broker node is served from now on, and no other one of that node.
    #[n(9)]
    Greet(#[n(0)] Process),
    /// The leader: do what time brings, as far as the time of the entry.
    #[n(10)]
    Tick,
    /// The leader: a process is gone. Its clients are away.
    #[n(11)]
    Lost(#[n(0)] Process),
    /// The leader: a credential has ended, and with it the sessions that used it.
    #[n(12)]
    Purge(#[n(0)] Purge),
    /// The leader: nobody needs the messages that wait by a filter up to here.
    #[n(13)]
    Sweep(#[b(0)] Sweep<'b>),
    /// An administrator, or the end of a tenant: something that is kept goes.
    #[n(14)]
    Discard(#[b(0)] Discard<'b>),
    /// A message that nobody else took, for members of shared subscriptions whose sessions are kept.
    #[n(15)]
    Share(#[b(0)] Share<'b>),
    /// A kept session has read retained messages for a subscription.
    #[n(16)]
    Fetch(#[b(0)] Fetch<'b>),
    /// The process was silent for so long that its clients count as away; but this one is connected still.
    #[n(17)]
    Return {
        /// Whose connection.
        #[b(0)]
        client: Client<'b>,
        /// Where it was claimed.
        #[n(1)]
        claim: Position,
    },
    /// The will that stands here was published to all who are not served by the log.
    #[n(18)]
    Spoken(#[n(0)] Position),
    /// The leader: apply this rule from here on. Every replica must know it.
    #[n(19)]
    Enable(#[n(0)] Rule),
    /// The leader: publish or drop pending wills, at most [`WILLS_MAX`].
    #[n(20)]
    DecideWills(#[n(0)] Vec<WillDecision>),
}

/// A change to what existing commands do. It takes effect at [`Command::Enable`], so that all replicas switch at the same position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Rule {
    /// A will that fires is pending until the leader has authorized it, unless its broker node just has ([`WillCheck`]).
    #[n(0)]
    AuthorizeWills = 0,
    /// The search for a member of a shared subscription skips any number of former members.
    #[n(1)]
    SearchAllMembers = 1,
}

/// See [`Command::DecideWills`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct WillDecision {
    /// The position at which the will fired.
    #[n(0)]
    pub will: Position,
    /// Whether it is published.
    #[n(1)]
    pub is_authorized: bool,
}

/// See [`Command::Claim`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Claim<'b> {
    /// Who connects.
    #[b(0)]
    pub client: Client<'b>,
    /// An earlier session ends.
    #[n(1)]
    pub clean_start: bool,
    /// Seconds for which the session is kept once its connection has ended; `u32::MAX` is for ever.
    #[n(2)]
    pub expiry_s: u32,
    /// Of the credentials that the client showed.
    #[n(3)]
    pub fingerprints: Vec<Fingerprint>,
    /// The revision of credentials at which it was let in.
    #[n(4)]
    pub revision: u64,
    /// What is published if the client does not say goodbye.
    #[b(5)]
    pub will: Option<Will<'b>>,
    /// Nobody waits for it any more after this time of the log: it comes too late then, and takes over nobody.
    #[n(6)]
    pub until: Option<u64>,
    /// Instead of `will`, if the client may not publish it at present. It is stored only under [`Rule::AuthorizeWills`].
    #[b(7)]
    pub denied_will: Option<Will<'b>>,
}

/// Names a credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct Fingerprint(#[cbor(n(0), with = "minicbor::bytes")] pub [u8; 32]);

/// A client's last will.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Will<'b> {
    /// In the wire form of `revoq-message`, without age: its expiry interval begins when it is published.
    #[cbor(b(0), with = "minicbor::bytes")]
    pub message: &'b [u8],
    /// Seconds from the end of the connection on.
    #[n(1)]
    pub delay_s: u32,
}

/// See [`Command::Detach`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Detach<'b> {
    /// Whose connection.
    #[b(0)]
    pub client: Client<'b>,
    /// Where it was claimed.
    #[n(1)]
    pub claim: Position,
    /// As in [`Claim`]: DISCONNECT may have changed it.
    #[n(2)]
    pub expiry_s: u32,
    /// The client said goodbye, or is not to be heard any more. Of a connection that was taken over this counts for one second: then
    /// its will is published.
    #[n(3)]
    pub is_will_void: bool,
    /// Data streams that the session ever had, as far as the connection knows: the next one has the next number.
    #[n(4)]
    pub streams_opened: u32,
    /// Present if the client left a will. Under [`Rule::AuthorizeWills`] it overrides `is_will_void`.
    #[n(5)]
    pub will_check: Option<WillCheck>,
}

/// How far the broker node could authorize a will when the connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum WillCheck {
    /// The leader decides when the will fires.
    #[n(0)]
    Deferred,
    /// The will may be published with this command, up to this log time in ms, when the node's lease ends.
    #[n(1)]
    AuthorizedUntil(#[n(0)] u64),
}

/// See [`Command::Subscribe`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Subscribe<'b> {
    /// Who subscribes.
    #[b(0)]
    pub session: Session<'b>,
    /// The topic filter.
    #[b(1)]
    pub filter: &'b str,
    /// Options and identifier, in the wire form of `revoq-message`.
    #[cbor(b(2), with = "minicbor::bytes")]
    pub terms: &'b [u8],
    /// Of a shared subscription: the number by which broker nodes name it. It follows from the filter alone.
    #[n(3)]
    pub group: Option<u64>,
}

/// See [`Command::Publish`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Publish<'b> {
    /// The name of the tenant.
    #[b(0)]
    pub tenant: &'b str,
    /// The kept session that publishes it, if one does.
    #[b(1)]
    pub session: Option<Session<'b>>,
    /// With QoS 2 from a kept session: if it is known, the message was published before. Else 0.
    #[n(2)]
    pub packet_id: u16,
    /// In the wire form of `revoq-message`.
    #[cbor(b(3), with = "minicbor::bytes")]
    pub message: &'b [u8],
    /// Shared subscriptions of which a member here is to have it, at most [`GROUPS_MAX`].
    #[n(4)]
    pub groups: Vec<u64>,
}

/// See [`Command::Share`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Share<'b> {
    /// The name of the tenant.
    #[b(0)]
    pub tenant: &'b str,
    /// In the wire form of `revoq-message`.
    #[cbor(b(1), with = "minicbor::bytes")]
    pub message: &'b [u8],
    /// As in [`Publish`].
    #[n(2)]
    pub groups: Vec<u64>,
}

/// See [`Command::Fetch`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Fetch<'b> {
    /// Who subscribes.
    #[b(0)]
    pub session: Session<'b>,
    /// The topic filter.
    #[b(1)]
    pub filter: &'b str,
    /// Those above QoS 0, at most [`FETCHED_MAX`]: they wait for the session from now on. One that is not retained any more has come to it
    /// as a newer one.
    #[b(2)]
    pub messages: Vec<Stands<'b>>,
    /// Behind which topic the next ones are; `None`: these were the last.
    #[b(3)]
    pub next: Option<&'b str>,
}

/// Which message is retained of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Stands<'b> {
    /// Where it stands in the log.
    #[n(0)]
    pub position: Position,
    /// Its topic.
    #[b(1)]
    pub topic: &'b str,
}

/// A message on its way to a client: of QoS 2, or one of QoS 1 that was not acknowledged when the connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Exchange {
    /// Of all its packets.
    #[n(0)]
    pub packet_id: u16,
    /// The message; `None`: the client has it, and PUBREL is to be sent.
    #[n(1)]
    pub message: Option<Position>,
    /// It was sent with QoS 1.
    #[n(2)]
    pub is_at_least_once: bool,
}

/// See [`Command::Purge`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Purge {
    /// Of the credential.
    #[n(0)]
    pub fingerprint: Fingerprint,
    /// The revision that ended it: who was let in before that is judged again.
    #[n(1)]
    pub revision: u64,
    /// Whether the wills of those sessions are published.
    #[n(2)]
    pub publishes_wills: bool,
}

/// See [`Command::Sweep`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Sweep<'b> {
    /// The name of the tenant.
    #[b(0)]
    pub tenant: &'b str,
    /// The number of the filter.
    #[n(1)]
    pub filter: Position,
    /// Up to this message.
    #[n(2)]
    pub until: Position,
}

/// See [`Command::Discard`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Discard<'b> {
    /// A session, with what waits for it.
    #[n(0)]
    Session {
        /// Whose.
        #[b(0)]
        client: Client<'b>,
        /// Its number: one that the client has begun since is another.
        #[n(1)]
        number: Position,
        /// Also while the client is connected: its connection ends as if another one had taken the client id.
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
        /// What was published after this stays.
        #[n(2)]
        until: Position,
    },
    /// All that a tenant has left which is no more.
    #[n(2)]
    Tenant {
        /// Its name.
        #[b(0)]
        tenant: &'b str,
        /// What came after this is of another tenant of that name.
        #[n(1)]
        until: Position,
    },
}
