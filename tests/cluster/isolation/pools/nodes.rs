//! The pools of a broker node that a configuration key can make small. The others have unit tests.

use std::num::NonZeroU16;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use futures_util::future::LocalBoxFuture;
use revoq_broker::ListenerKind;
use revoq_mqtt::{Connect, ReasonCode};
use revoq_proto::v1;
use revoq_tests::transports::{self, TransportStream};
use revoq_tests::{ConnectRejection, FleetConfig, MqttTestClient, ProcessFleet, packets, until};

const TIMEOUT: Duration = Duration::from_secs(60);
const GREEDY: &str = "greedy";
const MODEST: &str = "modest";
const TRANSPORTS: [ListenerKind; 5] = [
    ListenerKind::Tls,
    ListenerKind::Tcp,
    ListenerKind::WebSocket,
    ListenerKind::SecureWebSocket,
    ListenerKind::Quic,
];

type Client = MqttTestClient<TransportStream>;
type Step = fn(&mut Node) -> LocalBoxFuture<'_, Result<()>>;

struct PoolCase {
    name: &'static str,
    /// The environment variable that makes the pool small, and its value.
    size: (&'static str, &'static str),
    sessions: &'static str,
    /// The label under which `limit_refusals_total` counts the refusals.
    limit: &'static str,
    /// Exhausts the pool as [`GREEDY`].
    exhaust: Step,
    /// Uses the pool as [`MODEST`].
    use_pool: Step,
}

