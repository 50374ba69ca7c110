//! Starts mosquitto and the broker under test.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use revoq_broker::ListenerKind;
use revoq_tests::InProcessTestCluster;
use tempfile::NamedTempFile;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

const MOSQUITTO: &str = "mosquitto";
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Another process can take the chosen port before mosquitto binds it.
const START_ATTEMPTS: usize = 5;

/// The broker under test.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BrokerUnderTest {
    /// A second mosquitto, with these additional configuration lines.
    Mosquitto(&'static str),
    /// One broker node with `sessions = node`.
    Node,
    /// One broker node and one replica with default settings.
    Single,
    /// Three broker nodes and one replica with default settings.
    Cluster,
}

impl BrokerUnderTest {
    /// The target that `REVOQ_DIFFERENTIAL_TARGET` names, or `self` if the variable is not set.
    pub(crate) fn or_from_environment(self) -> Result<BrokerUnderTest> {
        Ok(match std::env::var("REVOQ_DIFFERENTIAL_TARGET").ok().as_deref() {
            None => self,
            Some("mosquitto") => BrokerUnderTest::Mosquitto(""),
            Some("node") => BrokerUnderTest::Node,
            Some("single") => BrokerUnderTest::Single,
            Some("cluster") => BrokerUnderTest::Cluster,
            Some(other) => {
                bail!("REVOQ_DIFFERENTIAL_TARGET is {other:?}; use mosquitto, node, single or cluster")
            }
        })
    }
}

pub(crate) struct BrokerEndpoints {
    nodes: Vec<SocketAddr>,
    pub(crate) is_mosquitto: bool,
}

impl BrokerEndpoints {
    pub(crate) fn address(&self, node: usize) -> SocketAddr {
        self.nodes[node % self.nodes.len()]
    }
}

pub(crate) struct RunningBroker {
    pub(crate) target: BrokerUnderTest,
    pub(crate) endpoint: BrokerEndpoints,
    server: BrokerHandle,
}

enum BrokerHandle {
    Mosquitto(Box<Child>),
    Revoq(Box<InProcessTestCluster>),
}

impl RunningBroker {
    pub(crate) async fn start(target: BrokerUnderTest) -> Result<RunningBroker> {
        match target {
            BrokerUnderTest::Mosquitto(options) => timeout(START_TIMEOUT, start_mosquitto(options)).await?,
            BrokerUnderTest::Node => start_revoq(target, 1, "node").await,
            BrokerUnderTest::Single => start_revoq(target, 1, "replicated").await,
            BrokerUnderTest::Cluster => start_revoq(target, 3, "replicated").await,
        }
    }

    /// A stalled machine causes these timeouts, after which Revoq differs from a single broker.
    pub(crate) async fn takeover_timeouts(&self) -> Result<f64> {
        let BrokerHandle::Revoq(lab) = &self.server else { return Ok(0.0) };
        let address = lab.cluster.layout().replicas[0].http;
        revoq_tests::http::metric(address, "revoq_control_messages_takeover_timeouts_total", "").await
    }

    pub(crate) async fn stop(self) -> Result<()> {
        match self.server {
            BrokerHandle::Mosquitto(mut child) => child.kill().await?,
            BrokerHandle::Revoq(lab) => lab.cluster.shutdown().await,
        }
        Ok(())
    }
}

async fn start_revoq(target: BrokerUnderTest, nodes: usize, sessions: &str) -> Result<RunningBroker> {
    let lab = InProcessTestCluster::start(1, nodes).await?;
    lab.set("sessions", sessions).await?;
    lab.set("client_certificate", "optional").await?;
    lab.wait_linked().await?;
    if sessions == "replicated" {
        lab.wait_feature("session-ordering").await?;
        lab.wait_message_log().await?;
    }
    let nodes = (0..nodes).map(|node| lab.address(node, ListenerKind::Tcp)).collect::<Result<_>>()?;
    Ok(RunningBroker {
        target,
        endpoint: BrokerEndpoints { nodes, is_mosquitto: false },
        server: BrokerHandle::Revoq(Box::new(lab)),
    })
}

async fn start_mosquitto(options: &'static str) -> Result<RunningBroker> {
    let mut log = Vec::new();
    for _ in 0..START_ATTEMPTS {
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let config = NamedTempFile::new()?;
        std::fs::write(&config, configuration(address.port(), options))?;
        let mut command = Command::new(MOSQUITTO);
        command.arg("-c").arg(config.path()).stdin(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child =
            command.spawn().with_context(|| format!("{MOSQUITTO} did not start; run tests/run"))?;
        let mut lines = BufReader::new(child.stderr.take().context("stderr is piped")?).lines();
        while let Some(line) = lines.next_line().await? {
            if line.ends_with(" running") {
                // A full pipe would block mosquitto.
                tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
                let endpoint = BrokerEndpoints { nodes: vec![address], is_mosquitto: true };
                return Ok(RunningBroker {
                    target: BrokerUnderTest::Mosquitto(options),
                    endpoint,
                    server: BrokerHandle::Mosquitto(Box::new(child)),
                });
            }
            log.push(line);
        }
    }
    bail!("mosquitto exited:\n{}", log.join("\n"))
}

/// Returns a mosquitto configuration whose limits are too high for any script to reach.
fn configuration(port: u16, options: &str) -> String {
    format!(
        "user root\nlog_dest stderr\nconnection_messages false\nallow_anonymous true\nset_tcp_nodelay true\n\
         max_inflight_messages 1024\nmax_queued_messages 100000\n{options}\nlistener {port} 127.0.0.1\n"
    )
}
