//! In multi-stream MQTT over QUIC, the guarantees for a connection apply to each of its streams. These tests
//! use broker processes and a quinn client.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_broker::ListenerKind;
use revoq_mqtt::{Packet, QoS, ReasonCode, Version};
use revoq_proto::v1::{FenceUpdate, Transition};
use revoq_tests::mqtt::message;
use revoq_tests::transports::{QuicMultiStreamClient, TransportStream};
use revoq_tests::{FleetConfig, MqttTestClient, ProcessFleet, SessionEnd};
use rustls::ClientConfig;
use tokio::time::{sleep, timeout};

/// The number of data streams per client.
const STREAMS: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(60);

async fn fleet(brokers: usize) -> Result<ProcessFleet> {
    ProcessFleet::start(FleetConfig {
        settings: Vec::new(),
        other_listeners: vec![ListenerKind::Quic],
        broker_environment: vec![("REVOQ_BROKER_QUIC_MULTI_STREAM", "true")],
        ..FleetConfig::sized(1, brokers)
    })
    .await
}

/// A client with its data streams.
struct MultiStreamSession {
    client: QuicMultiStreamClient,
    streams: Vec<MqttTestClient<TransportStream>>,
}

impl MultiStreamSession {
    /// Each data stream is subscribed to `down/<its number>`.
    async fn open(
        fleet: &ProcessFleet,
        broker: usize,
        tls: &Arc<ClientConfig>,
        name: &str,
    ) -> Result<MultiStreamSession> {
        let address = fleet.broker_at(broker, ListenerKind::Quic);
        let client = QuicMultiStreamClient::connect(address, tls, Version::V5, name).await?;
        let mut client = client.map_err(|refused| anyhow::anyhow!("{name} is refused: {refused:?}"))?;
        // Session tickets follow the handshake, so they have arrived once a response has been read.
        client.control.ping().await?;
        let mut streams = Vec::new();
        for number in 0..STREAMS {
            let mut stream = client.open().await?;
            stream.subscribe(&format!("down/{number}")).await?;
            streams.push(stream);
        }
        Ok(MultiStreamSession { client, streams })
    }

    /// Checks that every stream can publish and receive.
    async fn expect_served(&mut self) -> Result<()> {
        for (number, stream) in self.streams.iter_mut().enumerate() {
            stream.send(&message(&format!("down/{number}"), "own", None)?).await?;
            let packet = stream.receive().await?;
            ensure!(matches!(&packet, Packet::Publish(publish) if publish.payload == "own"), "{packet:?}");
        }
        self.client.control.ping().await
    }

    /// Checks that DISCONNECT arrives on the control stream, and that the data streams end without a packet.
    async fn ended(self, reason: ReasonCode) -> Result<()> {
        self.client.control.disconnected(reason).await?;
        for stream in self.streams {
            let end = stream.ended().await?;
            ensure!(end == SessionEnd::Silent, "a data stream: {end:?}");
        }
        Ok(())
    }
}

async fn expect_rejected(fleet: &ProcessFleet, broker: usize, tls: &ClientConfig) -> Result<()> {
    let address = fleet.broker_at(broker, ListenerKind::Quic);
    let again = QuicMultiStreamClient::connect(address, tls, Version::V5, "again").await?;
    ensure!(again.is_err(), "broker {broker} accepted the client");
    Ok(())
}

async fn wait_for_open_streams(fleet: &ProcessFleet, broker: usize, expected: usize) -> Result<()> {
    fleet.wait_metric(broker, "revoq_broker_data_streams", "", expected as f64).await
}

/// The victim's client id on a node. Client ids must be unique across nodes.
fn victim_at(broker: usize) -> String {
    format!("victim-{broker}")
}

