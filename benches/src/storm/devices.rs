//! The devices that reconnect, and the backend that receives their wills.
//!
//! They have a thread of their own, so that their handshakes do not delay the timing of suspensions.

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use revoq_mqtt::{Ack, Connect, Packet, PublishProperties, QoS, ReasonCode, Version, Will};
use rustls::ClientConfig;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep};

use crate::client::MqttClient;
use crate::clock::{now_ns, within};
use crate::fleet::subscribe;
use crate::load::loopback_source;

/// Applies only to the setup. The storm has no limit.
const CONNECTS_IN_FLIGHT: usize = 256;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);
const SESSION_EXPIRY_S: u32 = 3_600;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct FleetPlan {
    pub(super) sessions: usize,
    /// The devices use these in turn.
    pub(super) tls: Vec<Arc<ClientConfig>>,
    /// The node that the devices connect to first.
    pub(super) victim: SocketAddr,
    pub(super) live: Vec<SocketAddr>,
}

/// A handle to the clients. Dropping it closes their connections.
pub(super) struct DeviceFleet {
    events: mpsc::UnboundedReceiver<Result<FleetEvent>>,
    pub(super) progress: FleetProgress,
}

#[derive(Default)]
pub(super) struct FleetProgress {
    /// Devices that have subscribed on their first node.
    pub(super) connected: usize,
    /// When each device had subscribed again, by [`now_ns`].
    pub(super) served_ns: Vec<u64>,
    pub(super) resumed: usize,
    pub(super) retries: BTreeMap<String, usize>,
    /// The devices whose will has arrived.
    pub(super) wills: HashSet<usize>,
}

enum FleetEvent {
    Connected,
    Retry(String),
    Served { at_ns: u64, is_resumed: bool },
    Will(usize),
}

impl DeviceFleet {
    /// Starts connecting the clients. Each device moves to a live node as soon as its connection ends.
    pub(super) fn start(plan: FleetPlan) -> Result<DeviceFleet> {
        let (sender, events) = mpsc::unbounded_channel();
        let clients =
            Arc::new(FleetClients { plan, events: sender, setup: Semaphore::new(CONNECTS_IN_FLIGHT) });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    () = clients.events.closed() => {}
                    Err(error) = clients.run() => clients.report(Err(error.context("the backend"))),
                }
            });
        });
        Ok(DeviceFleet { events, progress: FleetProgress::default() })
    }

    /// Updates and prints the progress until `count` reaches `goal` or `timeout` has passed. Fails only if a
    /// client has given up.
    pub(super) async fn wait_for(
        &mut self,
        goal: usize,
        label: &str,
        timeout: Duration,
        count: fn(&FleetProgress) -> usize,
    ) -> Result<()> {
        let (started, mut printed) = (Instant::now(), Instant::now());
        while count(&self.progress) < goal && started.elapsed() < timeout {
            if printed.elapsed() >= PROGRESS_INTERVAL {
                println!("    {} of {goal} {label} after {:.0?}", count(&self.progress), started.elapsed());
                printed = Instant::now();
            }
            // Polling saves a thread wake-up per event.
            sleep(POLL_INTERVAL).await;
            while let Ok(event) = self.events.try_recv() {
                self.progress.record(event?);
            }
        }
        Ok(())
    }
}

impl FleetProgress {
    fn record(&mut self, event: FleetEvent) {
        match event {
            FleetEvent::Connected => self.connected += 1,
            FleetEvent::Retry(cause) => *self.retries.entry(cause).or_default() += 1,
            FleetEvent::Served { at_ns, is_resumed } => {
                self.served_ns.push(at_ns);
                self.resumed += usize::from(is_resumed);
            }
            FleetEvent::Will(device) => {
                self.wills.insert(device);
            }
        }
    }
}

struct FleetClients {
    plan: FleetPlan,
    events: mpsc::UnboundedSender<Result<FleetEvent>>,
    setup: Semaphore,
}

impl FleetClients {
    /// Subscribes the backend, starts the devices, and receives wills until the backend's connection fails.
    async fn run(self: &Arc<Self>) -> Result<()> {
        let tcp = TcpStream::connect(self.plan.live[0]).await?;
        let (mut backend, _) =
            MqttClient::open(tcp, self.plan.tls[0].clone(), persistent("backend")?).await?;
        subscribe(&mut backend, "wills/+").await?;
        for n in 0..self.plan.sessions {
            let clients = Arc::clone(self);
            tokio::spawn(async move {
                if let Err(error) = clients.run_device(n).await {
                    clients.report(Err(error.context(format!("device {n}"))));
                }
            });
        }
        loop {
            let will = match backend.read().await? {
                Some(Packet::Publish(will)) => will,
                other => bail!("expected a will, got {other:?}"),
            };
            self.report(Ok(FleetEvent::Will(str::from_utf8(&will.payload)?.parse()?)));
            let id = will.packet_id.context("a will arrived at QoS 0")?;
            backend.send(&Packet::PubAck(Ack::new(id, ReasonCode::Success))).await?;
        }
    }

    async fn run_device(&self, n: usize) -> Result<()> {
        let permit = self.setup.acquire().await?;
        let (client, _) = Box::pin(self.connect(n, self.plan.victim)).await?;
        drop(permit);
        self.report(Ok(FleetEvent::Connected));
        client.wait_for_disconnect().await;
        let node = self.plan.live[n % self.plan.live.len()];
        let (client, is_resumed) = loop {
            match within(ATTEMPT_TIMEOUT, "reconnecting", Box::pin(self.connect(n, node))).await {
                Ok(connected) => break connected,
                // Without the device's topic, equal causes are counted together.
                Err(error) => {
                    let cause = format!("{error:#}").replace(&topic(n), "its topic");
                    self.report(Ok(FleetEvent::Retry(cause)));
                }
            }
            // Spread the retries over a second.
            sleep(Duration::from_millis(500 + n as u64 % 1_000)).await;
        };
        self.report(Ok(FleetEvent::Served { at_ns: now_ns(), is_resumed }));
        let reason = client.wait_for_disconnect().await;
        bail!("a live node closed the connection, with reason code {reason:#04x}")
    }

    /// Connects device `n` and subscribes. Also returns Session Present.
    async fn connect(&self, n: usize, node: SocketAddr) -> Result<(MqttClient, bool)> {
        let will = Will {
            qos: QoS::AtLeastOnce,
            retain: false,
            topic: format!("wills/{n}").parse()?,
            payload: Bytes::from(n.to_string()),
            delay_s: 0,
            properties: PublishProperties::default(),
        };
        let connect = Connect { will: Some(will), ..persistent(&format!("storm-{n}"))? };
        let socket = TcpSocket::new_v4()?;
        socket.bind(SocketAddr::new(loopback_source(n)?, 0))?;
        let tls = self.plan.tls[n % self.plan.tls.len()].clone();
        let (mut client, ack) = MqttClient::open(socket.connect(node).await?, tls, connect).await?;
        subscribe(&mut client, &topic(n)).await?;
        Ok((client, ack.session_present))
    }

    fn report(&self, event: Result<FleetEvent>) {
        // The receiver is gone once the run is over.
        let _ = self.events.send(event);
    }
}

fn topic(device: usize) -> String {
    format!("commands/{device}")
}

fn persistent(client_id: &str) -> Result<Connect> {
    let mut connect =
        Connect { clean_start: false, keepalive_s: 0, ..Connect::new(Version::V5, client_id.parse()?) };
    connect.properties.session_expiry_s = Some(SESSION_EXPIRY_S);
    Ok(connect)
}
