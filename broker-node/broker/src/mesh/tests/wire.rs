//! Tests the encoding of items.

use proptest::sample::Index;
use revoq_routing::{FilterKey, FilterShape};

use super::*;
use crate::mesh::wire::{DecodeError, MeshItemDecoder, MeshItemEncoder};

fn wants() -> impl proptest::strategy::Strategy<Value = QosClasses> {
    any::<(bool, bool)>().prop_map(|(qos_0, qos_1_2)| QosClasses { qos_0, qos_1_2 })
}

fn notice() -> impl proptest::strategy::Strategy<Value = InterestNotice> {
    let key = any::<(u64, u32, u64)>().prop_map(|(tenant, shape, hash)| FilterKey {
        tenant,
        shape: FilterShape::from(shape),
        hash,
    });
    let filter = (key.clone(), wants(), wants()).prop_map(|(key, was, wants)| InterestNotice::Filter {
        key,
        was,
        wants,
    });
    let group = (key, any::<(u64, u32, u32)>())
        .prop_map(|(key, (group, was, members))| InterestNotice::Group { key, group, was, members });
    prop_oneof![filter, group]
}

fn publish() -> impl proptest::strategy::Strategy<Value = ForwardedMessage> {
    let offer = any::<(u64, u64, u64)>().prop_map(|(group, publisher, id)| SharedSubscriptionOffer {
        group,
        publisher,
        id: OfferId(id),
    });
    (0..3_u8, any::<bool>(), vec(offer, 0..4), vec(any::<u8>(), 0..100), 0..3_u64).prop_map(
        |(tenant, is_for_all, offers, payload, position)| {
            let tenant = format!("tenant-{tenant}").parse().expect("a name");
            let message = message("a/b", QoS::AtMostOnce, payload);
            let position = Position(position);
            ForwardedMessage { tenant, message, is_for_non_shared: is_for_all, offers, position }
        },
    )
}

fn item() -> impl proptest::strategy::Strategy<Value = MeshItem> {
    prop_oneof![
        publish().prop_map(MeshItem::Publish),
        notice().prop_map(MeshItem::Notice),
        any::<(u64, u64, u16)>().prop_map(|(messages, bytes, debt_ms)| {
            let traffic = revoq_overload::Traffic { messages, bytes };
            MeshItem::Traffic(TrafficReport { tenant: TenantName::default(), traffic, debt_ms })
        }),
        any::<(u64, bool)>().prop_map(|(id, is_taken)| MeshItem::Settled { offer: OfferId(id), is_taken }),
    ]
}

fn encode(items: &[MeshItem]) -> Bytes {
    let mut writer = MeshItemEncoder::default();
    for item in items {
        match item {
            MeshItem::Publish(publish) => writer.put_message(publish, &ClusterEpoch::default()),
            MeshItem::Traffic(report) => writer.put_report(report),
            MeshItem::Notice(notice) => writer.put_notice(notice),
            MeshItem::Settled { offer, is_taken } => writer.put_settled(*offer, *is_taken),
        }
    }
    writer.finish()
}

/// Formats an item without the message's timestamp, which may be off by a millisecond.
fn describe(item: &MeshItem) -> String {
    match item {
        MeshItem::Publish(ForwardedMessage {
            tenant,
            message,
            is_for_non_shared: is_for_all,
            offers,
            position,
        }) => {
            format!("{tenant} {} {:?} {is_for_all} {offers:?} {position}", message.topic(), message.payload())
        }
        other => format!("{other:?}"),
    }
}

proptest! {
    #[test]
    fn items_round_trip(items in vec(item(), 0..10)) {
        let read: Result<Vec<MeshItem>, DecodeError> = MeshItemDecoder::new(encode(&items), clock::now(), &ClusterEpoch::default()).collect();
        let read = read.expect("the items are valid");
        prop_assert_eq!(Vec::from_iter(read.iter().map(describe)), Vec::from_iter(items.iter().map(describe)));
    }

    /// Corrupted bytes are either rejected or decoded as other items.
    #[test]
    fn decoding_corrupted_bytes_terminates(
        items in vec(item(), 0..10),
        changes in vec((any::<Index>(), any::<u8>()), 0..5),
        end in any::<Index>(),
    ) {
        let mut bytes = BytesMut::from(&encode(&items)[..]);
        let length = bytes.len();
        if !bytes.is_empty() {
            changes.iter().for_each(|(at, byte)| bytes[at.index(length)] = *byte);
            bytes.truncate(end.index(bytes.len()) + 1);
        }
        let read = MeshItemDecoder::new(bytes.freeze(), clock::now(), &ClusterEpoch::default()).take_while(Result::is_ok).count();
        prop_assert!(read <= length);
    }
}
