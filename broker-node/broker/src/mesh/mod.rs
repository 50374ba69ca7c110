//! The mesh, which carries messages between broker nodes.
//!
//! Each node has a link to every other node that the control plane lists. A link carries, in a single order,
//! the messages that the peer's clients subscribe to and the subscriptions of local clients. So once a SUBACK
//! is sent, the client receives everything published afterwards on any node with a live link.
//!
//! - [`outbox`] and [`link`] queue outgoing items and track acknowledgements.
//! - [`inbox`] queues incoming messages, so that tenants take turns.
//! - [`wire`] defines the encoding.
//! - [`Mesh`] tells the router which nodes want a message and which must learn of a subscription.
//! - [`owners`] decides who gets the messages of shared subscriptions.
//! - [`member_qos`] announces the QoS at which their members receive them.
//! - [`gateway`] connects and accepts, and [`driver`] reads the streams.

mod capacity;
mod driver;
mod gateway;
mod inbox;
mod link;
mod log_interest;
mod member_qos;
mod offers;
mod outbox;
mod owners;
mod peer;
mod receipt;
#[cfg(test)]
mod tests;
mod tls;
mod wire;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard, RwLock};
use revoq_credentials::{Fingerprint, NodeId, Peer as PeerRecord, TenantName};
use revoq_message::Message;
use revoq_message_log::Position;
use revoq_mqtt::{QoS, Topic, TopicFilter};
use revoq_proto::v1::MeshFrame;
use revoq_routing::{
    HashSeeds, InterestNotice, MemberSelectionInput, OwnInterest, PeerInterest, QosClasses,
    SharedSubscriptionStrategy, stable_hash,
};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::Status;

use crate::clock::{self, ClusterEpoch};
use crate::metrics::Metrics;
use crate::pool::Tenancy;
pub(crate) use capacity::must_wait;
pub(crate) use gateway::{MeshGateway, MeshGatewayDependencies};
use inbox::{MeshInbox, ReceivedFrame};
use link::InterestAnnouncement;
use log_interest::LOG_SLOT;
pub(crate) use log_interest::{log_filter_notice, log_group_notice};
use member_qos::GroupMarker;
pub(crate) use member_qos::SubscriptionInterest;
pub(crate) use offers::OfferedMessage;
use offers::OutstandingOffers;
pub(crate) use outbox::{ForwardedMessage, OutboxLimit, SharedSubscriptionOffer, TrafficReport};
use outbox::{MeshItem, OFFERS_MAX, OfferId};
pub(crate) use owners::{GroupOwners, GroupStoreResponse, NewOwner, SharedSubscriptionStore};
pub(crate) use peer::MeshPeer;
pub(crate) use receipt::{OfferReceipt, PeerProcess};
pub(crate) use tls::MeshCredentials;
use wire::MeshItemDecoder;

/// This node's slot in the interest table.
const LOCAL_SLOT: u8 = 0;
/// The maximum number of a peer's filters, and of its shared subscriptions. If a tenant's filters do not fit,
/// the peer receives all of that tenant's messages. Members of further shared subscriptions receive only the
/// messages of their own node.
pub(crate) const ANNOUNCED_MAX: usize = 10_000_000; // limit: mesh
/// The approximate size of one part of an announcement, in bytes.
const PART_SIZE: usize = 64 * 1024;
/// A peer that has not acknowledged a subscription or a flush within this time is treated as having no link,
/// so SUBACK is sent anyway.
const INTEREST_ACK_TIMEOUT: Duration = Duration::from_millis(250); // limit: mesh
/// The longest that a publisher waits for a slow peer, once the queue for that peer is a quarter full.
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_millis(250); // limit: mesh
/// The longest that a stopping node waits for its peers to acknowledge its last messages.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The number of one client's filters after which other clients may change this node's interest.
const FILTERS_PER_LOCK: usize = 256;

