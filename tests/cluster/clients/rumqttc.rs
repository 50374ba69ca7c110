//! rumqttc over plain TCP. Its TLS transports would require a second cryptography library.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use revoq_broker::ListenerKind;
use revoq_tests::{FleetConfig, ProcessFleet};
use tokio::time::timeout;

use super::{OUTPUT_TIMEOUT, PACKET_SIZE_MAX};

const MESSAGES: usize = 25;

/// Payload sizes, in bytes.
const SIZES: [usize; 3] = [1, 65_536, 16 * 1024 * 1024];

mod v311 {
    use rumqttc::LastWill;
    pub(super) use rumqttc::{AsyncClient, Event, MqttOptions, Packet, QoS};

    pub(super) fn take_large(options: &mut MqttOptions) {
        let max = super::PACKET_SIZE_MAX.parse().expect("bytes");
        options.set_max_packet_size(max, max);
    }

    pub(super) fn will(topic: &str) -> LastWill {
        LastWill::new(topic, "gone", QoS::AtLeastOnce, false)
    }
}

mod v5 {
    pub(super) use rumqttc::v5::mqttbytes::QoS;
    use rumqttc::v5::mqttbytes::v5::LastWill;
    pub(super) use rumqttc::v5::mqttbytes::v5::Packet;
    pub(super) use rumqttc::v5::{AsyncClient, Event, MqttOptions};

    pub(super) fn take_large(options: &mut MqttOptions) {
        options.set_max_packet_size(Some(super::PACKET_SIZE_MAX.parse().expect("bytes")));
    }

    pub(super) fn will(topic: &str) -> LastWill {
        LastWill::new(topic, "gone", QoS::AtLeastOnce, false, None)
    }
}

/// Waits for the next incoming packet of the given kind.
macro_rules! next {
    ($library:ident, $events:expr, $kind:ident) => {{
        use $library::{Event, Packet};
        let listen = async {
            loop {
                if let Event::Incoming(Packet::$kind(packet)) = $events.poll().await? {
                    break anyhow::Ok(packet);
                }
            }
        };
        timeout(OUTPUT_TIMEOUT, listen).await.context(concat!("no ", stringify!($kind)))??
    }};
}

/// Creates a client, and subscribes it if a filter is given.
macro_rules! open {
    ($library:ident, $address:expr, $id:expr) => {{
        let mut options = $library::MqttOptions::new($id, $address.ip().to_string(), $address.port());
        $library::take_large(&mut options);
        $library::AsyncClient::new(options, 4 * MESSAGES)
    }};
    ($library:ident, $address:expr, $id:expr, $filter:expr) => {{
        let (client, mut events) = open!($library, $address, $id);
        client.subscribe($filter, $library::QoS::AtLeastOnce).await?;
        next!($library, events, SubAck);
        (client, events)
    }};
}

/// Checks that a later subscriber receives a retained message of each size.
macro_rules! keeps {
    ($library:ident, $address:expr) => {{
        let (client, mut events) = open!($library, $address, "says");
        for size in SIZES {
            let payload = vec![b'r'; size];
            client.publish("kept", $library::QoS::AtLeastOnce, true, payload.clone()).await?;
            next!($library, events, PubAck);
            let (_later, mut later) = open!($library, $address, "later", "kept");
            let kept = next!($library, later, Publish);
            ensure!(kept.retain && kept.payload == payload, "the message of {size} bytes differs");
        }
    }};
}

