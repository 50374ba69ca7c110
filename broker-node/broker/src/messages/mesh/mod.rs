//! The mesh, which carries messages between broker nodes.
//!
//! Each node has a link to every other node that the control plane lists. A link carries, in a single order,
//! the messages that the peer's clients subscribe to and the subscriptions of local clients. So once a SUBACK
//! is sent, the client receives everything published afterwards on any node with a live link.
//!
//! - [`outbox`] and [`link`] queue outgoing items and track acknowledgements.
//! - [`wire`] defines the encoding.
//! - [`Mesh`] tells the router which nodes want a message and which must learn of a subscription.
//! - [`gateway`] connects and accepts, and [`driver`] reads the streams.

mod driver;
mod gateway;
mod kept;
mod link;
mod offers;
mod outbox;
mod peer;
mod receipt;
#[cfg(test)]
mod tests;
mod tls;
mod wire;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use revoq_credentials::{Fingerprint, NodeId, Peer as PeerRecord, TenantName};
use revoq_message::Message;
use revoq_message_log::Position;
use revoq_mqtt::{QoS, Topic, TopicFilter};
use revoq_proto::v1::MeshFrame;
use revoq_routing::{Draw, Group, HashKeys, Notice, OwnInterest, PeerInterest, Strategy, Wants, stable_hash};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::Status;

use crate::clock;
use crate::messages::ClusterEpoch;
use crate::metrics::Metrics;
pub(crate) use gateway::{Gateway, Parts};
use kept::KEPT;
pub(crate) use kept::{Keeper, kept_group_notice, kept_notice};
use link::Announcement;
pub(crate) use offers::Offered;
use offers::Offers;
use outbox::{Full, Item, OFFERS_MAX, OfferId};
pub(crate) use outbox::{Offer, Publish};
pub(crate) use peer::Peer;
pub(crate) use receipt::Receipt;
pub(crate) use tls::Credentials;
use wire::Reader;

/// This node's slot in the interest table.
const OWN: u8 = 0;
/// The maximum number of filters and groups that are tracked individually for one peer.
const ANNOUNCED_MAX: usize = 10_000_000;
/// The approximate size of one part of an announcement, in bytes.
const PART_SIZE: usize = 64 * 1024;
/// A peer that has not acknowledged a subscription within this time is treated as having no link.
const TOLD_WITHIN: Duration = Duration::from_millis(250);
/// The longest that a publisher waits for a slow peer.
const ROOM_WITHIN: Duration = Duration::from_millis(250);
/// The longest that a stopping node waits for its peers to acknowledge its last messages.
const HEARD_WITHIN: Duration = Duration::from_secs(1);

/// Handles messages and refused offers from other nodes.
pub(crate) trait Inbound: Send + Sync {
    /// Delivers a message to local clients.
    fn receive(&self, publish: Publish, from: &Arc<Peer>);
    /// Re-offers a message that a shared subscription on another node did not accept.
    fn offer_again(&self, offered: Offered);
}

/// This node's peers and their interest.
pub(crate) struct Mesh {
    node: NodeId,
    strategy: Strategy,
    /// The maximum number of bytes queued for one peer.
    queue_bytes_max: usize,
    /// Locked while peers are notified of a change, so that a link that is opening misses nothing.
    own: Mutex<OwnInterest>,
    others: RwLock<PeerInterest>,
    /// Indexed by slot in the interest table.
    peers: ArcSwap<Vec<Option<Arc<Peer>>>>,
    offers: Mutex<Offers>,
    /// The log position of the latest retained message that was delivered to local clients.
    retained: AtomicU64,
    epoch: ClusterEpoch,
    keeper: OnceLock<Weak<dyn Keeper>>,
    metrics: Arc<Metrics>,
}

/// Resolves when other nodes have caught up enough for the client to get its response.
pub(crate) type Told = BoxFuture<'static, ()>;

/// A tenant's name, and the hash that identifies it in the interest table.
pub(crate) struct SpaceName {
    pub(crate) name: TenantName,
    /// [`stable_hash`] of the name.
    pub(crate) key: u64,
}

impl SpaceName {
    pub(crate) fn new(name: TenantName) -> SpaceName {
        let key = stable_hash(name.as_str().as_bytes());
        SpaceName { name, key }
    }
}

/// When an acknowledgement is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ack {
    /// The peer is waiting for it.
    Now,
    Soon,
}

