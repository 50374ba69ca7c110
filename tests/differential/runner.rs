//! Runs a script against one broker.
//!
//! No result depends on timing. A timeout only ends a run that has failed, and `sync` uses these barriers:
//!
//! 1. Every client awaits its responses, and every connection that was taken over must close.
//! 2. Every client waits for as many messages as it received from mosquitto. This covers wills, whose
//!    client cannot send a sentinel after them. The client `observer` subscribes to all will topics, so
//!    every will is received. mosquitto needs no such wait: it is single-threaded, and publishes a will
//!    when it closes the socket.
//! 3. Every client that has sent anything publishes a *sentinel* message at each QoS, and all connected
//!    clients wait for all sentinels. Any unexpected message arrives before them. A connection that closes
//!    before the `sync` sends its sentinels just before it closes.
//!
//! `elapse` reads the broker's own clock, by waiting for a delayed will.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use anyhow::{Context, Result};
use revoq_mqtt::QoS;
use tokio::time::timeout;

use crate::allowed;
use crate::brokers::BrokerEndpoints;
use crate::client::ScriptedClient;
use crate::packets::{SENTINEL_TOPIC, TopicNamespace};
use crate::script::{
    ClientAction, CloseMethod, ConnectOptions, LONG_S, MqttTestScript, SHORT_S, ScriptMessage,
    ScriptStepKind, WILL_TOPICS,
};
use crate::socket::MqttSocket;
use crate::transcript::{ClientObservations, PhaseObservations, ScriptRunTranscript};

const OBSERVER: &str = "observer";
/// The name under which the [pooled](allowed::is_pooled) deliveries of all clients are recorded.
const POOL: &str = "(any member)";
/// The will delay that `elapse` waits for. The margin covers timers with a resolution of one second.
const ELAPSE_S: u32 = SHORT_S + 2;

/// Runs the script, followed by `sync`. `expected` is mosquitto's transcript, unless this run produces it.
pub(crate) async fn run(
    script: &MqttTestScript,
    endpoint: &BrokerEndpoints,
    expected: Option<&ScriptRunTranscript>,
    step_timeout: Duration,
) -> ScriptRunTranscript {
    let mut runner = ScriptRunner {
        endpoint,
        expected,
        namespace: TopicNamespace::unique(),
        clients: BTreeMap::new(),
        superseded: Vec::new(),
        last_sentinels: Vec::new(),
        sentinels_sent: 0,
        phases: Vec::new(),
    };
    let error = runner.run(script, step_timeout).await.err().map(|error| format!("{error:#}"));
    if error.is_some() {
        runner.record_phase();
    }
    ScriptRunTranscript { phases: runner.phases, error }
}

struct ScriptRunner<'a> {
    endpoint: &'a BrokerEndpoints,
    expected: Option<&'a ScriptRunTranscript>,
    namespace: TopicNamespace,
    clients: BTreeMap<String, ScriptedClient>,
    /// Connections that were taken over, which the broker must close.
    superseded: Vec<MqttSocket>,
    /// The sentinels of connections that have ended, which only the observer waits for.
    last_sentinels: Vec<String>,
    sentinels_sent: usize,
    phases: Vec<PhaseObservations>,
}

