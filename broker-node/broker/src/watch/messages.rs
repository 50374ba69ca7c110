//! Taps, which copy published messages to the control plane.

use std::collections::HashMap;
use std::time::Duration;

use revoq_credentials::TenantName;
use revoq_proto::v1;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};
use v1::broker_message::{Message as Outbound, Tapped};
use v1::control_message::Tap;
use v1::follow_request::Of;

use super::WatchContext;
use crate::router::taps::{self, PAYLOAD_PREVIEW_BYTES, TapHandle, TappedMessage};

/// A tap is closed if it is not renewed within this time.
const TAP_TTL: Duration = Duration::from_secs(3);
/// The maximum number of copies in one message to the control plane.
const BATCH: usize = 16;

/// The taps that the control plane requested on one stream. They close with that stream.
#[derive(Default)]
pub(super) struct RequestedTaps(HashMap<u64, watch::Sender<()>>);

impl RequestedTaps {
    /// Opens a tap, or renews it and refills its quota.
    pub(super) fn open_or_renew(
        &mut self,
        context: &WatchContext,
        request: Tap,
        out: &mpsc::Sender<v1::BrokerMessage>,
        workers: &Handle,
    ) {
        self.0.retain(|_, tap| !tap.is_closed());
        if let Some(tap) = self.0.get(&request.tap) {
            tap.send_replace(());
            return;
        }
        let Some((tenant, of)) = request.of.and_then(decode) else {
            return tracing::debug!("cannot decode the request to follow messages");
        };
        let opened = context.router.taps().open(tenant, of);
        let (again, renewals) = watch::channel(());
        self.0.insert(request.tap, again);
        workers.spawn(forward_copies(request.tap, opened, renewals, out.clone()));
    }
}

fn decode(wire: v1::FollowRequest) -> Option<(TenantName, taps::TapFilter)> {
    let of = match wire.of? {
        Of::Device(device) => taps::TapFilter::Device(device.parse().ok()?),
        Of::Filter(filter) => taps::TapFilter::Topics(filter.parse().ok()?),
    };
    Some((wire.tenant.parse().ok()?, of))
}

/// Forwards copies for as long as the tap is renewed.
async fn forward_copies(
    number: u64,
    mut opened: TapHandle,
    mut renewals: watch::Receiver<()>,
    out: mpsc::Sender<v1::BrokerMessage>,
) {
    // The first request needs a response too.
    renewals.mark_changed();
    let mut until = Instant::now() + TAP_TTL;
    let mut copies = Vec::with_capacity(BATCH);
    loop {
        let mut tapped = Tapped { tap: number, ..Tapped::default() };
        tokio::select! {
            again = renewals.changed() => {
                if again.is_err() {
                    return;
                }
                until = Instant::now() + TAP_TTL;
                tapped.left_out = opened.refill();
            }
            _ = opened.copies.recv_many(&mut copies, BATCH) => {
                tapped.messages = copies.drain(..).map(to_wire).collect();
            }
            () = sleep_until(until) => return,
        }
        let messages = tapped.left_out + tapped.messages.len() as u64;
        // Reserve half of the queue for acknowledgements and lease renewals, which must never wait for a tap.
        let has_room = out.capacity() > out.max_capacity() / 2;
        let message = v1::BrokerMessage { message: Some(Outbound::Tapped(tapped)) };
        if !has_room || out.try_send(message).is_err() {
            opened.count_skipped(messages);
        }
    }
}

fn to_wire(copied: TappedMessage) -> v1::FollowedMessage {
    let TappedMessage { time, device, client_id, message } = copied;
    let payload = message.payload();
    v1::FollowedMessage {
        time_ms: time.0,
        topic: message.topic().as_str().to_owned(),
        device,
        client_id,
        qos: u32::from(message.qos() as u8),
        retain: message.retain(),
        size: payload.len() as u64,
        // Copy the payload, because a slice would keep the whole read buffer alive until it has been sent.
        payload: payload[..payload.len().min(PAYLOAD_PREVIEW_BYTES)].to_vec().into(),
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;

    use futures_util::poll;
    use revoq_mqtt::{PublishProperties, QoS};
    use revoq_session::Message;

    use super::*;
    use crate::clock;
    use crate::router::taps::TapRegistry as NodeTaps;

    fn message(payload: &str) -> Arc<Message> {
        let publish = revoq_mqtt::Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: false,
            topic: "t".parse().expect("a topic"),
            packet_id: None,
            properties: PublishProperties::default(),
            payload: payload.to_owned().into(),
        };
        Arc::new(Message::new(publish, clock::tick(clock::now())))
    }

    fn tapped(message: v1::BrokerMessage) -> Tapped {
        match message.message {
            Some(Outbound::Tapped(tapped)) => tapped,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_tap_request_gets_a_response_and_acknowledgements_have_room() {
        let open = Arc::<NodeTaps>::default();
        let tenant = TenantName::default();
        let topics = || taps::TapFilter::Topics("#".parse().expect("a filter"));
        let (out, mut sent) = mpsc::channel(4);
        let (again, renewals) = watch::channel(());
        let mut passing = pin!(forward_copies(7, open.open(tenant.clone(), topics()), renewals, out));
        assert!(poll!(&mut passing).is_pending());
        assert_eq!(tapped(sent.try_recv().expect("a response")), Tapped { tap: 7, ..Tapped::default() });
        for payload in ["1", "2", "3"] {
            open.copy(&tenant, &message(payload), None);
            assert!(poll!(&mut passing).is_pending());
        }
        let shown: Vec<_> = std::iter::from_fn(|| sent.try_recv().ok()).map(tapped).collect();
        assert_eq!(shown.len(), 2, "half of the queue is reserved");
        assert_eq!((&shown[1].messages[0].payload[..], shown[1].messages[0].qos), (&b"2"[..], 1));
        again.send_replace(());
        assert!(poll!(&mut passing).is_pending());
        assert_eq!(tapped(sent.try_recv().expect("a response")).left_out, 1);
        // The stream has ended.
        drop(again);
        assert!(poll!(&mut passing).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn a_tap_closes_unless_it_is_renewed() {
        let open = Arc::<NodeTaps>::default();
        let tenant = TenantName::default();
        let device = taps::TapFilter::Device("pump".parse().expect("a name"));
        let (out, _sent) = mpsc::channel(4);
        let (_again, renewals) = watch::channel(());
        let start = Instant::now();
        let forwarding = forward_copies(7, open.open(tenant, device), renewals, out);
        tokio::time::timeout(TAP_TTL * 2, forwarding).await.expect("the tap expires");
        assert!(start.elapsed() >= TAP_TTL);
    }
}
