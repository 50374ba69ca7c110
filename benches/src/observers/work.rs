//! The worker process.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::flow::{self, FlowCounters};
use super::{ClientFleetJob, ClientFleetReport};
use crate::client::MqttClient;
use crate::client::tls::{self, with_certificate};
use crate::system::clock::now_ns;

/// Handshakes in flight: enough to keep two cores busy.
const HANDSHAKES_IN_FLIGHT: usize = 32;

/// Runs one job, then exits the process.
pub(crate) async fn worker() -> Result<()> {
    let mut input = BufReader::new(tokio::io::stdin());
    let mut line = String::new();
    input.read_line(&mut line).await?;
    let job: ClientFleetJob = serde_json::from_str(&line).context("reading the job")?;
    let (reports, queue) = mpsc::unbounded_channel();
    let printer = tokio::spawn(print(queue));
    let stop = CancellationToken::new();
    match open(&job, &reports, &stop).await {
        Ok((flows, _sessions)) => {
            reports.send(ClientFleetReport::Open)?;
            // The parent closes standard input to stop the worker.
            input.read_to_end(&mut Vec::new()).await?;
            stop.cancel();
            let tallies = flows.join_all().await;
            reports.send(total(&tallies))?;
        }
        Err(error) => reports.send(ClientFleetReport::Failed(format!("{error:#}")))?,
    }
    drop(reports);
    // Live sessions still hold a sender, so the printer may never finish. They have nothing to report.
    let _ = tokio::time::timeout(Duration::from_millis(500), printer).await;
    std::process::exit(0)
}

async fn print(mut queue: mpsc::UnboundedReceiver<ClientFleetReport>) -> Result<()> {
    let mut out = tokio::io::stdout();
    let mut reports = Vec::new();
    while queue.recv_many(&mut reports, 1_024).await > 0 {
        let mut lines = Vec::new();
        for report in reports.drain(..) {
            serde_json::to_writer(&mut lines, &report)?;
            lines.push(b'\n');
        }
        out.write_all(&lines).await?;
        out.flush().await?;
    }
    Ok(())
}

fn total(tallies: &[FlowCounters]) -> ClientFleetReport {
    let acknowledged = tallies.iter().map(|tally| tally.acknowledged).sum();
    let lost = tallies.iter().map(|tally| tally.acknowledged.saturating_sub(tally.delivered)).sum();
    let broken = tallies.iter().map(|tally| u64::from(tally.broken)).sum();
    ClientFleetReport::Flows { acknowledged, lost, broken }
}

/// Opens all sessions; each reports its own end.
async fn open(
    job: &ClientFleetJob,
    reports: &mpsc::UnboundedSender<ClientFleetReport>,
    stop: &CancellationToken,
) -> Result<(JoinSet<FlowCounters>, JoinSet<()>)> {
    let shared = tls::config(std::slice::from_ref(&job.root))?;
    let configurations = job.leaves.iter().map(|leaf| with_certificate(&shared, leaf.clone()));
    let configurations = configurations.collect::<Result<Vec<_>>>()?;
    let permits = Arc::new(Semaphore::new(HANDSHAKES_IN_FLIGHT));
    let mut opening = JoinSet::new();
    for session in 0..job.sessions {
        let leaf = session % job.leaves.len();
        let broker = (session / job.leaves.len() + session) % job.brokers.len();
        let address = job.brokers[broker];
        let config = configurations[leaf].clone();
        let permits = permits.clone();
        let client_id = format!("{}-{session}", job.name);
        opening.spawn(async move {
            let _permit = permits.acquire().await?;
            MqttClient::connect(address, config, &client_id).await.map(|client| (leaf, broker, client))
        });
    }
    let mut sessions = JoinSet::new();
    while let Some(opened) = opening.join_next().await {
        let (leaf, broker, client) = opened??;
        let reports = reports.clone();
        sessions.spawn(async move {
            let reason = client.wait_for_disconnect().await;
            // The parent may have exited.
            let _ = reports.send(ClientFleetReport::Closed { leaf, broker, at_ns: now_ns(), reason });
        });
    }
    let mut flows = JoinSet::new();
    for (n, broker) in job.brokers.iter().flat_map(|broker| (0..job.flows).map(move |n| (n, broker))) {
        let topic = format!("{}/{}/{n}", job.name, broker.port());
        let config = configurations[n % configurations.len()].clone();
        let mut client = MqttClient::connect(*broker, config, &topic.replace('/', "-")).await?;
        client.subscribe(&topic).await?;
        flows.spawn(flow::run(client, topic.parse()?, stop.clone()));
    }
    Ok((flows, sessions))
}
