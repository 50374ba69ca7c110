//! `revoq-bench webhooks`: the rate of a webhook, compared with a persistent MQTT subscriber in the same cluster.

pub(super) mod clients;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::{Args, value_parser};
use futures_util::future::try_join_all;
use revoq_proto::v1;
use revoq_proto::v1::webhooks_client::WebhooksClient;
use serde::Serialize;

use crate::report::print_json;
use crate::report::statistics::MedianAndRange;
use crate::servers::admin::{TENANT, set};
use crate::servers::{ClusterSize, ReleaseCluster, Transport, broker_binary};
use crate::system::clock::within;
use crate::system::machine::MachineInfo;
use clients::{Receiver, WINDOW};

const RUN_TIMEOUT: Duration = Duration::from_secs(600);

/// Options of `revoq-bench webhooks`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct WebhooksArguments {
    /// Publishers.
    #[arg(long, default_value_t = 50, value_parser = value_parser!(u16).range(1..=500))]
    publishers: u16,
    /// Messages per publisher and measurement.
    #[arg(long, default_value_t = 2_000, value_parser = value_parser!(u32).range(1..))]
    messages: u32,
    /// Payload size in bytes.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(..=60_000))]
    payload: u16,
    /// Replicas of the control plane.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(1..=5))]
    replicas: u8,
    /// Rounds, after one to warm up. Each measures both consumers, in alternating order.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u16).range(1..))]
    runs: u16,
    /// The directory with `revoq-control` and `revoq-broker`; by default that of this binary.
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
}

/// Messages per second, from the first PUBLISH to the last delivery.
#[derive(Default, Serialize)]
struct RoundRates {
    mqtt_per_s: f64,
    webhook_per_s: f64,
}

/// Prints a table and a line of JSON.
pub(crate) async fn run(arguments: &WebhooksArguments) -> Result<()> {
    let size = ClusterSize { replicas: arguments.replicas.into(), nodes: 2 };
    let binary = broker_binary(arguments.binaries.as_deref())?;
    let cluster = ReleaseCluster::start_with_message_log(&binary, size).await?;
    let mut receiver = Receiver::start().await?;
    create_webhook(&cluster, receiver.url.clone()).await?;
    let mut subscriber = clients::subscribe(&cluster.nodes[1].target(Transport::Tls), "mqtt/#").await?;
    let mut rounds = Vec::new();
    for round in 0..=arguments.runs {
        let mut rates = RoundRates::default();
        for turn in [round, round ^ 1] {
            if turn.is_multiple_of(2) {
                let consume = clients::consume(&mut subscriber, arguments.total());
                rates.mqtt_per_s = arguments.measure(&cluster, "mqtt", consume).await?;
            } else {
                let consume = receiver.consume(arguments.total());
                rates.webhook_per_s = arguments.measure(&cluster, "hook", consume).await?;
            }
        }
        rounds.push(rates);
    }
    arguments.report(cluster.version(), &rounds[1..])?;
    cluster.stop().await
}

async fn create_webhook(cluster: &ReleaseCluster, url: String) -> Result<()> {
    set(&cluster.channel, "message_access", "allow").await?;
    set(&cluster.channel, "outbound_allow", "127.0.0.1").await?;
    let tenant = TENANT.into();
    let name = "bench".into();
    let filter = "hook/#".into();
    let request = v1::CreateWebhookRequest { tenant, name, filter, url, ..Default::default() };
    WebhooksClient::new(cluster.channel.clone()).create(request).await?;
    Ok(())
}

impl WebhooksArguments {
    fn total(&self) -> usize {
        usize::from(self.publishers) * self.messages as usize
    }

    async fn measure(
        &self,
        cluster: &ReleaseCluster,
        prefix: &str,
        consume: impl Future<Output = Result<()>>,
    ) -> Result<f64> {
        let target = cluster.nodes[0].target(Transport::Tls);
        let mut publishers = Vec::new();
        for n in 0..self.publishers {
            let topic = format!("{prefix}/{n}");
            let client = clients::connect(&target, &format!("{prefix}-{n}"), None).await?;
            publishers.push(clients::publish(client, topic, self.payload.into(), self.messages as usize));
        }
        let started = Instant::now();
        let both = async { tokio::try_join!(try_join_all(publishers), consume) };
        within(RUN_TIMEOUT, "delivering the messages", both).await?;
        Ok(self.total() as f64 / started.elapsed().as_secs_f64())
    }

    fn report(&self, version: &str, rounds: &[RoundRates]) -> Result<()> {
        let WebhooksArguments { publishers, messages, payload, replicas, runs, .. } = self;
        let machine = MachineInfo::read();
        println!("{machine}; {replicas} replicas, 2 broker nodes");
        println!(
            "{publishers} publishers, each with {messages} QoS 1 messages of {payload} bytes, window {WINDOW}"
        );
        println!("MQTT over TLS, HTTP without TLS; median [range] of {runs} run(s)\n");
        let spread = |figure: fn(&RoundRates) -> f64| MedianAndRange::of(rounds.iter().map(figure));
        println!("persistent subscriber  {:.0} messages/s", spread(|round| round.mqtt_per_s));
        println!("webhook                {:.0} messages/s", spread(|round| round.webhook_per_s));
        println!("webhook / subscriber   {:.2}", spread(|round| round.webhook_per_s / round.mqtt_per_s));
        print_json("webhooks", &machine, self, &[("revoq", version)], rounds)
    }
}
