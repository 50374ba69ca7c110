//! One persistent subscriber for each client library and MQTT version. All use the first broker node, and
//! reconnect as their library does by default.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use revoq_broker::ListenerKind;
use revoq_tests::ProcessFleet;
use revoq_tests::process::{node, python, run_with};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{DELIVERY_TIMEOUT, TopicCounts, count, is_complete};

/// The listeners that the libraries need in addition to MQTT over TLS.
pub(super) const LISTENERS: [ListenerKind; 2] = [ListenerKind::Tcp, ListenerKind::SecureWebSocket];
const FILTER: &str = "paced/+";
/// rumqttc reconnects whenever it is polled, so the application sets the pace.
const RUMQTTC_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The running subscribers, which are stopped on drop.
#[derive(Default)]
pub(super) struct LibrarySubscribers {
    received: Vec<(String, watch::Receiver<TopicCounts>)>,
    /// A task ends only if its subscriber gives up or misses a message.
    tasks: JoinSet<Result<()>>,
}

/// Polls a client of the rumqttc module that the first argument names. This is a macro because each MQTT version has its own types.
macro_rules! follow_rumqttc {
    ($($library:ident)::+, $qos:expr, $options:expr, $counts:expr) => {{
        use $($library)::+::{AsyncClient, Event, Incoming};
        let (client, mut events) = AsyncClient::new($options, 16);
        loop {
            match events.poll().await {
                Ok(Event::Incoming(Incoming::ConnAck(_))) => client.subscribe(FILTER, $qos).await?,
                Ok(Event::Incoming(Incoming::Publish(publish))) => {
                    let topic = std::str::from_utf8(publish.topic.as_ref())?;
                    record(&$counts, topic, std::str::from_utf8(&publish.payload)?)?;
                }
                Ok(_) => {}
                Err(_) => sleep(RUMQTTC_RETRY_INTERVAL).await,
            }
        }
    }};
}

impl LibrarySubscribers {
    pub(super) async fn start(fleet: &ProcessFleet) -> Result<LibrarySubscribers> {
        let mut all = LibrarySubscribers::default();
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients");
        let root = fleet.directory().join("root.pem");
        let paho_c = fleet.directory().join("paho-c");
        std::fs::write(&root, &fleet.bundle().authority)?;
        let mut compiler = Command::new("cc");
        compiler.arg(sources.join("subscriber.c")).args(["-lpaho-mqtt3as", "-o"]).arg(&paho_c);
        let compiled = run_with(&mut compiler).await?;
        ensure!(compiled.code == 0, "{compiled:?}");
        let port = |kind| fleet.broker_at(0, kind).port().to_string();
        let tls = fleet.broker(0).port().to_string();
        let wss = port(ListenerKind::SecureWebSocket);
        for (version, level) in [("311", "4"), ("5", "5")] {
            let id = format!("mosquitto_sub-{version}");
            let mut command = Command::new("mosquitto_sub");
            command.args(["-V", version, "-h", "localhost", "-p", &tls, "--cafile"]).arg(&root);
            all.run(&id, command.args(["-i", &id, "-c", "-q", "1", "-v", "-t", FILTER]))?;

            for (paho, port, transport) in [("1.6.1", &tls, "tcp"), ("2.1.0", &wss, "websockets")] {
                let id = format!("paho-{paho}-{version}");
                let mut command = Command::new(python(paho)?);
                command.arg(sources.join("subscriber.py")).arg(port).arg(&root);
                all.run(&id, command.args([version, &id, FILTER, transport]))?;
            }

            let id = format!("paho-c-{version}");
            let mut command = Command::new(&paho_c);
            all.run(
                &id,
                command.arg(format!("ssl://localhost:{tls}")).arg(&root).args([level, &id, FILTER]),
            )?;

            let id = format!("mqtt.js-{version}");
            let mut command = node()?;
            command.arg(sources.join("subscriber.js")).arg(format!("wss://localhost:{wss}/mqtt"));
            all.run(&id, command.args([FILTER, "--version", level, "--id", &id, "--ca"]).arg(&root))?;
        }
        let address = fleet.broker_tcp(0);
        all.spawn("rumqttc-311", |counts| rumqttc_v311(address, counts));
        all.spawn("rumqttc-5", |counts| rumqttc_v5(address, counts));
        Ok(all)
    }

    /// Waits until every subscriber has received the `published` messages that match its filter.
    pub(super) async fn expect(&mut self, published: &TopicCounts) -> Result<()> {
        let mut published = published.clone();
        published.retain(|topic, _| topic.starts_with(FILTER.trim_end_matches('+')));
        for (name, received) in &mut self.received {
            let arrival = received.wait_for(|counts| is_complete(counts, &published));
            match timeout(DELIVERY_TIMEOUT, arrival).await.map(|counts| counts.is_ok()) {
                Ok(true) => {}
                Ok(false) => return self.tasks.join_next().await.context("no subscriber is running")??,
                Err(_) => bail!("{name} received {:?} of {published:?}", *received.borrow()),
            }
        }
        Ok(())
    }

    /// Starts a program that prints the topic and payload of each message.
    fn run(&mut self, name: &str, command: &mut Command) -> Result<()> {
        let command = command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().with_context(|| format!("{name} did not start"))?;
        let mut lines = BufReader::new(child.stdout.take().context("no standard output")?).lines();
        self.spawn(name, |counts| async move {
            while let Some(line) = lines.next_line().await? {
                let (topic, payload) =
                    line.split_once(' ').with_context(|| format!("it printed {line:?}"))?;
                record(&counts, topic, payload)?;
            }
            bail!("it gave up: {}", child.wait().await?)
        });
        Ok(())
    }

    fn spawn<F>(&mut self, name: &str, follow: impl FnOnce(watch::Sender<TopicCounts>) -> F)
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let name = name.to_owned();
        let (counts, received) = watch::channel(TopicCounts::new());
        self.received.push((name.clone(), received));
        let following = follow(counts);
        self.tasks.spawn(async move { following.await.context(name) });
    }
}

fn record(counts: &watch::Sender<TopicCounts>, topic: &str, payload: &str) -> Result<()> {
    let mut result = Ok(());
    counts.send_modify(|counts| result = count(counts, topic, payload));
    result
}

async fn rumqttc_v311(address: SocketAddr, counts: watch::Sender<TopicCounts>) -> Result<()> {
    let mut options = rumqttc::MqttOptions::new("rumqttc-311", address.ip().to_string(), address.port());
    options.set_clean_session(false);
    follow_rumqttc!(rumqttc, rumqttc::QoS::AtLeastOnce, options, counts)
}

async fn rumqttc_v5(address: SocketAddr, counts: watch::Sender<TopicCounts>) -> Result<()> {
    let mut options = rumqttc::v5::MqttOptions::new("rumqttc-5", address.ip().to_string(), address.port());
    options.set_clean_start(false).set_session_expiry_interval(Some(3600));
    follow_rumqttc!(rumqttc::v5, rumqttc::v5::mqttbytes::QoS::AtLeastOnce, options, counts)
}
