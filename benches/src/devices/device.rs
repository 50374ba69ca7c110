//! The life of one device: connect, subscribe, report its status, publish, and retry.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use parking_lot::Mutex;
use revoq_mqtt::{Connect, Publish, PublishProperties, QoS, Will};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::arrivals::Arrival;
use super::connector::{Connector, UnansweredHello};
use super::{Behavior, DeviceReport};
use crate::client::{MqttClient, message, persistent, unexpected};
use crate::system::clock::now_ns;

pub(crate) const TELEMETRY_FILTER: &str = "telemetry/+";
/// Matches the wills of [`Behavior::Storm`].
pub(crate) const WILL_FILTER: &str = "wills/+";
pub(crate) const BROADCAST_TOPIC: &str = "all";
pub(super) const STATUS_PREFIX: &str = "status/";
pub(super) const ONLINE: &[u8] = b"online";
/// The time from opening the socket to CONNACK. The SUBACK and the status's PUBACK each get as long again.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const STORM_RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between the attempts of a client that is not part of a storm.
pub(super) const QUICK_RETRY: Duration = Duration::from_millis(50);
const PAYLOAD_BYTES: usize = 100;
/// A process lags if a device that is ready waits for longer than this.
const LAG_MIN: Duration = Duration::from_millis(100);
const LAG_PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// The attempts that begin between two turns of the process's other devices. Real devices have a CPU each, so
/// their responses do not queue behind the retries of others.
static STARTS: Semaphore = Semaphore::const_new(512);

/// The measurements that the devices of a process share.
#[derive(Default)]
pub(crate) struct Recorder {
    pub(super) report: DeviceReport,
    /// By device.
    pub(super) in_flight: HashMap<usize, InFlightMessage>,
    published: u32,
}

/// A telemetry message whose PUBACK its device has not read.
pub(super) struct InFlightMessage {
    /// How long it waited for the previous PUBACK to arrive. This gives a stall its full weight in the percentiles.
    overdue_ns: u64,
    sent_ns: u64,
    response: Option<Arrival>,
}

impl InFlightMessage {
    /// The latency so far. Over TCP, it excludes the time for which this process was too busy to send or to read.
    pub(super) fn latency_ns(&self) -> u64 {
        self.overdue_ns
            + self
                .response
                .as_ref()
                .and_then(Arrival::time_ns)
                .unwrap_or_else(now_ns)
                .saturating_sub(self.sent_ns)
    }
}

/// Measures how late a device would begin an attempt. Never returns.
pub(super) async fn record_lags(recorder: Arc<Mutex<Recorder>>) {
    loop {
        let due = Instant::now() + LAG_PROBE_INTERVAL;
        tokio::time::sleep_until(due).await;
        wait_for_turn().await;
        let lag = due.elapsed();
        if lag > LAG_MIN {
            recorder.lock().report.activity.lags_ns.push(lag.as_nanos().try_into().unwrap_or(u64::MAX));
        }
    }
}

async fn wait_for_turn() {
    let _turn = STARTS.acquire().await;
    tokio::task::yield_now().await;
}

pub(crate) struct Device {
    connector: Connector,
    behavior: Behavior,
    recorder: Arc<Mutex<Recorder>>,
    node: usize,
    hello: Option<Box<UnansweredHello>>,
}

impl Device {
    pub(crate) fn new(connector: Connector, behavior: Behavior, recorder: Arc<Mutex<Recorder>>) -> Device {
        let node = match behavior {
            Behavior::Fleet { .. } => rand::random_range(0..connector.nodes()),
            Behavior::Storm | Behavior::Idle => connector.nodes() - 1,
        };
        Device { connector, behavior, recorder, node, hello: None }
    }

    /// Keeps the device online, as its behavior says. With `permits`, it holds one until it is first online.
    pub(super) async fn run(mut self, permits: Option<Arc<Semaphore>>) {
        let mut client = match permits {
            Some(permits) => {
                let _permit = permits.acquire().await;
                self.connect_quickly().await
            }
            None => self.connect().await,
        };
        loop {
            self.recorder.lock().report.online += 1;
            let Err(error) = self.serve(client).await;
            self.record_end(&error);
            self.change_node();
            match self.behavior {
                Behavior::Fleet { .. } => sleep(self.backoff()).await,
                Behavior::Storm => {}
                Behavior::Idle => return,
            }
            client = self.connect().await;
        }
    }

    /// Gets online without backing off, so that the time depends on the cluster alone.
    pub(crate) async fn connect_quickly(&mut self) -> MqttClient {
        loop {
            if let Some(client) = self.attempt().await {
                return client;
            }
            if let Behavior::Fleet { .. } = self.behavior {
                self.change_node();
            }
            sleep(QUICK_RETRY).await;
        }
    }

    async fn connect(&mut self) -> MqttClient {
        loop {
            if let Some(client) = self.attempt().await {
                return client;
            }
            self.change_node();
            sleep(self.backoff()).await;
        }
    }

    fn backoff(&self) -> Duration {
        Duration::from_millis(match self.behavior {
            Behavior::Fleet { backoff_ms, .. } => rand::random_range(backoff_ms / 5..=backoff_ms),
            Behavior::Storm | Behavior::Idle => rand::random_range(500..1_500),
        })
    }

    fn change_node(&mut self) {
        let nodes = self.connector.nodes();
        self.node = match self.behavior {
            Behavior::Fleet { .. } => (self.node + rand::random_range(1..nodes.max(2))) % nodes,
            Behavior::Storm => self.connector.number % (nodes - 1),
            Behavior::Idle => self.node,
        };
    }