/// Checks that the two members of a shared subscription split the messages.
macro_rules! shares {
    ($library:ident, $address:expr) => {{
        use $library::{Event, Packet};
        let (_one, mut one) = open!($library, $address, "one", "$share/group/work");
        let (_other, mut other) = open!($library, $address, "other", "$share/group/work");
        let (client, mut events) = open!($library, $address, "says");
        for number in 0..MESSAGES {
            client.publish("work", $library::QoS::AtLeastOnce, false, number.to_string()).await?;
            next!($library, events, PubAck);
        }
        let mut heard = [Vec::new(), Vec::new()];
        let listen = async {
            while heard.iter().map(Vec::len).sum::<usize>() < MESSAGES {
                let (member, event) = tokio::select! {
                    event = one.poll() => (0, event?),
                    event = other.poll() => (1, event?),
                };
                if let Event::Incoming(Packet::Publish(publish)) = event {
                    heard[member].push(String::from_utf8(publish.payload.to_vec())?.parse::<usize>()?);
                }
            }
            anyhow::Ok(())
        };
        timeout(OUTPUT_TIMEOUT, listen).await.context("some messages did not arrive")??;
        ensure!(heard.iter().all(|heard| !heard.is_empty()), "{heard:?}");
        let mut all = heard.concat();
        all.sort_unstable();
        ensure!(all.into_iter().eq(0..MESSAGES), "{heard:?}");
    }};
}

/// Checks that the will is published when a client drops its connection without DISCONNECT.
macro_rules! wills {
    ($library:ident, $address:expr) => {{
        let (_heir, mut heir) = open!($library, $address, "heir", "will");
        let mut options = $library::MqttOptions::new("dies", $address.ip().to_string(), $address.port());
        options.set_last_will($library::will("will"));
        let (client, mut events) = $library::AsyncClient::new(options, 1);
        next!($library, events, ConnAck);
        drop((client, events));
        let will = next!($library, heir, Publish);
        ensure!(will.payload == "gone", "{will:?}");
    }};
}

/// Checks that a client receives its own messages at each QoS, once and in order. This is a macro because the
/// library has separate types for each MQTT version.
macro_rules! hears_itself {
    ($library:ident, $address:expr) => {{
        use $library::{AsyncClient, Event, MqttOptions, Packet, QoS};
        let address: SocketAddr = $address;
        let all = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];
        let host = address.ip().to_string();
        let options = MqttOptions::new(stringify!($library), host, address.port());
        let (client, mut events) = AsyncClient::new(options, 4 * MESSAGES);
        client.subscribe("rumqttc/+", QoS::ExactlyOnce).await?;
        for number in 0..MESSAGES {
            for qos in all {
                client.publish("rumqttc/1", qos, false, number.to_string()).await?;
            }
        }
        let mut heard = vec![Vec::new(); all.len()];
        let listen = async {
            while heard.iter().map(Vec::len).sum::<usize>() < MESSAGES * all.len() {
                if let Event::Incoming(Packet::Publish(publish)) = events.poll().await? {
                    heard[publish.qos as usize].push(String::from_utf8(publish.payload.to_vec())?);
                }
            }
            anyhow::Ok(())
        };
        timeout(OUTPUT_TIMEOUT, listen).await.context("some messages did not arrive")??;
        let said: Vec<_> = (0..MESSAGES).map(|number| number.to_string()).collect();
        ensure!(heard.iter().all(|heard| *heard == said), "{heard:?}");
        client.disconnect().await?;
        let end = async { while events.poll().await.is_ok() {} };
        timeout(OUTPUT_TIMEOUT, end).await.context("the event loop did not end")?;
    }};
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_versions_receive_their_own_messages() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig::single("off", [ListenerKind::Tcp])).await?;
    hears_itself!(v311, fleet.broker_tcp(0));
    hears_itself!(v5, fleet.broker_tcp(0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_versions_support_retained_messages_shared_subscriptions_and_wills() -> Result<()> {
    let broker_environment = vec![("REVOQ_BROKER_PACKET_SIZE_MAX", PACKET_SIZE_MAX)];
    let mut plan = FleetConfig { broker_environment, ..FleetConfig::single("off", [ListenerKind::Tcp]) };
    // The largest payloads do not fit in the message log.
    plan.settings.push(("sessions", "node"));
    let fleet = ProcessFleet::start(plan).await?;
    let address = fleet.broker_tcp(0);
    keeps!(v311, address);
    keeps!(v5, address);
    shares!(v311, address);
    shares!(v5, address);
    wills!(v311, address);
    wills!(v5, address);
    Ok(())
}