/// Handles messages and refused offers from other nodes.
pub(crate) trait MeshInboundHandler: Send + Sync {
    /// Delivers a message to local clients.
    fn receive(&self, publish: ForwardedMessage, from: PeerProcess<'_>);
    /// Charges another node's traffic to a tenant's rate quota.
    fn handle_report(&self, report: &TrafficReport);
    /// Re-offers a message that a shared subscription on another node did not accept.
    fn offer_again(&self, offered: OfferedMessage);
}

/// This node's peers and their interest.
pub(crate) struct Mesh {
    node: NodeId,
    strategy: SharedSubscriptionStrategy,
    outbox_limit: OutboxLimit,
    /// Locked while peers are notified of a change, so that a link that is opening misses nothing.
    own: Mutex<OwnInterest>,
    others: RwLock<PeerInterest>,
    /// Whether `others` has only a part of the log's announcement.
    is_log_announcing: AtomicBool,
    /// Indexed by slot in the interest table.
    peers: ArcSwap<Vec<Option<Arc<MeshPeer>>>>,
    offers: Mutex<OutstandingOffers>,
    /// The log position of the latest retained message that was delivered to local clients.
    retained: AtomicU64,
    epoch: ClusterEpoch,
    created: tokio::time::Instant,
    group_store: OnceLock<Weak<dyn SharedSubscriptionStore>>,
    metrics: Arc<Metrics>,
}

/// Resolves when other nodes have caught up enough for the client to get its response.
pub(crate) type PeerAckFuture = BoxFuture<'static, ()>;

/// A tenant's name, and the hash that identifies it in the interest table.
pub(crate) struct HashedTenantName {
    pub(crate) name: TenantName,
    /// [`stable_hash`] of the name.
    pub(crate) key: u64,
}

impl HashedTenantName {
    pub(crate) fn new(name: TenantName) -> HashedTenantName {
        let key = stable_hash(name.as_str().as_bytes());
        HashedTenantName { name, key }
    }
}

/// When an acknowledgement is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum AckUrgency {
    Soon,
    /// The peer is waiting for it.
    Now,
}

impl Mesh {
    pub(crate) fn new(
        node: NodeId,
        strategy: SharedSubscriptionStrategy,
        outbox_limit: OutboxLimit,
        epoch: ClusterEpoch,
        metrics: Arc<Metrics>,
    ) -> Mesh {
        let keys = HashSeeds::from(rand::random::<[u64; 4]>());
        Mesh {
            node,
            strategy,
            offers: Mutex::new(OutstandingOffers::new(outbox_limit.tenancy.clone())),
            outbox_limit,
            own: Mutex::new(OwnInterest::new(keys)),
            others: RwLock::new(PeerInterest::new(keys, ANNOUNCED_MAX)),
            is_log_announcing: AtomicBool::new(false),
            peers: ArcSwap::default(),
            retained: AtomicU64::new(0),
            epoch,
            created: tokio::time::Instant::now(),
            group_store: OnceLock::new(),
            metrics,
        }
    }

    /// Whether the cluster has several tenants.
    #[inline]
    pub(crate) fn tenancy(&self) -> &Tenancy {
        &self.outbox_limit.tenancy
    }

    /// Returns the peer whose certificate has this fingerprint.
    fn peer_by_fingerprint(&self, fingerprint: &Fingerprint) -> Option<Arc<MeshPeer>> {
        self.peers.load().iter().flatten().find(|peer| peer.listed.fingerprint == *fingerprint).cloned()
    }

    /// Resolves when all linked peers have acknowledged everything sent so far.
    pub(crate) async fn until_all_acked(&self) {
        let peers = self.peers.load_full();
        let acks = peers.iter().flatten().filter_map(|peer| peer.sending.lock().until_all_acked()).collect();
        if let Some(acks) = wait_all(SHUTDOWN_TIMEOUT, acks) {
            acks.await;
        }
    }

    /// Resolves when every linked peer has passed the messages sent so far to its clients. Anything that
    /// any node publishes afterwards follows them.
    pub(crate) fn flush(&self) -> Option<PeerAckFuture> {
        let acks =
            self.peers.load().iter().flatten().filter_map(|peer| peer.sending.lock().flush()).collect();
        wait_all(INTEREST_ACK_TIMEOUT, acks)
    }