impl ScriptRunner<'_> {
    async fn run(&mut self, script: &MqttTestScript, limit: Duration) -> Result<()> {
        within(limit, self.start_observer()).await.context("connecting the observer")?;
        for (index, step) in script.0.iter().enumerate() {
            let result = match &step.kind {
                ScriptStepKind::Sync => within(limit, self.sync()).await,
                ScriptStepKind::Elapse => {
                    within(limit + Duration::from_secs(u64::from(ELAPSE_S) + 1), self.elapse()).await
                }
                ScriptStepKind::Client(name, action) => {
                    let next = script.0.get(index + 1).map(|next| &next.kind);
                    let is_pipelined = matches!(next, Some(ScriptStepKind::Client(next, _)) if next == name);
                    within(limit, self.act(name, action, is_pipelined)).await
                }
            };
            result.with_context(|| format!("step {} ({})", index + 1, step.text))?;
        }
        within(limit, self.sync()).await.context("the final sync")
    }

    fn client(&mut self, name: &str) -> &mut ScriptedClient {
        self.clients.entry(name.to_owned()).or_insert_with(|| ScriptedClient::new(name, self.namespace))
    }

    fn connected(&mut self) -> impl Iterator<Item = (&String, &mut ScriptedClient)> {
        self.clients.iter_mut().filter(|(_, client)| client.connection.is_some())
    }

    async fn start_observer(&mut self) -> Result<()> {
        self.connect(OBSERVER, &ConnectOptions::clean(0)).await?;
        self.client(OBSERVER).watch(&format!("{WILL_TOPICS}#"))?;
        self.subscribe_to_sentinels().await
    }

    async fn act(&mut self, name: &str, action: &ClientAction, is_pipelined: bool) -> Result<()> {
        match action {
            ClientAction::Connect(login) => self.connect(name, login).await?,
            ClientAction::Publish(message) => self.publish(name, message).await?,
            ClientAction::Subscribe(subscription) => self.client(name).subscribe(subscription)?,
            ClientAction::Unsubscribe(filter) => self.client(name).unsubscribe(filter)?,
            ClientAction::Await => self.client(name).await_responses().await?,
            ClientAction::Receive(payload) => {
                let suffix = format!(":{payload}");
                let has_it = |seen: &ClientObservations| {
                    seen.deliveries.iter().any(|one| one.content.payload.ends_with(&suffix))
                };
                self.client(name).until(|client| has_it(&client.observations)).await?;
            }
            ClientAction::Hold(hold) => self.client(name).connected()?.hold = Some(*hold),
            ClientAction::Close(close) => {
                self.send_last_sentinels(name).await?;
                self.client(name).close(*close).await?;
            }
            ClientAction::Abandon { node } => self.abandon(name, &ConnectOptions::clean(*node)).await?,
        }
        if let Some(connection) = &mut self.client(name).connection {
            connection.is_active |= matches!(
                action,
                ClientAction::Publish(_) | ClientAction::Subscribe(_) | ClientAction::Unsubscribe(_)
            );
            if !is_pipelined {
                connection.socket.flush().await?;
            }
        }
        Ok(())
    }

    async fn connect(&mut self, name: &str, login: &ConnectOptions) -> Result<()> {
        if let Some(previous) = self.client(name).connection.as_ref().map(|previous| previous.login.clone()) {
            self.send_last_sentinels(name).await?;
            if allowed::must_drop_before_takeover(self.endpoint.is_mosquitto, &previous, login) {
                self.client(name).close(CloseMethod::Drop).await?;
            } else {
                // Without this ping, the new CONNECT would race with packets on the previous connection.
                self.client(name).ping().await?;
            }
        }
        let address = self.endpoint.address(login.node);
        let previous = self.client(name).connect(address, login).await?;
        self.superseded.extend(previous);
        Ok(())
    }

    /// Sends CONNECT, half-closes the socket and waits for the broker to close it. Without that wait, even a
    /// single broker could read this CONNECT and the next CONNECT in either order.
    async fn abandon(&mut self, name: &str, login: &ConnectOptions) -> Result<()> {
        let mut socket = MqttSocket::open(self.endpoint.address(login.node), login.version).await?;
        socket.queue(&self.namespace.connect(name, login)?)?;
        socket.shutdown().await?;
        socket.drain().await
    }

    async fn publish(&mut self, name: &str, message: &ScriptMessage) -> Result<()> {
        self.client(name).publish(message)?;
        if message.qos == QoS::ExactlyOnce && allowed::must_complete_qos2(self.endpoint.is_mosquitto) {
            self.client(name).complete().await?;
        }
        Ok(())
    }

    /// Queues a sentinel at each of these QoS levels, and returns their payloads as they will be received.
    async fn send_sentinels(&mut self, name: &str, levels: &[QoS]) -> Result<Vec<String>> {
        let mut payloads = Vec::new();
        for qos in levels {
            self.sentinels_sent += 1;
            let message = ScriptMessage::new(SENTINEL_TOPIC, &self.sentinels_sent.to_string(), *qos)?;
            self.publish(name, &message).await?;
            payloads.push(format!("{name}:{}", message.payload));
        }
        Ok(payloads)
    }

    async fn send_last_sentinels(&mut self, name: &str) -> Result<()> {
        if self.client(name).connected()?.is_active {
            let payloads = self.send_sentinels(name, &[QoS::AtMostOnce, QoS::AtLeastOnce]).await?;
            self.last_sentinels.extend(payloads);
        }
        Ok(())
    }

    /// Subscribes the new connections to sentinels, and awaits the responses of all clients.
    async fn subscribe_to_sentinels(&mut self) -> Result<()> {
        for (name, client) in self.connected() {
            let connection = client.connected()?;
            if !connection.receives_sentinels {
                connection.receives_sentinels = true;
                connection.is_active = true;
                client.watch(SENTINEL_TOPIC)?;
            }
            client.await_responses().await.with_context(|| format!("client {name}"))?;
        }
        Ok(())
    }

    async fn exchange_sentinels(&mut self) -> Result<()> {
        let mut sentinels = Vec::new();
        let names: Vec<String> = self.connected().map(|(name, _)| name.clone()).collect();
        for name in &names {
            // The observer's sentinels follow whatever mosquitto has published for a connection that ended.
            if take(&mut self.client(name).connected()?.is_active) || name == OBSERVER {
                let levels = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];
                sentinels.extend(self.send_sentinels(name, &levels).await?);
                self.client(name).complete().await.with_context(|| format!("client {name}"))?;
            }
        }
        for (name, client) in self.connected() {
            let received =
                client.until(|client| sentinels.iter().all(|one| client.sentinels.contains(one))).await;
            received.with_context(|| format!("client {name}"))?;
            client.complete().await.with_context(|| format!("client {name}"))?;
        }
        Ok(())
    }

    async fn await_ended_connections(&mut self) -> Result<()> {
        for socket in take(&mut self.superseded) {
            socket.drain().await?;
        }
        let sentinels = take(&mut self.last_sentinels);
        self.client(OBSERVER)
            .until(|observer| sentinels.iter().all(|one| observer.sentinels.contains(one)))
            .await
    }

    async fn sync(&mut self) -> Result<()> {
        self.subscribe_to_sentinels().await?;
        self.await_ended_connections().await?;
        if let Some(expected) = self.expected.and_then(|expected| expected.phases.get(self.phases.len())) {
            for (name, client) in self.connected() {
                let count = expected.get(name).map_or(0, |seen| seen.deliveries.len());
                let received = client.until(|client| client.observations.deliveries.len() >= count).await;
                received.with_context(|| format!("client {name}"))?;
            }
            let count = expected.get(POOL).map_or(0, |seen| seen.deliveries.len());
            while self.clients.values().map(|client| client.pooled.len()).sum::<usize>() < count {
                for (name, client) in self.connected() {
                    client.ping().await.with_context(|| format!("client {name}"))?;
                }
            }
        }
        self.exchange_sentinels().await?;
        self.record_phase();
        Ok(())
    }

    async fn elapse(&mut self) -> Result<()> {
        self.subscribe_to_sentinels().await?;
        self.await_ended_connections().await?;
        self.exchange_sentinels().await?;
        let name = format!("timer{}", self.phases.len());
        let will = Some(ScriptMessage::new(SENTINEL_TOPIC, "elapsed", QoS::AtLeastOnce)?);
        self.connect(
            &name,
            &ConnectOptions { expiry_s: LONG_S, will, will_delay_s: ELAPSE_S, ..ConnectOptions::clean(0) },
        )
        .await?;
        self.client(&name).close(CloseMethod::Drop).await?;
        self.last_sentinels.push(format!("{name}:elapsed"));
        self.sync().await
    }

    fn record_phase(&mut self) {
        let deliveries = self.clients.values_mut().flat_map(|client| take(&mut client.pooled)).collect();
        let pool = (POOL.to_owned(), ClientObservations { responses: Vec::new(), deliveries });
        let phase = self.clients.iter_mut().map(|(name, client)| {
            let ClientObservations { responses, deliveries } = take(&mut client.observations);
            (name.clone(), ClientObservations { responses: allowed::responses(responses), deliveries })
        });
        self.phases.push(phase.chain([pool]).collect());
    }
}

async fn within(limit: Duration, step: impl Future<Output = Result<()>>) -> Result<()> {
    timeout(limit, Box::pin(step)).await.ok().with_context(|| format!("timed out after {limit:?}"))?
}