fn sessions_cut(fence: &FenceUpdate) -> u64 {
    fence.nodes.iter().map(|node| node.sessions_cut).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_cuts_every_stream_and_tickets_do_not_bypass_it() -> Result<()> {
    let fleet = fleet(2).await?;
    let victim = fleet.issue("victim").await?;
    let bystander = fleet.issue("bystander").await?;
    let mut victims = Vec::new();
    let mut bystanders = Vec::new();
    for broker in 0..2 {
        let tls = fleet.tls(Some(&victim.leaf))?;
        victims.push((
            MultiStreamSession::open(&fleet, broker, &tls, &victim_at(broker)).await?,
            tls,
            broker,
        ));
        let tls = fleet.tls(Some(&bystander.leaf))?;
        bystanders
            .push(MultiStreamSession::open(&fleet, broker, &tls, &format!("bystander-{broker}")).await?);
        wait_for_open_streams(&fleet, broker, 2 * STREAMS).await?;
    }
    let fence = fleet.change(0, Transition::Suspend, victim.selector()).await?;
    ensure!(sessions_cut(&fence) == 2, "{fence:#?}");
    let mut tickets = Vec::new();
    for (session, tls, broker) in victims {
        session.ended(ReasonCode::AdministrativeAction).await?;
        expect_rejected(&fleet, broker, &tls).await?;
        wait_for_open_streams(&fleet, broker, STREAMS).await?;
        tickets.push((tls, broker));
    }
    for session in &mut bystanders {
        session.expect_served().await?;
    }
    fleet.change(0, Transition::Reactivate, victim.selector()).await?;
    for (tls, broker) in tickets {
        MultiStreamSession::open(&fleet, broker, &tls, &victim_at(broker)).await?.expect_served().await?;
    }
    Ok(())
}

/// Receives the messages that were routed to `witness` before this call, and returns their number.
async fn count_received(witness: &mut MqttTestClient) -> Result<usize> {
    let mut count = 0;
    // The first PINGRESP may overtake a message that is still in the connection's mailbox.
    for _ in 0..2 {
        witness.send(&Packet::PingReq).await?;
        loop {
            match witness.receive().await? {
                Packet::PingResp => break,
                Packet::Publish(_) => count += 1,
                other => anyhow::bail!("{other:?}"),
            }
        }
    }
    Ok(count)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_passes_on_any_stream_after_the_fence() -> Result<()> {
    let fleet = fleet(1).await?;
    let victim = fleet.issue("victim").await?;
    let other = fleet.issue("witness").await?;
    let mut witness = fleet.connect(0, &other, "witness").await?;
    witness.subscribe_at("up/#", QoS::AtMostOnce).await?;
    let tls = fleet.tls(Some(&victim.leaf))?;
    let MultiStreamSession { client, streams } = MultiStreamSession::open(&fleet, 0, &tls, "victim").await?;
    // Each data stream publishes as long as it can.
    let publish = |(number, mut stream): (usize, MqttTestClient<TransportStream>)| {
        tokio::spawn(async move {
            let packet = message(&format!("up/{number}"), "x", None).expect("a message");
            while stream.send(&packet).await.is_ok() {
                sleep(Duration::from_millis(1)).await;
            }
            stream.ended().await
        })
    };
    let publishers: Vec<_> = streams.into_iter().enumerate().map(publish).collect();
    let some = async {
        let mut count = 0;
        while count < 10 * STREAMS {
            count += count_received(&mut witness).await?;
        }
        anyhow::Ok(())
    };
    timeout(TIMEOUT, some).await??;
    let fence = fleet.change(0, Transition::Suspend, victim.selector()).await?;
    ensure!(sessions_cut(&fence) == 1, "{fence:#?}");
    count_received(&mut witness).await?;
    client.control.disconnected(ReasonCode::AdministrativeAction).await?;
    for publisher in publishers {
        let end = publisher.await??;
        ensure!(end == SessionEnd::Silent, "{end:?}");
    }
    // Once the node has closed the streams, no message is left in flight.
    wait_for_open_streams(&fleet, 0, 0).await?;
    let late = count_received(&mut witness).await?;
    ensure!(late == 0, "{late} messages passed after the fence");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requiring_certificates_cuts_all_streams_of_clients_without_one() -> Result<()> {
    let fleet = fleet(1).await?;
    fleet.set("client_certificate", "optional").await?;
    let device = fleet.issue("device").await?;
    let with = fleet.tls(Some(&device.leaf))?;
    let without = fleet.tls(None)?;
    let mut with_certificate = MultiStreamSession::open(&fleet, 0, &with, "with").await?;
    let mut cut_off = MultiStreamSession::open(&fleet, 0, &without, "without").await?;
    cut_off.expect_served().await?;
    let fence = fleet.set("client_certificate", "required").await?;
    ensure!(sessions_cut(&fence) == 1, "{fence:#?}");
    cut_off.ended(ReasonCode::NotAuthorized).await?;
    expect_rejected(&fleet, 0, &without).await?;
    with_certificate.expect_served().await?;
    wait_for_open_streams(&fleet, 0, STREAMS).await
}