    /// Sends reports to every linked peer.
    pub(crate) fn report_traffic(&self, reports: &[TrafficReport]) {
        for peer in self.peers.load().iter().flatten() {
            peer.sending.lock().report(reports);
        }
    }

    /// Returns the ids of peers that have no link.
    pub(crate) fn unlinked_peers(&self) -> Vec<u64> {
        let peers = self.peers.load();
        let missing = peers.iter().flatten().filter(|peer| !peer.sending.lock().is_open());
        missing.map(|peer| peer.listed.node.0).collect()
    }

    /// Updates the gauges.
    pub(crate) fn update_metrics(&self) {
        let mut links = 0;
        let mut queued = 0;
        let mut bytes = 0;
        for peer in self.peers.load().iter().flatten() {
            let sending = peer.sending.lock();
            let (items, item_bytes) = sending.backlog();
            links += u64::from(sending.is_open());
            queued += items as u64;
            bytes += item_bytes as u64;
        }
        let metrics = &self.metrics.mesh;
        metrics.links.set(links);
        metrics.queued.set(queued);
        metrics.queued_bytes.set(bytes);
        metrics.filter_bytes.set(self.others.read().table_bytes() as u64);
    }

    /// Whether there is no other node.
    fn is_alone(&self) -> bool {
        self.peers.load().iter().all(Option::is_none)
    }

    /// Announces the subscriptions of a connected local client to other nodes. The SUBACK must wait for the
    /// returned future, if any: until it resolves, messages published on other nodes may be missed.
    pub(crate) fn subscribe<'a>(
        &self,
        tenant: u64,
        filters: impl Iterator<Item = (&'a TopicFilter, SubscriptionInterest)>,
    ) -> Option<PeerAckFuture> {
        let mut own = self.own.lock();
        for (count, (filter, interest)) in (1..).zip(filters) {
            share_lock(&mut own, count);
            // The marker comes first, so that no peer offers messages to a member whose QoS it does not know.
            if let Some((key, class)) = interest.marker(tenant, filter)
                && let Some(notice) = own.change_filter(key, QosClasses::NOTHING, class)
            {
                self.broadcast_notice(notice, own.checksum());
            }
            if let Some(notice) = own.add(tenant, filter, interest.classes) {
                self.broadcast_notice(notice, own.checksum());
            }
        }
        drop(own);
        // Wait even if nothing changed: another client's notices may still be in flight.
        let peers = self.peers.load();
        let acks: Vec<_> =
            peers.iter().flatten().filter_map(|peer| peer.sending.lock().until_interest_acked()).collect();
        wait_all(INTEREST_ACK_TIMEOUT, acks)
    }

    /// Whether a connected client of a peer, or a connected member of a shared subscription, subscribes to a topic.
    pub(crate) fn has_connected_subscriber(&self, tenant: &HashedTenantName, topic: &Topic) -> bool {
        // Every connected client wants QoS 0 from the mesh, even if its other messages come from the log.
        let others = self.others.read();
        let qos = QoS::AtMostOnce;
        let mut found = false;
        others.each_node(tenant.key, topic, qos, |slot| found |= slot != LOG_SLOT);
        others.each_group(tenant.key, topic, |group| found |= group.owners(qos).any(|slot| slot != LOG_SLOT));
        found
    }

    /// Reverts one [`Mesh::subscribe`].
    pub(crate) fn unsubscribe<'a>(
        &self,
        tenant: u64,
        filters: impl Iterator<Item = (&'a TopicFilter, SubscriptionInterest)>,
    ) {
        let mut own = self.own.lock();
        for (count, (filter, interest)) in (1..).zip(filters) {
            share_lock(&mut own, count);
            if let Some(notice) = own.remove(tenant, filter, interest.classes) {
                self.broadcast_notice(notice, own.checksum());
            }
            if let Some((key, class)) = interest.marker(tenant, filter)
                && let Some(notice) = own.change_filter(key, class, QosClasses::NOTHING)
            {
                self.broadcast_notice(notice, own.checksum());
            }
        }
    }

