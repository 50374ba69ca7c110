//! The queue of items for one peer. An item stays queued until the peer acknowledges it.
//!
//! While the link is slower than the publishers, the message of a tenant with a small part of the backlog overtakes
//! the unsent items of other tenants. It never overtakes a message or a notice of its own tenant.

use std::collections::{HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use revoq_credentials::TenantName;
use revoq_message::Message;
use revoq_message_log::Position;
use revoq_mqtt::QoS;
use revoq_overload::{Share, Traffic};
use revoq_routing::{InterestNotice, stable_hash};

use super::wire::MeshItemEncoder;
use crate::clock::ClusterEpoch;
use crate::pool::{Holdings, Tenancy};

/// The maximum number of items queued for one peer. QoS 0 messages may use only half. Further messages are
/// lost, and counted in `mesh_lost_messages_total`.
///
/// The byte limit is not enough, because small messages cost the peer more than their size suggests.
const ITEMS_MAX: usize = 200_000; // limit: mesh
/// The maximum batch size in bytes, unless a single item is larger. Large enough to amortize the cost of a
/// frame, and small enough that the first item does not wait long for the last item.
const BATCH_SIZE: usize = 64 * 1024;
/// The number of messages that may be inserted before one batch. This many item numbers are left unused for them.
const OVERTAKERS_PER_BATCH: u64 = 64;
/// The number of unsent batches among which such a message looks for a place.
const OVERTAKING_SEARCH: usize = 256;
/// The maximum number of offers per message, so that no frame exceeds the peer's size limit.
pub(super) const OFFERS_MAX: usize = 255;

/// An item sent over a link.
#[derive(Clone, Debug)]
pub(super) enum MeshItem {
    /// A message for the other node's clients.
    Publish(ForwardedMessage),
    /// A change in the subscriptions of this node's clients.
    Notice(InterestNotice),
    /// The outcome of an offer that the peer made to a group.
    Settled {
        offer: OfferId,
        is_taken: bool,
    },
    Traffic(TrafficReport),
}

/// A node's traffic since its last report, for a tenant that has a rate quota.
#[derive(Clone, Debug)]
pub(crate) struct TrafficReport {
    pub(crate) tenant: TenantName,
    pub(crate) traffic: Traffic,
    /// How long the node's publishers must still wait for the tenant's debt. 0 if none is waiting.
    pub(crate) debt_ms: u16,
}

/// A message and its recipients on the peer.
#[derive(Clone, Debug)]
pub(crate) struct ForwardedMessage {
    pub(crate) tenant: TenantName,
    pub(crate) message: Arc<Message>,
    /// Whether the message is for non-shared subscriptions too, and not only for groups.
    pub(crate) is_for_non_shared: bool,
    /// The shared subscriptions that should deliver it to a member on the peer. At most [`OFFERS_MAX`].
    pub(crate) offers: Vec<SharedSubscriptionOffer>,
    /// The message's position in the message log if it is retained there, and otherwise [`Position::START`].
    pub(crate) position: Position,
}

/// Identifies an offer on the node that made it. Zero means that no response is wanted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct OfferId(pub(super) u64);

/// A message that is offered to a shared subscription on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SharedSubscriptionOffer {
    /// [`Group::id`](revoq_routing::Group::id).
    pub(crate) group: u64,
    /// [`MemberSelectionInput::publisher`](revoq_routing::MemberSelectionInput::publisher).
    pub(crate) publisher: u64,
    /// Echoed in the [`MeshItem::Settled`] response.
    pub(crate) id: OfferId,
}

/// A summary of the items that were queued for a peer process that has exited.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct DiscardedMeshItems {
    /// The number of discarded messages for non-shared subscriptions, by QoS.
    pub(super) messages: [usize; 3],
    /// Offers that were never sent, so no client of the peer can have received them.
    pub(super) unsent: HashSet<OfferId>,
}

/// The limit of each outbox.
#[derive(Clone, Debug, Default)]
pub(crate) struct OutboxLimit {
    /// The maximum number of queued bytes. QoS 0 messages may use only half.
    pub(crate) bytes_max: usize,
    pub(crate) tenancy: Tenancy,
}

#[cfg(test)]
impl OutboxLimit {
    pub(super) fn of_one_tenant(bytes_max: usize) -> OutboxLimit {
        OutboxLimit { bytes_max, tenancy: Tenancy::default() }
    }
}