impl Mesh {
    pub(crate) fn new(
        node: NodeId,
        strategy: Strategy,
        queue_bytes_max: usize,
        epoch: ClusterEpoch,
        metrics: Arc<Metrics>,
    ) -> Mesh {
        let keys = HashKeys::from(rand::random::<[u64; 4]>());
        Mesh {
            node,
            strategy,
            queue_bytes_max,
            own: Mutex::new(OwnInterest::new(keys)),
            others: RwLock::new(PeerInterest::new(keys, ANNOUNCED_MAX)),
            peers: ArcSwap::default(),
            offers: Mutex::default(),
            retained: AtomicU64::new(0),
            epoch,
            keeper: OnceLock::new(),
            metrics,
        }
    }

    /// Returns the peer whose certificate has this fingerprint.
    fn known(&self, fingerprint: &Fingerprint) -> Option<Arc<Peer>> {
        self.peers.load().iter().flatten().find(|peer| peer.listed.fingerprint == *fingerprint).cloned()
    }

    /// Resolves when all linked peers have acknowledged everything sent so far.
    pub(crate) async fn until_heard(&self) {
        let peers = self.peers.load_full();
        let heard = peers.iter().flatten().filter_map(|peer| peer.sending.lock().until_heard()).collect();
        if let Some(heard) = within(HEARD_WITHIN, heard) {
            heard.await;
        }
    }

    /// Returns the ids of peers that have no link.
    pub(crate) fn missing(&self) -> Vec<u64> {
        let peers = self.peers.load();
        let missing = peers.iter().flatten().filter(|peer| !peer.sending.lock().is_open());
        missing.map(|peer| peer.listed.node.0).collect()
    }

    /// Updates the gauges.
    pub(crate) fn measure(&self) {
        let (mut links, mut queued, mut bytes) = (0, 0, 0);
        for peer in self.peers.load().iter().flatten() {
            let sending = peer.sending.lock();
            let (items, of_items) = sending.waiting();
            links += u64::from(sending.is_open());
            (queued, bytes) = (queued + items as u64, bytes + of_items as u64);
        }
        let metrics = &self.metrics.mesh;
        metrics.links.set(links);
        metrics.queued.set(queued);
        metrics.queued_bytes.set(bytes);
    }

    /// Whether there is no other node.
    pub(crate) fn is_alone(&self) -> bool {
        self.peers.load().iter().all(Option::is_none)
    }

    /// Announces the subscriptions of a connected local client to other nodes. The SUBACK must wait for the
    /// returned future, if any: until it resolves, messages published on other nodes may be missed.
    pub(crate) fn subscribe<'a>(
        &self,
        tenant: u64,
        filters: impl Iterator<Item = (&'a TopicFilter, Wants)>,
    ) -> Option<Told> {
        let mut own = self.own.lock();
        for (filter, wants) in filters {
            if let Some(notice) = own.add(tenant, filter, wants) {
                self.tell(notice, own.sum());
            }
        }
        drop(own);
        // Wait even if nothing changed: another client's notices may still be in flight.
        let peers = self.peers.load();
        let told: Vec<_> =
            peers.iter().flatten().filter_map(|peer| peer.sending.lock().until_told()).collect();
        within(TOLD_WITHIN, told)
    }

    /// Reverts one [`Mesh::subscribe`].
    pub(crate) fn unsubscribe<'a>(
        &self,
        tenant: u64,
        filters: impl Iterator<Item = (&'a TopicFilter, Wants)>,
    ) {
        let mut own = self.own.lock();
        for (filter, wants) in filters {
            if let Some(notice) = own.remove(tenant, filter, wants) {
                self.tell(notice, own.sum());
            }
        }
    }

    fn tell(&self, notice: Notice, sum: u64) {
        if let Notice::Group { .. } = notice {
            self.others.write().apply(OWN, &notice);
        }
        for peer in self.peers.load().iter().flatten() {
            peer.sending.lock().notify(&notice, sum);
        }
    }

