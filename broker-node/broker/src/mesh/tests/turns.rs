//! Tests that tenants take turns at both ends of a link.

use super::*;

/// The number of the quiet tenant's message.
const QUIET: u32 = u32::MAX;

/// Returns a pair whose receiver has read a flood of one tenant and then a message of another, but delivered nothing.
fn flooded(messages: u32) -> NodePair {
    let mut pair = NodePair::new();
    let quiet = HashedTenantName::new("quiet".parse().expect("a name"));
    let filter = "t".parse().expect("a filter");
    _ = pair.to.mesh.subscribe(quiet.key, std::iter::once((&filter, SubscriptionInterest::EVERYTHING)));
    pair.settle();
    pair.to.mesh.tenancy().set_tenants(2);
    pair.to.clients.is_slow = true;
    for number in 1..=messages {
        pair.from.publish("always/1", number);
    }
    let message = message("t", QoS::AtLeastOnce, QUIET.to_be_bytes().to_vec());
    let draw = MemberSelectionInput { publisher: 0, random: 0 };
    pair.from.mesh.publish(&quiet, &message, Position::START, None, draw, |_| false);
    while let Some(frame) = pair.from.next_frame() {
        assert!(pair.to.mesh.has_room(&pair.to.peer.receiving.lock().inbox));
        pair.to.read_frame(frame);
    }
    pair
}

#[test]
fn a_message_does_not_wait_for_the_backlog_of_another_tenant() {
    for messages in [1_000, 10_000] {
        let pair = flooded(messages);
        pair.to.deliver();
        let mut received = pair.to.clients.received.lock();
        received.sort_unstable();
        assert_eq!(*received, [1, QUIET]);
    }
}

#[test]
fn a_flush_waits_until_the_messages_are_delivered() {
    let mut pair = flooded(1_000);
    let mut flushed = pair.from.peer.sending.lock().flush().expect("messages are unacknowledged");
    while flushed.try_recv().is_err() {
        for is_back in [false, true] {
            pair.act(&SimulationAction::TransferFrames { is_back, leave: 1, arrive: 1 });
        }
    }
    let received = pair.to.clients.received.lock();
    assert!(received.iter().copied().filter(|number| *number != QUIET).eq(1..=1_000));
}

#[test]
fn a_full_inbox_is_not_read_until_a_delivery_makes_room() {
    let mut pair = flooded(1);
    pair.to.mesh.outbox_limit.bytes_max = 1;
    assert!(!pair.to.mesh.has_room(&pair.to.peer.receiving.lock().inbox));
    pair.to.deliver();
    assert!(futures_util::FutureExt::now_or_never(pair.to.peer.has_room.notified()).is_some());
    assert!(pair.to.mesh.has_room(&pair.to.peer.receiving.lock().inbox));
}

#[test]
fn the_undelivered_messages_of_a_removed_peer_are_counted_as_lost() {
    let mut pair = flooded(10);
    let removed = pair.to.peer.clone();
    pair.to.remove_peer();
    assert!(!pair.to.mesh.deliver(&pair.to.clients, &removed, &tenant_key().name, || false));
    assert_eq!((pair.to.clients.received.lock().len(), pair.to.lost()), (0, 11));
}

/// A pair with several tenants, each of which has a subscriber. A message's number ends in its tenant's digit.
struct TenantPair {
    pair: NodePair,
    published: Vec<u32>,
}

impl TenantPair {
    fn new() -> TenantPair {
        let mut pair = NodePair::new();
        let filter = "#".parse().expect("a filter");
        for tenant in 0..3 {
            let interest = std::iter::once((&filter, SubscriptionInterest::EVERYTHING));
            _ = pair.to.mesh.subscribe(TenantPair::name(tenant).key, interest);
        }
        pair.settle();
        for node in [&pair.from, &pair.to] {
            node.mesh.tenancy().set_tenants(3);
        }
        TenantPair { pair, published: Vec::new() }
    }

    fn name(tenant: u32) -> HashedTenantName {
        HashedTenantName::new(format!("tenant-{tenant}").parse().expect("a name"))
    }

