//! Clients that ping a broker node while something happens to its other clients.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use parking_lot::Mutex;
use revoq_mqtt::Packet;
use tokio::task::JoinSet;

use crate::client::{MqttClient, unexpected};

const PING_INTERVAL: Duration = Duration::from_millis(20);

/// The bystanders, which are disconnected on drop.
#[derive(Default)]
pub(super) struct Bystanders {
    timings: Vec<Arc<Mutex<PingTiming>>>,
    tasks: JoinSet<anyhow::Error>,
}

#[derive(Default)]
struct PingTiming {
    slowest: Duration,
    /// When the unanswered PINGREQ was sent.
    sent: Option<Instant>,
}

impl Bystanders {
    pub(super) fn add(&mut self, mut client: MqttClient) {
        let timing = Arc::<Mutex<PingTiming>>::default();
        self.timings.push(timing.clone());
        self.tasks.spawn(async move {
            loop {
                let sent = *timing.lock().sent.insert(Instant::now());
                let outcome = ping(&mut client).await;
                let slowest = timing.lock().slowest.max(sent.elapsed());
                *timing.lock() = PingTiming { slowest, sent: None };
                if let Err(error) = outcome {
                    return error;
                }
                tokio::time::sleep(PING_INTERVAL).await;
            }
        });
    }

    /// Returns the longest wait for a response since the previous call, in milliseconds.
    pub(super) fn take_slowest_ms(&self) -> f64 {
        let waits = self.timings.iter().map(|timing| {
            let mut timing = timing.lock();
            std::mem::take(&mut timing.slowest).max(timing.sent.map_or(Duration::ZERO, |sent| sent.elapsed()))
        });
        waits.max().unwrap_or_default().as_secs_f64() * 1e3
    }

    /// Fails if a bystander has been disconnected.
    pub(super) fn check(&mut self) -> Result<()> {
        self.tasks.try_join_next().map_or(Ok(()), |ended| Err(ended?.context("a bystander was disconnected")))
    }
}

async fn ping(client: &mut MqttClient) -> Result<()> {
    client.send(&Packet::PingReq).await?;
    match client.read().await? {
        Some(Packet::PingResp) => Ok(()),
        other => Err(unexpected(other)),
    }
}
