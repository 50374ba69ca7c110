//! What this node has to tell one other, until the other has it.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use revoq_credentials::TenantName;
use revoq_message::Message;
use revoq_mqtt::QoS;
use revoq_routing::Notice;
use revoq_shard::Position;

use super::wire::Writer;
use crate::messages::ClusterEpoch;

/// Items that may wait; messages of QoS 0 leave half of the room to the others. Small messages cost the other node more than
/// their bytes.
const ITEMS_MAX: usize = 200_000;
/// Bytes of a batch, unless a single item has more: so many that items share what a frame costs, and so few that the first does not
/// wait long for the last.
const BATCH_SIZE: usize = 64 * 1024;
/// Offers that go along with one message, so that no frame is larger than the other node takes.
pub(super) const OFFERS_MAX: usize = 255;

/// One thing to tell.
#[derive(Clone, Debug)]
pub(super) enum Item {
    /// A message for the other node's clients.
    Publish(Publish),
    /// What this node's clients subscribe to has changed.
    Notice(Notice),
    /// What became of a message that the other node offered to a group.
    Settled { offer: OfferId, is_taken: bool },
}

/// A message, and whom on the other node it is for.
#[derive(Clone, Debug)]
pub(crate) struct Publish {
    pub(crate) tenant: TenantName,
    pub(crate) message: Arc<Message>,
    /// For those who subscribe by themselves, and not only for groups.
    pub(crate) is_for_all: bool,
    /// Shared subscriptions that are to give it to a member over there, [`OFFERS_MAX`] at most.
    pub(crate) offers: Vec<Offer>,
    /// Where it stands in the replicated log, if that retains it; else [`Position::START`].
    pub(crate) position: Position,
}

/// Names an offer to the node that made it. Zero: it wants no answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct OfferId(pub(super) u64);

/// A message that is offered to a shared subscription on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Offer {
    /// [`Group::id`](revoq_routing::Group::id).
    pub(crate) group: u64,
    /// [`Draw::publisher`](revoq_routing::Draw::publisher).
    pub(crate) publisher: u64,
    /// To be answered by [`Item::Settled`].
    pub(crate) id: OfferId,
}

/// What was waiting for a process that is gone.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Forgotten {
    /// Messages for whoever subscribes that were taken out, by QoS.
    pub(super) messages: [usize; 3],
    /// Offers that had not left, so that nobody over there can have got them.
    pub(super) unsent: HashSet<OfferId>,
}

/// There was no room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Full;

/// Items in order, with numbers that rise. They stay until the other node has said that it has them, so that a new stream goes
/// on where the one before broke off.
///
/// They wait as they leave, in batches: a message would hold on to the whole read buffer in which it came.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// Bytes that may wait, likewise.
    bytes_max: usize,
    batches: VecDeque<Batch>,
    /// So many at the front have left on the open stream.
    sent: usize,
    /// Takes what comes next.
    open: Open,
    /// The number of the last item.
    last: u64,
    /// Those that wait, and their bytes.
    items: usize,
    bytes: usize,
}

/// What leaves in one frame.
#[derive(Debug)]
struct Batch {
    bytes: Bytes,
    last: u64,
    content: Content,
    /// On any stream: the other node may have it.
    has_left: bool,
}

#[derive(Debug, Default)]
struct Open {
    writer: Writer,
    content: Content,
}

#[derive(Debug, Default)]
struct Content {
    items: usize,
    /// Messages for whoever subscribes, by QoS.
    messages: [usize; 3],
    /// Those that want an answer.
    offers: Vec<OfferId>,
    /// All of it is news of subscriptions, or nothing is.
    is_news: bool,
}

impl Outbox {
    pub(super) fn new(bytes_max: usize) -> Outbox {
        Outbox { bytes_max, ..Outbox::default() }
    }

    /// Adds a message, where there is room for one of its QoS.
    pub(super) fn publish(&mut self, publish: &Publish, epoch: &ClusterEpoch) -> Result<(), Full> {
        let qos = publish.message.qos();
        let size = publish.message.size() + size_of_val(&publish.offers[..]);
        let share = if qos == QoS::AtMostOnce { 2 } else { 1 };
        if self.items > 0 && (self.bytes + size > self.bytes_max / share || self.items >= ITEMS_MAX / share) {
            return Err(Full);
        }
        self.add(false, size, |writer| writer.put_message(publish, epoch));
        let content = &mut self.open.content;
        content.messages[qos as usize] += usize::from(publish.is_for_all);
        content
            .offers
            .extend(publish.offers.iter().map(|offer| offer.id).filter(|id| *id != OfferId::default()));
        Ok(())
    }

    /// Adds news of subscriptions; their number, which the other node will acknowledge. Whoever adds what must not be lost sees to it
    /// that it stays little.
    pub(super) fn notify(&mut self, notice: &Notice) -> u64 {
        self.add(true, 0, |writer| writer.put_notice(notice));
        self.last
    }

    /// The number of the newest item.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Adds what became of an offer, which must not be lost either.
    pub(super) fn settle(&mut self, offer: OfferId, is_taken: bool) {
        self.add(false, 0, |writer| writer.put_settled(offer, is_taken));
    }

    fn add(&mut self, is_news: bool, size: usize, write: impl FnOnce(&mut Writer)) {
        let Open { writer, content } = &self.open;
        if content.items > 0 && (content.is_news != is_news || writer.len() + size > BATCH_SIZE) {
            self.close();
        }
        let before = self.open.writer.len();
        write(&mut self.open.writer);
        self.open.content.is_news = is_news;
        self.open.content.items += 1;
        self.bytes += self.open.writer.len() - before;
        self.items += 1;
        self.last += 1;
    }