/// The queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OutboxFull;

/// An ordered queue of items with increasing numbers. Items stay until the peer acknowledges them, so a new
/// stream resumes where the previous one ended.
///
/// Items are stored encoded, in batches, because a message would keep alive the whole read buffer that it
/// arrived in.
#[derive(Debug, Default)]
pub(super) struct MeshOutbox {
    limit: OutboxLimit,
    /// The [weight](MeshOutbox::weight) of each tenant's messages. Nothing is counted in a cluster with one tenant.
    weights: Holdings,
    batches: VecDeque<FrameBatch>,
    /// The number of batches at the front that were sent on the current stream.
    sent: usize,
    /// The batch that is being filled.
    open: UnfinishedFrameBatch,
    /// The number of the last item.
    last: u64,
    /// The number of each tenant's last message or notice, by the [`stable_hash`] of its name.
    last_of_tenant: HashMap<u64, u64>,
    /// The number of the last such item that was queued while the cluster had one tenant.
    last_unshared: u64,
    /// The number of queued items. `bytes` is their size.
    items: usize,
    bytes: usize,
}

/// The items of one frame.
#[derive(Debug)]
struct FrameBatch {
    bytes: Bytes,
    last: u64,
    content: FrameBatchSummary,
    /// Whether it was sent on any stream, so that the peer may have it.
    was_sent: bool,
}

#[derive(Debug, Default)]
struct UnfinishedFrameBatch {
    writer: MeshItemEncoder,
    content: FrameBatchSummary,
}

#[derive(Debug, Default)]
struct FrameBatchSummary {
    items: usize,
    /// The number of messages for non-shared subscriptions, by QoS.
    messages: [usize; 3],
    /// The weight of each run of messages from one tenant.
    weights: Vec<(Share, usize)>,
    /// The offers that expect a response.
    offers: Vec<OfferId>,
    /// Whether the batch holds subscription notices. They never share a batch with other items.
    is_interest: bool,
    /// The item numbers just before the batch that are still free for overtaking messages.
    unused: Range<u64>,
}

impl FrameBatchSummary {
    fn add_message(&mut self, publish: &ForwardedMessage, share: Option<Share>, weight: usize) {
        match (share, self.weights.last_mut()) {
            (None, _) => {}
            (Some(share), Some((last, run))) if *last == share => *run += weight,
            (Some(share), _) => self.weights.push((share, weight)),
        }
        self.messages[publish.message.qos() as usize] += usize::from(publish.is_for_non_shared);
        self.offers
            .extend(publish.offers.iter().map(|offer| offer.id).filter(|id| *id != OfferId::default()));
    }
}

impl MeshOutbox {
    pub(super) fn new(limit: OutboxLimit) -> MeshOutbox {
        MeshOutbox { limit, ..MeshOutbox::default() }
    }

    /// Enqueues a message, if there is room for its tenant and QoS.
    pub(super) fn publish(
        &mut self,
        publish: &ForwardedMessage,
        epoch: &ClusterEpoch,
    ) -> Result<(), OutboxFull> {
        let qos = publish.message.qos();
        let size = publish.message.size() + size_of_val(&publish.offers[..]);
        let share = self.limit.tenancy.is_shared().then(|| Share::of(&publish.tenant));
        if self.items > 0 && !self.has_room(share, qos, size) {
            return Err(OutboxFull);
        }
        let tenant = share.map(|_| stable_hash(publish.tenant.as_str().as_bytes()));
        let may_overtake = |share| size <= BATCH_SIZE && self.weights.is_below_average(&share);
        let place =
            tenant.filter(|_| share.is_some_and(may_overtake)).and_then(|tenant| self.early_place(tenant));
        let before = self.bytes;
        let number = match place {
            Some(index) => self.insert(index, |writer| writer.put_message(publish, epoch)),
            None => self.add(false, size, |writer| writer.put_message(publish, epoch)),
        };
        self.record_last(tenant, number);
        let weight = self.weight(self.bytes - before);
        share.into_iter().for_each(|share| self.weights.add(share, weight));
        let content = place.map_or(&mut self.open.content, |index| &mut self.batches[index].content);
        content.add_message(publish, share, weight);
        Ok(())
    }