    fn broadcast_notice(&self, notice: InterestNotice, sum: u64) {
        if let InterestNotice::Group { .. } = notice {
            self.others.write().apply(LOCAL_SLOT, &notice);
        }
        for peer in self.peers.load().iter().flatten() {
            peer.sending.lock().notify(&notice, sum);
        }
    }

    /// Sends a message to every peer with a matching subscriber, and offers it to the nodes among `owners`.
    /// Without `owners`, it selects a node for each shared subscription. `offer_locally` offers the message to a
    /// group's local members. For the position, see [`ForwardedMessage`].
    pub(crate) fn publish(
        &self,
        tenant_key: &HashedTenantName,
        message: &Arc<Message>,
        position: Position,
        owners: Option<GroupOwners>,
        draw: MemberSelectionInput,
        offer_locally: impl Fn(u64) -> bool,
    ) -> ForwardOutcome {
        let mut nodes = Vec::new();
        let mut sent = ForwardOutcome::default();
        let owners = if self.is_alone() {
            owners.unwrap_or_default()
        } else {
            let others = self.others.read();
            others.each_node(tenant_key.key, message.topic(), message.qos(), |slot| {
                if slot != LOG_SLOT {
                    nodes.push(PeerRoute { slot, is_for_non_shared: true, offers: Vec::new() });
                }
            });
            owners.unwrap_or_else(|| self.first_owners(&others, tenant_key, message, draw, false))
        };
        for (group, slot) in owners.of_nodes() {
            let publisher = draw.publisher;
            let offered = || {
                let tenant = tenant_key.name.clone();
                let message = message.clone();
                OfferedMessage { tenant, message, group, publisher, tried: vec![slot] }
            };
            if slot != LOCAL_SLOT {
                let offer = match message.qos() {
                    QoS::AtMostOnce => SharedSubscriptionOffer { group, publisher, id: OfferId::default() },
                    QoS::AtLeastOnce | QoS::ExactlyOnce => self.record_offer(slot, offered()),
                };
                PeerRoute::to(&mut nodes, slot).offers.push(offer);
            } else if offer_locally(group) {
                sent.taken += 1;
            } else {
                sent.refused.push(offered());
            }
        }
        let mut room = Vec::new();
        for PeerRoute { slot, is_for_non_shared, offers } in nodes {
            let tenant = tenant_key.name.clone();
            let message = message.clone();
            let publish = ForwardedMessage { tenant, message, is_for_non_shared, offers, position };
            if let Some(until) = self.send(slot, &publish, &mut sent.refused) {
                sent.nodes += 1;
                room.extend(until);
            }
        }
        ForwardOutcome { owners, room: wait_all(BACKPRESSURE_TIMEOUT, room), ..sent }
    }

    /// Records an offer to the peer in `slot`, which is the last in `offered.tried`.
    fn record_offer(&self, slot: u8, offered: OfferedMessage) -> SharedSubscriptionOffer {
        if offered.message.qos() != QoS::ExactlyOnce {
            return self.offers.lock().add(offered, None);
        }
        let marker = GroupMarker::of(&offered.tenant, offered.group);
        // The table stays locked, so that the notice of a new member at QoS 2 finds this offer.
        let others = self.others.read();
        let downgraded = marker.is_downgraded_by(&others, slot).then_some((slot, marker));
        self.offers.lock().add(offered, downgraded)
    }