    /// Sends a message to every peer with a matching subscriber, and to one owner of each shared subscription
    /// except those in `log_groups`, which the log serves. `offer_locally` offers the message to a group's
    /// local members. For the position, see [`ForwardedMessage`].
    pub(crate) fn publish(
        &self,
        space: &SpaceName,
        (message, position): (&Arc<Message>, Position),
        logged: &[u64],
        draw: Draw,
        mut here: impl FnMut(u64) -> bool,
    ) -> Sent {
        let mut nodes: Vec<Route> = Vec::new();
        let (topic, mut sent) = (message.topic(), Sent::default());
        let others = self.others.read();
        others.each_node(space.key, topic, message.qos(), |place| {
            if place == KEPT {
                return;
            }
            nodes.push(Route { place, is_for_all: true, offers: Vec::new() });
        });
        let asked = (topic, message.qos());
        others.each_group(space.key, topic, |group| {
            if logged.contains(&group.id()) {
                sent.groups.push(group.id());
                return;
            }
            let mut owners = self.owners(group, asked, draw).filter(|place| *place != KEPT);
            let owner = owners.find(|place| *place != OWN || here(group.id()));
            if owner.is_some() {
                sent.groups.push(group.id());
            }
            match owner {
                Some(OWN) => sent.taken += 1,
                Some(place) => {
                    let offer = self.offer(space, message, group.id(), draw.publisher, vec![place]);
                    Route::to(&mut nodes, place).offers.push(offer);
                }
                None => {}
            }
        });
        drop(others);
        let (peers, mut room) = (self.peers.load(), Vec::new());
        for Route { place, is_for_all, offers } in nodes {
            let Some(Some(peer)) = peers.get(usize::from(place)) else { continue };
            let publish = Publish {
                tenant: space.name.clone(),
                message: message.clone(),
                is_for_all,
                offers,
                position,
            };
            if let Ok(until) = self.send(peer, &publish, &mut sent.refused) {
                sent.nodes += 1;
                room.extend(until);
            }
        }
        sent.room = within(ROOM_WITHIN, room);
        sent
    }

    fn offer(
        &self,
        space: &SpaceName,
        message: &Arc<Message>,
        group: u64,
        publisher: u64,
        asked: Vec<u8>,
    ) -> Offer {
        if message.qos() == QoS::AtMostOnce {
            return Offer { group, publisher, id: OfferId::default() };
        }
        let (tenant, message) = (space.name.clone(), message.clone());
        self.offers.lock().add(Offered { tenant, message, group, publisher, asked })
    }

    /// Enqueues a message for a peer. If the queue is full, its offers are added to `refused`.
    fn send(
        &self,
        peer: &Peer,
        publish: &Publish,
        refused: &mut Vec<Offered>,
    ) -> Result<Option<oneshot::Receiver<()>>, Full> {
        let sent = peer.sending.lock().publish(publish, &self.epoch, || clock::tick(clock::now()));
        if sent.is_err() {
            self.metrics.mesh.lost[publish.message.qos() as usize].inc();
            let mut open = self.offers.lock();
            refused.extend(publish.offers.iter().filter_map(|offer| open.settle(offer.id, false)));
        }
        sent
    }

    /// Offers a message to the next owner of its group. `offer_locally` offers it to the local members.
    /// Returns `false` if no owner accepts it.
    pub(crate) fn offer_again(&self, mut offered: Offered, mut here: impl FnMut(u64) -> bool) -> bool {
        loop {
            let Some(place) = self.next_owner(&offered) else { return false };
            offered.asked.push(place);
            if place == OWN {
                if here(offered.group) {
                    return true;
                }
                continue;
            }
            if place == KEPT {
                return self.share_with_kept(&offered);
            }
            let Some(peer) = self.peer(place) else { continue };
            let (tenant, message) = (offered.tenant.clone(), offered.message.clone());
            let offers = vec![self.offers.lock().add(offered)];
            let mut refused = Vec::new();
            let publish = Publish { tenant, message, is_for_all: false, offers, position: Position::START };
            if self.send(&peer, &publish, &mut refused).is_ok() {
                return true;
            }
            let Some(again) = refused.pop() else { return false };
            offered = again;
        }
    }

    fn next_owner(&self, offered: &Offered) -> Option<u8> {
        let (topic, key) = (offered.message.topic(), stable_hash(offered.tenant.as_str().as_bytes()));
        let draw = Draw { publisher: offered.publisher, random: rand::random() };
        let mut next = None;
        self.others.read().each_group(key, topic, |group| {
            if group.id() == offered.group {
                next = self
                    .owners(group, (topic, offered.message.qos()), draw)
                    .find(|place| !offered.asked.contains(place));
            }
        });
        next
    }