    /// Publishes a message of about `bytes`, and returns its number.
    fn publish(&mut self, tenant: u32, bytes: usize) -> u32 {
        let number = u32::try_from(self.published.len()).expect("few messages") * 10 + tenant;
        let message = message(&"t".repeat(bytes), QoS::AtLeastOnce, number.to_be_bytes().to_vec());
        let draw = MemberSelectionInput { publisher: 0, random: 0 };
        self.pair
            .from
            .mesh
            .publish(&TenantPair::name(tenant), &message, Position::START, None, draw, |_| false);
        self.published.push(number);
        number
    }

    fn received(&self) -> Vec<u32> {
        self.pair.to.clients.received.lock().clone()
    }
}

#[test]
fn a_message_overtakes_the_unsent_messages_of_another_tenant() {
    for backlog in [20, 200] {
        let mut tenants = TenantPair::new();
        (0..backlog).for_each(|_| _ = tenants.publish(0, 40_000));
        let quiet = [(); 3].map(|()| tenants.publish(1, 1));
        tenants.pair.settle();
        assert_eq!(tenants.received()[..3], quiet);
    }
}

#[test]
fn a_message_does_not_overtake_a_subscription_of_its_tenant() {
    let mut tenants = TenantPair::new();
    (0..10).for_each(|_| _ = tenants.publish(0, 40_000));
    let filter = "replies".parse().expect("a filter");
    let interest = std::iter::once((&filter, SubscriptionInterest::EVERYTHING));
    _ = tenants.pair.from.mesh.subscribe(TenantPair::name(1).key, interest);
    (0..10).for_each(|_| _ = tenants.publish(0, 40_000));
    let request = tenants.publish(1, 1);
    tenants.pair.settle();
    assert_eq!(tenants.received()[10], request);
}

#[derive(Clone, Debug)]
enum TenantAction {
    Publish { tenant: u32, bytes: usize },
    Flush,
    SetTenants(usize),
    Link(SimulationAction),
}

fn tenant_action() -> impl proptest::strategy::Strategy<Value = TenantAction> {
    let size = prop_oneof![Just(1), Just(40_000)];
    let is_of_link = |action: &SimulationAction| !matches!(action, SimulationAction::Publish { .. });
    prop_oneof![
        12 => (0..3_u32, size).prop_map(|(tenant, bytes)| TenantAction::Publish { tenant, bytes }),
        1 => Just(TenantAction::Flush),
        1 => (1..5_usize).prop_map(TenantAction::SetTenants),
        8 => action().prop_filter("tenants publish", is_of_link).prop_map(TenantAction::Link),
    ]
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(64))]

    #[test]
    fn each_tenant_keeps_its_order_and_a_flush_covers_all(actions in vec(tenant_action(), 0..200), is_slow in any::<bool>()) {
        let mut tenants = TenantPair::new();
        tenants.pair.to.clients.is_slow = is_slow;
        let mut flushes = Vec::new();
        for action in actions {
            match action {
                TenantAction::Publish { tenant, bytes } => _ = tenants.publish(tenant, bytes),
                TenantAction::Flush => {
                    let flushed = tenants.pair.from.peer.sending.lock().flush();
                    flushes.extend(flushed.map(|flushed| (flushed, tenants.published.len())));
                }
                TenantAction::SetTenants(count) => tenants.pair.from.mesh.tenancy().set_tenants(count),
                TenantAction::Link(action) => tenants.pair.act(&action),
            }
            for (_, count) in flushes.extract_if(.., |(flushed, _)| flushed.try_recv().is_ok()) {
                let received = tenants.received();
                prop_assert!(tenants.published[..count].iter().all(|number| received.contains(number)));
            }
        }
        tenants.pair.settle();
        let mut received = tenants.received();
        for numbers in [&mut received, &mut tenants.published] {
            numbers.sort_by_key(|number| number % 10);
        }
        prop_assert_eq!(received, tenants.published);
    }
}