    /// What comes next goes into another batch.
    fn close(&mut self) {
        let Open { writer, content } = std::mem::take(&mut self.open);
        if content.items > 0 {
            self.batches.push_back(Batch {
                bytes: writer.finish(),
                last: self.last,
                content,
                has_left: false,
            });
        }
    }

    /// The next batch, and the number of its last item.
    pub(super) fn take(&mut self) -> Option<(Bytes, u64)> {
        if self.sent == self.batches.len() {
            self.close();
        }
        let batch = self.batches.get_mut(self.sent)?;
        batch.has_left = true;
        self.sent += 1;
        Some((batch.bytes.clone(), batch.last))
    }

    /// Whether something has not left yet.
    pub(super) fn has_news(&self) -> bool {
        self.sent < self.batches.len() || self.open.content.items > 0
    }

    /// The other node has everything up to this number, if it left.
    pub(super) fn acknowledge(&mut self, number: u64) {
        while let Some(batch) = self.batches.pop_front_if(|batch| batch.has_left && batch.last <= number) {
            self.items -= batch.content.items;
            self.bytes -= batch.bytes.len();
            self.sent = self.sent.saturating_sub(1);
        }
    }

    /// A new stream to a node that has everything up to this number: the rest leaves anew, how many items. What is said of
    /// subscriptions does not, because a stream begins with all of them.
    pub(super) fn reopen(&mut self, number: u64) -> usize {
        self.acknowledge(number);
        self.close();
        let sent = self.batches.iter().take(std::mem::take(&mut self.sent));
        let resent = sent.filter(|batch| !batch.content.is_news).map(|batch| batch.content.items).sum();
        self.batches.retain(|batch| !batch.content.is_news);
        self.count();
        resent
    }

    /// Whoever it was for is gone. Takes out what has left; and the rest too, if nobody else comes in its place.
    pub(super) fn forget(&mut self, is_last: bool) -> Forgotten {
        self.close();
        let mut forgotten = Forgotten::default();
        self.batches.retain(|Batch { content, has_left, .. }| {
            if !has_left {
                forgotten.unsent.extend(&content.offers);
            }
            let stays = !has_left && !is_last;
            if !stays {
                for (sum, messages) in forgotten.messages.iter_mut().zip(content.messages) {
                    *sum += messages;
                }
            }
            stays
        });
        self.sent = 0;
        self.count();
        forgotten
    }

    fn count(&mut self) {
        self.items = self.batches.iter().map(|batch| batch.content.items).sum();
        self.bytes = self.batches.iter().map(|batch| batch.bytes.len()).sum();
    }

    /// Whether so much waits that publishers had better wait too.
    pub(super) fn is_long(&self) -> bool {
        self.bytes > self.bytes_max / 4 || self.items > ITEMS_MAX / 4
    }

    /// Items that wait, and their bytes.
    pub(super) fn waiting(&self) -> (usize, usize) {
        (self.items, self.bytes)
    }
}

#[cfg(test)]
mod tests {
    use revoq_routing::{FilterKey, Wants};

    use super::super::tests::message;
    use super::super::wire::Reader;
    use super::*;
    use crate::clock;

    fn publish(payload: Vec<u8>, qos: QoS) -> Publish {
        let (tenant, message) = ("acme".parse().expect("a name"), message("t", qos, payload));
        Publish { tenant, message, is_for_all: true, offers: Vec::new(), position: Position::START }
    }

    /// The next batch: payloads of messages, `None` for news; and the number of its last item.
    fn take(outbox: &mut Outbox) -> Option<(Vec<Option<Bytes>>, u64)> {
        let (items, last) = outbox.take()?;
        let payload = |item| match item {
            Ok(Item::Publish(publish)) => Some(publish.message.payload().clone()),
            Ok(Item::Notice(_)) => None,
            other => panic!("{other:?}"),
        };
        Some((Reader::new(items, clock::now(), &ClusterEpoch::default()).map(payload).collect(), last))
    }

    #[test]
    fn a_new_stream_goes_on_where_the_one_before_broke_off_but_for_news() {
        let key = FilterKey::new(1, &"a/b".parse().expect("a filter"));
        let notice = Notice::Filter { key, was: Wants::NOTHING, wants: Wants::EVERYTHING };
        let (mut outbox, one) = (Outbox::new(1_000), |n: u8| Some(Bytes::from(vec![n])));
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
        assert_eq!((take(&mut outbox), outbox.waiting().0), (None, 4));
        assert_eq!((outbox.reopen(2), outbox.waiting().0), (1, 1));
        assert_eq!(take(&mut outbox), Some((vec![one(4)], 4)));
        outbox.acknowledge(4);
        assert_eq!((outbox.waiting(), outbox.has_news()), ((0, 0), false));
    }

    #[test]
    fn messages_of_qos_0_leave_half_of_the_room_to_others_and_are_counted_when_lost() {
        let bytes_max = 1024 * 1024;
        let mut outbox = Outbox::new(bytes_max);
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
            let large = publish(vec![0; bytes_max / 8 - 1_000], qos);
            assert_eq!(
                [(); 5].map(|()| outbox.publish(&large, &ClusterEpoch::default())),
                [Ok(()), Ok(()), Ok(()), Ok(()), Err(Full)]
            );
        }
        assert_eq!((outbox.forget(true).messages, outbox.waiting()), ([4, 4, 0], (0, 0)));
    }
}