    /// Returns the index of the first batch that a tenant's next message may overtake.
    fn early_place(&self, tenant: u64) -> Option<usize> {
        let after = self.last_of_tenant.get(&tenant).copied().unwrap_or(0).max(self.last_unshared);
        let mut unsent = self.batches.range(self.sent..).take(OVERTAKING_SEARCH);
        let has_place = |FrameBatch { content, was_sent, .. }: &FrameBatch| {
            !was_sent && !content.unused.is_empty() && content.unused.start > after
        };
        Some(self.sent + unsent.position(has_place)?)
    }

    /// Inserts a batch with one item at an [early place](MeshOutbox::early_place), and returns the item's number.
    fn insert(&mut self, index: usize, write: impl FnOnce(&mut MeshItemEncoder)) -> u64 {
        let last = self.batches[index].content.unused.next().expect("the place has an unused number");
        let mut writer = MeshItemEncoder::default();
        write(&mut writer);
        self.bytes += writer.len();
        self.items += 1;
        let content = FrameBatchSummary { items: 1, ..FrameBatchSummary::default() };
        self.batches.insert(index, FrameBatch { bytes: writer.finish(), last, content, was_sent: false });
        last
    }

    /// Records an item that later messages of its tenant must follow. `tenant` is `None` in a cluster with one.
    fn record_last(&mut self, tenant: Option<u64>, number: u64) {
        match tenant {
            Some(tenant) => _ = self.last_of_tenant.insert(tenant, number),
            None => self.last_unshared = number,
        }
    }

    /// `share` is `None` in a cluster with one tenant.
    fn has_room(&self, share: Option<Share>, qos: QoS, size: usize) -> bool {
        let OutboxLimit { bytes_max, tenancy } = &self.limit;
        let fits_in = |part: usize| self.bytes + size <= bytes_max / part && self.items < ITEMS_MAX / part;
        let Some(share) = share else { return fits_in(if qos == QoS::AtMostOnce { 2 } else { 1 }) };
        let weight = self.weight(size);
        // At QoS 0, the tenant's messages count twice.
        let amount = if qos == QoS::AtMostOnce { self.weights.of(&share) + 2 * weight } else { weight };
        fits_in(1) && self.weights.admits(tenancy, *bytes_max, &share, amount)
    }

    /// The room that a message takes. Messages that weigh at most `bytes_max` are also within [`ITEMS_MAX`].
    fn weight(&self, bytes: usize) -> usize {
        bytes.max(self.limit.bytes_max.div_ceil(ITEMS_MAX))
    }

    /// Enqueues a subscription notice and returns its number, which the peer will acknowledge. Notices must
    /// not be lost, so no limit applies: the caller must keep their volume small.
    pub(super) fn notify(&mut self, notice: &InterestNotice) -> u64 {
        self.add(true, 0, |writer| writer.put_notice(notice));
        let (InterestNotice::Filter { key, .. } | InterestNotice::Group { key, .. }) = notice;
        self.record_last(self.limit.tenancy.is_shared().then_some(key.tenant), self.last);
        self.last
    }

    /// The number of the newest item.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Enqueues the outcome of an offer. Like a notice, it must not be lost.
    pub(super) fn settle(&mut self, offer: OfferId, is_taken: bool) {
        self.add(false, 0, |writer| writer.put_settled(offer, is_taken));
    }

    /// Enqueues a report, unless the queue is full. A full queue already loses messages, and counts them.
    pub(super) fn report(&mut self, report: &TrafficReport) {
        if self.bytes < self.limit.bytes_max && self.items < ITEMS_MAX {
            self.add(false, 0, |writer| writer.put_report(report));
        }
    }

    /// Appends an item, and returns its number.
    fn add(&mut self, is_interest: bool, size: usize, write: impl FnOnce(&mut MeshItemEncoder)) -> u64 {
        let UnfinishedFrameBatch { writer, content } = &self.open;
        if content.items > 0 && (content.is_interest != is_interest || writer.len() + size > BATCH_SIZE) {
            self.close();
        }
        if self.open.content.items == 0 && self.limit.tenancy.is_shared() {
            self.open.content.unused = self.last + 1..self.last + 1 + OVERTAKERS_PER_BATCH;
            self.last += OVERTAKERS_PER_BATCH;
        }
        let before = self.open.writer.len();
        write(&mut self.open.writer);
        self.open.content.is_interest = is_interest;
        self.open.content.items += 1;
        self.bytes += self.open.writer.len() - before;
        self.items += 1;
        self.last += 1;
        self.last
    }