    /// Enqueues a message for a peer, and returns what its publisher should wait for. If the peer is gone or its
    /// queue is full, returns `None` and adds the message's offers to `refused`.
    fn send(
        &self,
        slot: u8,
        publish: &ForwardedMessage,
        refused: &mut Vec<OfferedMessage>,
    ) -> Option<Option<oneshot::Receiver<()>>> {
        // The offers are already recorded, so a later removal of the peer finds them.
        if let Some(Some(peer)) = self.peers.load().get(usize::from(slot)) {
            let sent = peer.sending.lock().publish(publish, &self.epoch, || clock::tick(clock::now()));
            if let Ok(room) = sent {
                return Some(room);
            }
            self.metrics.mesh.lost[publish.message.qos() as usize].inc();
        }
        let mut open = self.offers.lock();
        refused.extend(publish.offers.iter().filter_map(|offer| open.settle(offer.id, false)));
        None
    }

    /// Handles an incoming frame. Its messages wait for [`Mesh::deliver`], and so does its acknowledgement.
    /// `start_delivery` gets each tenant for which that must now be called.
    fn receive(
        &self,
        inbound: &dyn MeshInboundHandler,
        peer: &Arc<MeshPeer>,
        stream: u64,
        frame: MeshFrame,
        start_delivery: impl FnMut(TenantName),
    ) -> Result<(), Status> {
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
            let is_new = receiving.handle_hello(hello).map_err(Status::failed_precondition)?;
            if is_new {
                self.count_lost(receiving.inbox.discard());
                orphans = self.discard_peer_state(peer, false);
            }
            let knows_us = hello.heard == peer.own[..];
            self.open(peer, stream, if knows_us { frame.received } else { 0 });
        } else {
            peer.sending.lock().acknowledge(stream, frame.received, clock::tick(clock::now()));
        }
        let mut started = Vec::new();
        let mut handled = Ok(());
        if !frame.items.is_empty() && (frame.last == 0 || receiving.record_received(frame.last)) {
            let mut received = ReceivedFrame::new(frame.last, frame.items.len());
            // The messages before an invalid item are delivered, and the frame is acknowledged, because it would be no
            // better when resent.
            handled = self.handle_items(inbound, peer, frame.items, &mut received);
            started = receiving.inbox.push(received);
        }
        acknowledge_delivered(peer, &mut receiving.inbox);
        started.into_iter().for_each(start_delivery);
        handled?;
        if frame.is_announced {
            self.others.write().complete_resync(peer.slot);
        }
        if frame.interest != 0 && self.others.read().checksum(peer.slot) != frame.interest {
            return Err(Status::data_loss(
                "subscription updates were lost; the next stream will resend all subscriptions",
            ));
        }
        drop(receiving);
        for offered in orphans {
            inbound.offer_again(offered);
        }
        Ok(())
    }

    /// Delivers a tenant's messages from a peer: at least one, and then until `must_yield`. Returns whether any are left.
    fn deliver(
        &self,
        inbound: &dyn MeshInboundHandler,
        peer: &Arc<MeshPeer>,
        tenant: &TenantName,
        must_yield: impl Fn() -> bool,
    ) -> bool {
        let mut receiving = peer.receiving.lock();
        let mut has_more = false;
        while let Some(mut run) = receiving.inbox.take(tenant) {
            let from = PeerProcess { peer, process: peer.process() };
            // The link goes on reading, and other tenants deliver, however long a message takes.
            let is_over = MutexGuard::unlocked(&mut receiving, || {
                run.messages.by_ref().any(|publish| {
                    inbound.receive(publish, from);
                    must_yield()
                })
            });
            if let Err(rest) = receiving.inbox.put_back(tenant, run) {
                self.count_lost(rest.messages);
                break;
            }
            if is_over {
                has_more = receiving.inbox.has_messages(tenant);
                break;
            }
        }
        let inbox = &mut receiving.inbox;
        acknowledge_delivered(peer, inbox);
        if self.has_room(inbox) {
            peer.has_room.notify_one();
        }
        has_more
    }

    /// Whether another frame may be read. An inbox may use as much memory as an outbox.
    fn has_room(&self, inbox: &MeshInbox) -> bool {
        inbox.backlog().is_none_or(|bytes| bytes < self.outbox_limit.bytes_max)
    }

    /// Counts the undelivered messages of a peer's process that has gone. They were never acknowledged.
    fn count_lost(&self, messages: impl Iterator<Item = ForwardedMessage>) {
        for publish in messages {
            self.metrics.mesh.lost[publish.message.qos() as usize].inc();
        }
    }

    /// Adds a frame's messages to `received`, and handles its other items, which do not depend on them.
    fn handle_items(
        &self,
        inbound: &dyn MeshInboundHandler,
        peer: &Arc<MeshPeer>,
        items: Bytes,
        received: &mut ReceivedFrame,
    ) -> Result<(), Status> {
        let mut items = MeshItemDecoder::new(items, clock::now(), &self.epoch).peekable();
        while let Some(item) = items.next() {
            match item.map_err(|error| Status::invalid_argument(error.to_string()))? {
                MeshItem::Publish(publish) => received.push(publish),
                MeshItem::Traffic(report) => inbound.handle_report(&report),
                MeshItem::Settled { offer, is_taken } => {
                    // Release the lock first: re-offering takes it again.
                    let refused = self.offers.lock().settle(offer, is_taken);
                    if let Some(offered) = refused {
                        inbound.offer_again(offered);
                    }
                }
                MeshItem::Notice(notice) => {
                    // Apply consecutive notices under one lock.
                    let mut others = self.others.write();
                    self.apply_notice(&mut others, peer.slot, &notice);
                    while let Some(Ok(MeshItem::Notice(notice))) = items.next_if(is_notice) {
                        self.apply_notice(&mut others, peer.slot, &notice);
                    }
                    received.urgency = AckUrgency::Now;
                }
            }
        }
        Ok(())
    }

    fn apply_notice(&self, others: &mut PeerInterest, slot: u8, notice: &InterestNotice) {
        others.apply(slot, notice);
        if let Some(marker) = GroupMarker::with_qos_2_members(notice) {
            self.offers.lock().revoke_downgrades((slot, marker));
        }
    }

    /// Opens a stream, starting with an announcement of all local subscriptions.
    fn open(&self, peer: &MeshPeer, stream: u64, received: u64) {
        self.others.write().begin_resync(peer.slot);
        let own = self.own.lock();
        let mut parts = VecDeque::new();
        let mut part = BytesMut::new();
        for notice in own.snapshot() {
            wire::put_notice(&notice, &mut part);
            if part.len() >= PART_SIZE {
                parts.push_back(part.split().freeze());
            }
        }
        parts.push_back(part.freeze());
        let resent =
            peer.sending.lock().open(stream, received, InterestAnnouncement { parts, sum: own.checksum() });
        self.metrics.mesh.resent.inc_by(resent as u64);
    }

    /// Cleans up after the peer's process, or the whole node, has gone. Returns the unacknowledged messages
    /// that can be offered to other owners. The other unacknowledged messages are lost. Unsent items stay
    /// queued for the next process, unless `is_last`.
    fn discard_peer_state(&self, peer: &MeshPeer, is_last: bool) -> Vec<OfferedMessage> {
        peer.processes.fetch_add(1, Ordering::Relaxed);
        let discarded = peer.sending.lock().discard(is_last);
        let (again, lost) = self.offers.lock().take_orphans(peer.slot, &discarded.unsent, is_last);
        self.metrics.mesh.lost[QoS::ExactlyOnce as usize].inc_by(lost as u64);
        for (lost, messages) in self.metrics.mesh.lost.iter().zip(discarded.messages) {
            lost.inc_by(messages as u64);
        }
        again
    }

    /// Updates the set of peers. Returns the new ones, which the caller must serve.
    pub(crate) fn update(
        &self,
        inbound: &dyn MeshInboundHandler,
        listed: &mut dyn Iterator<Item = &PeerRecord>,
    ) -> Vec<Arc<MeshPeer>> {
        let mut all = Vec::clone(&self.peers.load());
        let mut new = Vec::new();
        let mut listed: BTreeMap<NodeId, &PeerRecord> = listed.map(|one| (one.node, one)).collect();
        let mut gone = Vec::new();
        for peer in &mut all {
            let Some(known) = peer else { continue };
            if listed.get(&known.listed.node) == Some(&&known.listed) {
                listed.remove(&known.listed.node);
            } else {
                gone.extend(peer.take());
            }
        }
        for one in listed.into_values() {
            let Some(slot) = free_slot(&mut all) else {
                tracing::error!(name = %one.name, "cannot link to a broker node: the limit is 254 peers");
                break;
            };
            let peer = Arc::new(MeshPeer::new(one.clone(), slot, self.outbox_limit.clone()));
            all[usize::from(slot)] = Some(peer.clone());
            new.push(peer);
        }
        if gone.is_empty() && new.is_empty() {
            return new;
        }
        self.peers.store(Arc::new(all));
        for peer in gone {
            self.remove_peer(inbound, &peer);
        }
        new
    }

    /// Removes a peer. Anything that it still sends is ignored.
    fn remove_peer(&self, inbound: &dyn MeshInboundHandler, peer: &MeshPeer) {
        peer.gone.cancel();
        peer.end_stream();
        self.count_lost(peer.receiving.lock().inbox.discard());
        self.others.write().remove_node(peer.slot);
        for offered in self.discard_peer_state(peer, true) {
            inbound.offer_again(offered);
        }
    }
}