    /// Makes one attempt to get online, and records its outcome.
    async fn attempt(&mut self) -> Option<MqttClient> {
        if self.connector.network.spares_cpu {
            wait_for_turn().await;
        }
        let outcome = Box::pin(self.open_session()).await;
        let activity = &mut self.recorder.lock().report.activity;
        match outcome {
            Ok((client, is_resumed)) => {
                activity.arrivals_ns.push(now_ns());
                activity.resumed += usize::from(is_resumed);
                Some(client)
            }
            Err(error) => {
                activity.failed_attempts.add(error.to_string(), 1);
                None
            }
        }
    }

    /// Also returns Session Present.
    async fn open_session(&mut self) -> Result<(MqttClient, bool)> {
        let number = self.connector.number;
        let connect = self.connect_packet()?;
        let (limit, filter) = match self.behavior {
            Behavior::Fleet { .. } => (RESPONSE_TIMEOUT, format!("command/{number}/#")),
            Behavior::Storm => (STORM_RESPONSE_TIMEOUT, format!("commands/{number}")),
            Behavior::Idle => (STORM_RESPONSE_TIMEOUT, BROADCAST_TOPIC.to_owned()),
        };
        let opened = timeout(limit, self.connector.open(self.node, connect, &mut self.hello)).await;
        let (mut client, ack) = opened.context("no CONNACK in time")??;
        let dropped = |error: anyhow::Error| {
            let cause = format!("after CONNACK: {}", error.root_cause());
            self.recorder.lock().report.activity.dropped.add(cause.clone(), 1);
            anyhow!(cause)
        };
        // A broadcast that is sent again would come before SUBACK.
        if !(ack.session_present && matches!(self.behavior, Behavior::Idle)) {
            timeout(limit, client.subscribe(&filter)).await.context("no SUBACK in time")?.map_err(dropped)?;
        }
        if let Behavior::Fleet { .. } = self.behavior {
            let status =
                Publish { retain: true, ..message(format!("{STATUS_PREFIX}{number}").parse()?, ONLINE) };
            timeout(limit, client.publish(status)).await.context("no PUBACK in time")?.map_err(dropped)?;
        }
        Ok((client, ack.session_present))
    }

    fn connect_packet(&self) -> Result<Connect> {
        let number = self.connector.number;
        let (topic, payload, retain, keepalive_s) = match self.behavior {
            // The telemetry makes pings unnecessary.
            Behavior::Fleet { period_s, .. } => (
                format!("{STATUS_PREFIX}{number}"),
                Bytes::from("offline"),
                true,
                period_s.saturating_add(60),
            ),
            Behavior::Storm | Behavior::Idle => {
                (format!("wills/{number}"), (number as u64).to_be_bytes().to_vec().into(), false, 0)
            }
        };
        let topic = topic.parse()?;
        let properties = PublishProperties::default();
        let will = Will { qos: QoS::AtLeastOnce, retain, topic, payload, delay_s: 0, properties };
        Ok(Connect { will: Some(will), keepalive_s, ..persistent(&format!("device-{number}"))? })
    }

    /// Publishes telemetry until the connection ends. The random phase keeps the fleet's rate constant.
    async fn serve(&self, mut client: MqttClient) -> Result<!> {
        let period_s = match self.behavior {
            Behavior::Fleet { period_s, .. } => period_s,
            Behavior::Storm => return Err(unexpected(client.read().await?)),
            Behavior::Idle => loop {
                let messages = client.receive().await?;
                self.recorder.lock().report.activity.received += messages.len();
            },
        };
        let number = self.connector.number;
        let period = Duration::from_secs(period_s.into());
        let mut due = Instant::now() + period.mul_f64(rand::random());
        let mut overdue_ns = 0;
        loop {
            if let Ok(packet) = timeout_at(due, client.read()).await {
                return Err(unexpected(packet?));
            }
            let id = self.next_message_id();
            let mut payload = id.to_be_bytes().to_vec();
            payload.resize(PAYLOAD_BYTES, 0);
            let telemetry = message(format!("telemetry/{number}").parse()?, payload);
            // The first datagram to arrive over QUIC need not have the PUBACK.
            let is_tcp = !self.connector.network.is_quic;
            let response = is_tcp.then(|| Arrival::watch(&client.stream.socket, id)).transpose()?;
            self.recorder
                .lock()
                .in_flight
                .insert(number, InFlightMessage { overdue_ns, sent_ns: now_ns(), response });
            client.publish(telemetry).await?;
            let mut recorder = self.recorder.lock();
            let latency_ns =
                recorder.in_flight.remove(&number).context("no message is in flight")?.latency_ns();
            recorder.report.acknowledged.push(id);
            recorder.report.activity.puback_ns.push(latency_ns);
            due += period;
            overdue_ns = latency_ns.saturating_sub(u64::from(period_s) * 1_000_000_000);
        }
    }

    /// Returns a message ID that is unique among all processes.
    fn next_message_id(&self) -> u64 {
        let mut recorder = self.recorder.lock();
        recorder.published += 1;
        ((self.connector.number as u64) << 32) | u64::from(recorder.published)
    }

    fn record_end(&self, error: &anyhow::Error) {
        let mut recorder = self.recorder.lock();
        recorder.in_flight.remove(&self.connector.number);
        recorder.report.online -= 1;
        recorder.report.activity.dropped.add(error.to_string(), 1);
    }
}