    /// Closes the current batch, so that the next item starts a new one.
    fn close(&mut self) {
        let UnfinishedFrameBatch { writer, content } = std::mem::take(&mut self.open);
        if content.items > 0 {
            self.batches.push_back(FrameBatch {
                bytes: writer.finish(),
                last: self.last,
                content,
                was_sent: false,
            });
        }
    }

    /// Returns the next batch to send, and the number of its last item.
    pub(super) fn take(&mut self) -> Option<(Bytes, u64)> {
        if self.sent == self.batches.len() {
            self.close();
        }
        let batch = self.batches.get_mut(self.sent)?;
        batch.was_sent = true;
        self.sent += 1;
        Some((batch.bytes.clone(), batch.last))
    }

    /// Whether any item is unsent.
    pub(super) fn has_unsent(&self) -> bool {
        self.sent < self.batches.len() || self.open.content.items > 0
    }

    /// Removes the sent batches that the peer has acknowledged, up to item `number`.
    pub(super) fn acknowledge(&mut self, number: u64) {
        while let Some(batch) = self.batches.pop_front_if(|batch| batch.was_sent && batch.last <= number) {
            self.items -= batch.content.items;
            self.bytes -= batch.bytes.len();
            for (share, weight) in batch.content.weights {
                self.weights.remove(&share, weight);
            }
            self.sent = self.sent.saturating_sub(1);
        }
        if self.items == 0 {
            self.last_of_tenant.clear();
        }
    }

    /// Rewinds for a new stream to a peer that has every item up to `number`, and returns how many items will
    /// be resent. Subscription notices are dropped, because a stream starts with a full announcement.
    pub(super) fn reopen(&mut self, number: u64) -> usize {
        self.acknowledge(number);
        self.close();
        let sent = self.batches.iter().take(std::mem::take(&mut self.sent));
        let resent = sent.filter(|batch| !batch.content.is_interest).map(|batch| batch.content.items).sum();
        self.batches.retain(|batch| !batch.content.is_interest);
        self.count();
        resent
    }

    /// Discards the sent items after the peer's process has gone. If `is_last`, no process will replace it,
    /// and the unsent items are discarded too.
    pub(super) fn discard(&mut self, is_last: bool) -> DiscardedMeshItems {
        self.close();
        let mut discarded = DiscardedMeshItems::default();
        self.batches.retain(|FrameBatch { content, was_sent, .. }| {
            if !was_sent {
                discarded.unsent.extend(&content.offers);
            }
            let stays = !was_sent && !is_last;
            if !stays {
                for (sum, messages) in discarded.messages.iter_mut().zip(content.messages) {
                    *sum += messages;
                }
            }
            stays
        });
        self.sent = 0;
        self.count();
        discarded
    }

    fn count(&mut self) {
        self.items = self.batches.iter().map(|batch| batch.content.items).sum();
        self.bytes = self.batches.iter().map(|batch| batch.bytes.len()).sum();
        self.weights = Holdings::default();
        for (share, weight) in self.batches.iter().flat_map(|batch| &batch.content.weights) {
            self.weights.add(*share, *weight);
        }
    }

    /// Whether the backlog is long enough to apply backpressure to publishers.
    pub(super) fn is_backlogged(&self) -> bool {
        self.bytes > self.limit.bytes_max / 4 || self.items > ITEMS_MAX / 4
    }

    /// Whether this tenant's publishers get backpressure. Those of a tenant with a small part of the backlog do not.
    pub(super) fn is_backlogged_by(&self, tenant: &TenantName) -> bool {
        self.is_backlogged() && !self.weights.is_below_average(&Share::of(tenant))
    }

    /// Returns the number of queued items and their size in bytes.
    pub(super) fn backlog(&self) -> (usize, usize) {
        (self.items, self.bytes)
    }
}

#[cfg(test)]
mod tests {
    use revoq_routing::{FilterKey, QosClasses};

    use super::super::tests::message;
    use super::super::wire::MeshItemDecoder;
    use super::*;
    use crate::clock;