    /// Returns the owners of a group in the order in which they are tried. Peers without a link come last,
    /// because their messages are queued and they may never return. The log comes just before them if all its
    /// members are offline.
    fn owners<'a>(
        &'a self,
        group: &'a Group,
        (topic, qos): (&Topic, QoS),
        draw: Draw,
    ) -> impl Iterator<Item = u8> + use<'a> {
        let order = group.order(self.strategy, OWN, (topic, qos), draw, |place| self.node_at(place));
        let order = order.filter(move |place| *place != KEPT || qos > QoS::AtMostOnce);
        let is_reached = |place: &u8| matches!(*place, OWN | KEPT) || self.is_linked(*place);
        let reached = order.clone().filter(is_reached);
        let asleep = (qos > QoS::AtMostOnce && group.has(KEPT)).then_some(KEPT);
        // This repeats the linked peers, because a link may open in the meantime.
        reached.chain(asleep).chain(order.filter(|place| *place != OWN))
    }

    fn is_linked(&self, place: u8) -> bool {
        let peers = self.peers.load();
        peers
            .get(usize::from(place))
            .and_then(Option::as_ref)
            .is_some_and(|peer| peer.sending.lock().is_open())
    }

    /// Returns the id of the node in a slot. Slots are local, whereas ids let all nodes make the same choice.
    fn node_at(&self, place: u8) -> u64 {
        let peers = self.peers.load();
        let peer = peers.get(usize::from(place)).and_then(Option::as_ref);
        peer.map_or(self.node.0, |peer| peer.listed.node.0)
    }

    fn peer(&self, place: u8) -> Option<Arc<Peer>> {
        self.peers.load().get(usize::from(place)).cloned().flatten()
    }

    /// Handles an incoming frame.
    fn receive(
        &self,
        inbound: &dyn Inbound,
        peer: &Arc<Peer>,
        stream: u64,
        frame: MeshFrame,
    ) -> Result<Ack, Status> {
        let mut receiving = peer.receiving.lock();
        if !receiving.is_current(stream) {
            return Err(Status::aborted("a newer stream has replaced this one"));
        }
        // A stream may have started while the peer was being removed.
        if peer.gone.is_cancelled() {
            return Err(Status::aborted("the peer is no longer a member of the cluster"));
        }
        let mut orphans = Vec::new();
        if let Some(hello) = &frame.hello {
            let is_new = receiving.greet(hello).map_err(Status::failed_precondition)?;
            if is_new {
                orphans = self.disown(peer, false);
            }
            let knows_us = hello.heard == peer.own[..];
            self.open(peer, stream, if knows_us { frame.received } else { 0 });
        } else {
            peer.sending.lock().acknowledge(stream, frame.received, clock::tick(clock::now()));
        }
        let mut ack = Ack::Soon;
        if frame.last == 0 || receiving.take(frame.last) {
            ack = self.take_items(inbound, peer, frame.items)?;
        }
        peer.sending.lock().note_received(receiving.received());
        if frame.is_announced {
            self.others.write().complete(peer.place);
        }
        if frame.interest != 0 && self.others.read().sum(peer.place) != frame.interest {
            return Err(Status::data_loss(
                "subscription updates were lost; the next stream will resend all subscriptions",
            ));
        }
        drop(receiving);
        for offered in orphans {
            inbound.offer_again(offered);
        }
        Ok(ack)
    }

    fn take_items(&self, inbound: &dyn Inbound, peer: &Arc<Peer>, items: Bytes) -> Result<Ack, Status> {
        let mut ack = Ack::Soon;
        let mut items = Reader::new(items, clock::now(), &self.epoch).peekable();
        while let Some(item) = items.next() {
            match item.map_err(|fault| Status::invalid_argument(fault.to_string()))? {
                Item::Publish(publish) => inbound.receive(publish, peer),
                Item::Settled { offer, is_taken } => {
                    // Release the lock first: re-offering takes it again.
                    let refused = self.offers.lock().settle(offer, is_taken);
                    if let Some(offered) = refused {
                        inbound.offer_again(offered);
                    }
                }
                Item::Notice(notice) => {
                    // Apply consecutive notices under one lock.
                    let mut others = self.others.write();
                    others.apply(peer.place, &notice);
                    while let Some(Ok(Item::Notice(notice))) = items.next_if(is_notice) {
                        others.apply(peer.place, &notice);
                    }
                    ack = Ack::Now;
                }
            }
        }
        Ok(ack)
    }

    /// Opens a stream, starting with an announcement of all local subscriptions.
    fn open(&self, peer: &Peer, stream: u64, received: u64) {
        self.others.write().begin(peer.place);
        let own = self.own.lock();
        let mut parts = VecDeque::new();
        let mut part = BytesMut::new();
        for notice in own.all() {
            wire::put_notice(&notice, &mut part);
            if part.len() >= PART_SIZE {
                parts.push_back(part.split().freeze());
            }
        }
        parts.push_back(part.freeze());
        let resent = peer.sending.lock().open(stream, received, Announcement { parts, sum: own.sum() });
        self.metrics.mesh.resent.inc_by(resent as u64);
    }

    /// Cleans up after the peer's process, or the whole node, has gone. Unacknowledged messages are lost,
    /// except those that can be offered to other owners, which are returned. Unsent items stay queued for the
    /// next process, unless `is_last`.
    fn disown(&self, peer: &Peer, is_last: bool) -> Vec<Offered> {
        peer.processes.fetch_add(1, Ordering::Relaxed);
        let forgotten = peer.sending.lock().forget(is_last);
        let (again, lost) = self.offers.lock().orphans(peer.place, &forgotten.unsent, is_last);
        self.metrics.mesh.lost[QoS::ExactlyOnce as usize].inc_by(lost as u64);
        for (lost, messages) in self.metrics.mesh.lost.iter().zip(forgotten.messages) {
            lost.inc_by(messages as u64);
        }
        again
    }

    /// Updates the set of peers. Returns the new ones, which the caller must serve.
    pub(crate) fn update(
        &self,
        inbound: &dyn Inbound,
        listed: &mut dyn Iterator<Item = &PeerRecord>,
    ) -> Vec<Arc<Peer>> {
        let (mut all, mut new) = (Vec::clone(&self.peers.load()), Vec::new());
        let listed: Vec<&PeerRecord> = listed.collect();
        let mut gone = Vec::new();
        for peer in &mut all {
            if peer.as_ref().is_some_and(|peer| !listed.contains(&&peer.listed)) {
                gone.extend(peer.take());
            }
        }
        for one in listed {
            if all.iter().flatten().any(|peer| peer.listed == *one) {
                continue;
            }
            let Some(place) = free_place(&mut all) else {
                tracing::error!(name = %one.name, "cannot link to a broker node: the limit is 254 peers");
                break;
            };
            let peer = Arc::new(Peer::new(one.clone(), place, self.queue_bytes_max));
            all[usize::from(place)] = Some(peer.clone());
            new.push(peer);
        }
        if gone.is_empty() && new.is_empty() {
            return new;
        }
        self.peers.store(Arc::new(all));
        for peer in gone {
            self.leave(inbound, &peer);
        }
        new
    }

    /// Removes a peer. Anything that it still sends is ignored.
    fn leave(&self, inbound: &dyn Inbound, peer: &Peer) {
        peer.gone.cancel();
        peer.end();
        self.others.write().forget(peer.place);
        for offered in self.disown(peer, true) {
            inbound.offer_again(offered);
        }
    }
}