const CASES: [PoolCase; 6] = [
    PoolCase {
        name: "connections",
        size: ("REVOQ_BROKER_CONNECTIONS_MAX", "100"),
        sessions: "replicated",
        limit: "connections",
        exhaust: |node| Box::pin(node.exhaust_connections()),
        use_pool: |node| Box::pin(node.connect_over_each_transport()),
    },
    PoolCase {
        name: "connections without CONNECT",
        size: ("REVOQ_BROKER_CONNECTIONS_MAX", "20"),
        sessions: "replicated",
        limit: "connections",
        exhaust: |node| Box::pin(node.open_without_connect()),
        use_pool: |node| Box::pin(node.connect_over_each_transport()),
    },
    PoolCase {
        name: "offline sessions",
        size: ("REVOQ_BROKER_SESSIONS_AWAY_MAX", "10"),
        sessions: "node",
        limit: "sessions",
        exhaust: |node| Box::pin(node.exhaust_sessions()),
        use_pool: |node| Box::pin(node.receive_while_offline()),
    },
    PoolCase {
        name: "messages for offline clients",
        size: ("REVOQ_BROKER_QUEUED_BYTES_MAX", "100000"),
        sessions: "node",
        limit: "queued",
        exhaust: |node| Box::pin(node.queue_while_offline()),
        use_pool: |node| Box::pin(node.receive_while_offline()),
    },
    PoolCase {
        name: "messages that are queued at a disconnect",
        size: ("REVOQ_BROKER_QUEUED_BYTES_MAX", "100000"),
        sessions: "node",
        limit: "queued",
        exhaust: |node| Box::pin(node.queue_and_disconnect()),
        use_pool: |node| Box::pin(node.receive_while_offline()),
    },
    PoolCase {
        name: "messages for connected clients",
        size: ("REVOQ_BROKER_OUTBOUND_BYTES_MAX", "2000000"),
        sessions: "node",
        limit: "outbound",
        exhaust: |node| Box::pin(node.exhaust_outbound_memory()),
        use_pool: |node| Box::pin(node.receive_backlog()),
    },
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_that_exhausts_a_pool_of_a_node_leaves_room_for_another() -> Result<()> {
    for case in &CASES {
        let mut node = Node::start(case).await?;
        (case.exhaust)(&mut node).await.with_context(|| format!("exhausting {}", case.name))?;
        let label = format!("limit=\"{}\"", case.limit);
        until(&format!("the pool of {} refuses", case.name), TIMEOUT, || async {
            Ok((node.fleet.metric(0, "revoq_broker_limit_refusals_total", &label).await? > 0.0).then_some(()))
        })
        .await?;
        (case.use_pool)(&mut node).await.with_context(|| format!("using {}", case.name))?;
    }
    Ok(())
}

/// One broker node, and one device with a token in each tenant.
struct Node {
    fleet: ProcessFleet,
    /// The clients that stay connected.
    clients: Vec<Client>,
}

impl Node {
    async fn start(case: &PoolCase) -> Result<Node> {
        let config = FleetConfig::single("off", &TRANSPORTS[1..]);
        let broker_environment = vec![case.size, ("REVOQ_BROKER_CONNECT_TIMEOUT", "10m")];
        let fleet = ProcessFleet::start(FleetConfig { broker_environment, ..config }).await?;
        for tenant in [GREEDY, MODEST] {
            fleet.create_open_tenant(tenant).await?;
            let request = v1::CreateTokenRequest {
                tenant: tenant.into(),
                device: "device".into(),
                text: token(tenant),
                ..Default::default()
            };
            v1::tokens_client::TokensClient::new(fleet.channel(0)?).create(request).await?;
        }
        // Its fence also shows that the node knows of both tenants.
        fleet.set("client_certificate", "optional").await?;
        fleet.set("sessions", case.sessions).await?;
        Ok(Node { fleet, clients: Vec::new() })
    }

    async fn try_connect(
        &self,
        tenant: &str,
        kind: ListenerKind,
        connect: Connect,
    ) -> Result<Result<Client, ConnectRejection>> {
        let stream = transports::open(kind, self.fleet.broker_at(0, kind), self.fleet.tls(None)?);
        MqttTestClient::connect_over(stream, Connect { username: Some(token(tenant).parse()?), ..connect })
            .await
    }

    async fn connect(&self, tenant: &str, kind: ListenerKind, connect: Connect) -> Result<Client> {
        let attempt = self.try_connect(tenant, kind, connect).await?;
        attempt.map_err(|rejection| anyhow!("{tenant} was rejected over {kind:?}: {rejection:?}"))
    }

    /// Connects a persistent client that subscribes to its own ID, and takes one message at a time.
    async fn subscriber(&self, tenant: &str, id: &str) -> Result<Client> {
        let mut connect = packets::persistent(id, 3600)?;
        connect.properties.receive_max = Some(NonZeroU16::MIN);
        let mut client = self.connect(tenant, ListenerKind::Tcp, connect).await?;
        client.subscribe(id).await?;
        Ok(client)
    }

    async fn publish(&self, tenant: &str, topic: &str, sizes: &[usize]) -> Result<()> {
        let mut client = self.connect(tenant, ListenerKind::Tcp, clean("publisher")?).await?;
        for size in sizes {
            client.publish_acknowledged(topic, &"x".repeat(*size)).await?;
        }
        Ok(())
    }

    async fn wait_offline(&self, sessions: f64) -> Result<()> {
        self.fleet.wait_metric(0, "revoq_broker_sessions_away", "", sessions).await
    }

    async fn exhaust_connections(&mut self) -> Result<()> {
        for (number, kind) in (0..90).zip(TRANSPORTS.into_iter().cycle()) {
            self.clients.push(self.connect(GREEDY, kind, clean(&number.to_string())?).await?);
        }
        for kind in TRANSPORTS {
            let rejection = self.try_connect(GREEDY, kind, clean("further")?).await?.err();
            ensure!(
                matches!(rejection, Some(ConnectRejection::ConnAck(ReasonCode::ServerBusy))),
                "{kind:?}: {rejection:?}"
            );
        }
        let refused = self.fleet.revoqctl_ok(&["session", "refused", "--tenant", GREEDY]).await?;
        ensure!(refused.contains("the tenant has used its share of connections_max"), "{refused}");
        Ok(())
    }

    async fn open_without_connect(&mut self) -> Result<()> {
        for kind in TRANSPORTS.repeat(10) {
            let stream = transports::open(kind, self.fleet.broker_at(0, kind), self.fleet.tls(None)?).await?;
            self.clients.push(MqttTestClient::over(stream, revoq_mqtt::Version::V5));
        }
        Ok(())
    }

    async fn connect_over_each_transport(&mut self) -> Result<()> {
        for kind in TRANSPORTS {
            self.clients.push(self.connect(MODEST, kind, clean(&format!("{kind:?}"))?).await?);
        }
        Ok(())
    }

    async fn exhaust_sessions(&mut self) -> Result<()> {
        for number in 0..10 {
            self.subscriber(GREEDY, &number.to_string()).await?;
        }
        self.wait_offline(9.0).await
    }

    async fn queue_while_offline(&mut self) -> Result<()> {
        self.subscriber(GREEDY, "offline").await?;
        self.wait_offline(1.0).await?;
        self.publish(GREEDY, "offline", &[5_000; 25]).await
    }

    async fn queue_and_disconnect(&mut self) -> Result<()> {
        let stalled = self.subscriber(GREEDY, "stalled").await?;
        self.publish(GREEDY, "stalled", &[5_000; 25]).await?;
        drop(stalled);
        self.wait_offline(1.0).await
    }

    async fn receive_while_offline(&mut self) -> Result<()> {
        let before = self.fleet.metric(0, "revoq_broker_sessions_away", "").await?;
        self.subscriber(MODEST, "offline").await?;
        self.wait_offline(before + 1.0).await?;
        self.publish(MODEST, "offline", &[5_000]).await?;
        let mut client =
            self.connect(MODEST, ListenerKind::Tcp, packets::persistent("offline", 3600)?).await?;
        ensure!(client.next_message().await?.payload.len() == 5_000);
        Ok(())
    }

    /// The largest queue belongs to the other tenant, whose client is the first in `clients`.
    async fn exhaust_outbound_memory(&mut self) -> Result<()> {
        self.clients.push(self.subscriber(MODEST, "slow").await?);
        self.publish(MODEST, "slow", &[1, 300_000]).await?;
        for id in (0..25).map(|number| number.to_string()) {
            self.clients.push(self.subscriber(GREEDY, &id).await?);
            self.publish(GREEDY, &id, &[1, 100_000]).await?;
        }
        Ok(())
    }

    async fn receive_backlog(&mut self) -> Result<()> {
        for size in [1, 300_000] {
            ensure!(self.clients[0].next_message().await?.payload.len() == size);
        }
        Ok(())
    }
}

fn token(tenant: &str) -> String {
    format!("token-of-the-{tenant}-tenant")
}

fn clean(client_id: &str) -> Result<Connect> {
    Ok(Connect::new(revoq_mqtt::Version::V5, client_id.parse()?))
}