    fn publish(payload: Vec<u8>, qos: QoS) -> ForwardedMessage {
        let tenant = "acme".parse().expect("a name");
        let message = message("t", qos, payload);
        ForwardedMessage {
            tenant,
            message,
            is_for_non_shared: true,
            offers: Vec::new(),
            position: Position::START,
        }
    }

    /// Returns the payloads of the next batch, with `None` for a notice, and the number of its last item.
    fn take(outbox: &mut MeshOutbox) -> Option<(Vec<Option<Bytes>>, u64)> {
        let (items, last) = outbox.take()?;
        let payload = |item| match item {
            Ok(MeshItem::Publish(publish)) => Some(publish.message.payload().clone()),
            Ok(MeshItem::Notice(_)) => None,
            other => panic!("{other:?}"),
        };
        Some((
            MeshItemDecoder::new(items, clock::now(), &ClusterEpoch::default()).map(payload).collect(),
            last,
        ))
    }

    #[test]
    fn a_new_stream_resends_unacknowledged_messages_but_not_notices() {
        let key = FilterKey::new(1, &"a/b".parse().expect("a filter"));
        let notice = InterestNotice::Filter { key, was: QosClasses::NOTHING, wants: QosClasses::EVERYTHING };
        let mut outbox = MeshOutbox::new(OutboxLimit::of_one_tenant(1_000));
        let one = |n: u8| Some(Bytes::from(vec![n]));
        for n in 1..=2 {
            outbox
                .publish(&publish(vec![n], QoS::AtLeastOnce), &ClusterEpoch::default())
                .expect("there is room");
        }
        assert_eq!(take(&mut outbox), Some((vec![one(1), one(2)], 2)));
        assert_eq!(outbox.notify(&notice), 3);
        outbox.publish(&publish(vec![4], QoS::AtMostOnce), &ClusterEpoch::default()).expect("there is room");
        assert_eq!(take(&mut outbox), Some((vec![None], 3)));
        assert_eq!(take(&mut outbox), Some((vec![one(4)], 4)));
        assert_eq!((take(&mut outbox), outbox.backlog().0), (None, 4));
        assert_eq!((outbox.reopen(2), outbox.backlog().0), (1, 1));
        assert_eq!(take(&mut outbox), Some((vec![one(4)], 4)));
        outbox.acknowledge(4);
        assert_eq!((outbox.backlog(), outbox.has_unsent()), ((0, 0), false));
    }

    #[test]
    fn qos_0_may_use_half_of_the_queue_and_discarded_messages_are_counted() {
        let bytes_max = 1024 * 1024;
        let mut outbox = MeshOutbox::new(OutboxLimit::of_one_tenant(bytes_max));
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
            let large = publish(vec![0; bytes_max / 8 - 1_000], qos);
            assert_eq!(
                [(); 5].map(|()| outbox.publish(&large, &ClusterEpoch::default())),
                [Ok(()), Ok(()), Ok(()), Ok(()), Err(OutboxFull)]
            );
        }
        assert_eq!((outbox.discard(true).messages, outbox.backlog()), ([4, 4, 0], (0, 0)));
    }

    #[test]
    fn a_tenant_that_fills_the_queue_neither_displaces_nor_slows_another() {
        let epoch = ClusterEpoch::default();
        for (bytes_max, size) in [(1024 * 1024, 1_000), (64 * 1024 * 1024, 1)] {
            let mut outbox = MeshOutbox::new(OutboxLimit { bytes_max, tenancy: Tenancy::shared() });
            let flood = [QoS::AtMostOnce, QoS::AtLeastOnce].map(|qos| publish(vec![0; size], qos));
            let [at_most_once, at_least_once] = flood.each_ref().map(|message| {
                while outbox.publish(message, &epoch).is_ok() {}
                (outbox.weights.used() * 100 + bytes_max / 2) / bytes_max
            });
            assert_eq!([at_most_once, at_least_once], [45, 90]);
            for message in flood.clone() {
                let other = ForwardedMessage { tenant: "other".parse().expect("a name"), ..message };
                assert_eq!(outbox.publish(&other, &epoch), Ok(()));
                assert!(!outbox.is_backlogged_by(&other.tenant));
            }
            assert!(outbox.is_backlogged_by(&flood[0].tenant));
            outbox.take();
            outbox.discard(false);
            while outbox.take().is_some() {}
            outbox.acknowledge(outbox.last());
            assert_eq!(outbox.weights.used(), 0);
        }
    }
}