/// Waits for all receivers, but no longer than `limit`.
fn within(limit: Duration, all: Vec<oneshot::Receiver<()>>) -> Option<Told> {
    if all.is_empty() {
        return None;
    }
    let wait = async move {
        for one in all {
            // An error means that the link has ended.
            let _ = one.await;
        }
    };
    Some(Box::pin(async move { _ = timeout(limit, wait).await }))
}

/// The result of routing a message through the mesh.
#[derive(Default)]
pub(crate) struct Sent {
    /// The number of peers that the message was sent to.
    pub(crate) nodes: usize,
    /// The groups for which an owner was found.
    pub(crate) groups: Vec<u64>,
    /// The number of those groups whose owner is this node.
    pub(crate) taken: u64,
    /// See [`PublishOutcome::room`](super::tenant_router::PublishOutcome::room).
    pub(crate) room: Option<Told>,
    /// Offers that did not fit in their owner's queue and must be offered again.
    pub(crate) refused: Vec<Offered>,
}

/// A destination node, and the recipients of the message on it.
struct Route {
    place: u8,
    is_for_all: bool,
    offers: Vec<Offer>,
}

impl Route {
    /// Finds or adds a route to a node that has room for one more offer.
    fn to(nodes: &mut Vec<Route>, place: u8) -> &mut Route {
        let has_room = |route: &Route| route.place == place && route.offers.len() < OFFERS_MAX;
        let index = nodes.iter().position(has_room).unwrap_or_else(|| {
            nodes.push(Route { place, is_for_all: false, offers: Vec::new() });
            nodes.len() - 1
        });
        &mut nodes[index]
    }
}

fn is_notice(item: &Result<Item, wire::Fault>) -> bool {
    matches!(item, Ok(Item::Notice(_)))
}

/// Returns the first free slot. The slots of this node and of the message log are reserved.
fn free_place(all: &mut Vec<Option<Arc<Peer>>>) -> Option<u8> {
    let free = (1..KEPT).find(|place| all.get(usize::from(*place)).is_none_or(Option::is_none))?;
    if all.len() <= usize::from(free) {
        all.resize(usize::from(free) + 1, None);
    }
    Some(free)
}