/// Makes the next frame to a peer acknowledge what has been delivered, and sends one now if the peer waits for it.
fn acknowledge_delivered(peer: &MeshPeer, inbox: &mut MeshInbox) {
    let urgency = inbox.complete_frames();
    let mut sending = peer.sending.lock();
    sending.record_received(inbox.completed());
    if urgency == Some(AckUrgency::Now) {
        sending.schedule_frame();
    }
}

/// Lets waiting threads have the lock that all tenants share, after a client has held it for `filters` filters.
fn share_lock(own: &mut MutexGuard<'_, OwnInterest>, filters: usize) {
    if filters.is_multiple_of(FILTERS_PER_LOCK) {
        MutexGuard::bump(own);
    }
}

/// Waits for all receivers, but no longer than `limit`.
fn wait_all(limit: Duration, all: Vec<oneshot::Receiver<()>>) -> Option<PeerAckFuture> {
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
pub(crate) struct ForwardOutcome {
    /// The number of peers that the message was sent to.
    pub(crate) nodes: usize,
    pub(crate) owners: GroupOwners,
    /// The number of groups in which a local member accepted the message.
    pub(crate) taken: u64,
    /// See the router's `PublishOutcome::room`.
    pub(crate) room: Option<PeerAckFuture>,
    /// The offers that their first owner refused. The caller must [hand them over](Mesh::hand_over).
    pub(crate) refused: Vec<OfferedMessage>,
}

/// A destination node, and the recipients of the message on it.
struct PeerRoute {
    slot: u8,
    is_for_non_shared: bool,
    offers: Vec<SharedSubscriptionOffer>,
}

impl PeerRoute {
    /// Finds or adds a route to a node that has room for one more offer.
    fn to(nodes: &mut Vec<PeerRoute>, slot: u8) -> &mut PeerRoute {
        let last = nodes.iter().rposition(|route| route.slot == slot);
        let index = last.filter(|last| nodes[*last].offers.len() < OFFERS_MAX).unwrap_or_else(|| {
            nodes.push(PeerRoute { slot, is_for_non_shared: false, offers: Vec::new() });
            nodes.len() - 1
        });
        &mut nodes[index]
    }
}

fn is_notice(item: &Result<MeshItem, wire::DecodeError>) -> bool {
    matches!(item, Ok(MeshItem::Notice(_)))
}

/// Returns the first free slot. The slots of this node and of the message log are reserved.
fn free_slot(all: &mut Vec<Option<Arc<MeshPeer>>>) -> Option<u8> {
    let free = (1..LOG_SLOT).find(|slot| all.get(usize::from(*slot)).is_none_or(Option::is_none))?;
    if all.len() <= usize::from(free) {
        all.resize(usize::from(free) + 1, None);
    }
    Some(free)
}
