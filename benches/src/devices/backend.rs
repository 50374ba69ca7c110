//! The subscribers of the devices' messages and statuses.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use revoq_mqtt::Connect;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::device::{ONLINE, QUICK_RETRY, RESPONSE_TIMEOUT, STATUS_PREFIX};
use super::{Causes, Connector};
use crate::client::{MqttClient, clean, persistent};
use crate::system::clock::within;

/// After this long without progress, a subscriber regards the remaining messages as missing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A persistent subscriber that reconnects until it is dropped. The first 8 bytes of a payload are its ID.
pub(crate) struct Backend {
    state: Arc<Mutex<BackendState>>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Default)]
struct BackendState {
    received: HashSet<u64>,
    dropped: Causes,
}

impl Backend {
    /// Subscribes only once, so that the loss of the session shows as missing messages.
    pub(crate) async fn start(connector: Connector, filter: &str) -> Result<Backend> {
        let connect = persistent("backend")?;
        let mut client = open(&connector, &connect).await.context("connecting the backend")?;
        within(IDLE_TIMEOUT, "subscribing the backend", client.subscribe(filter)).await?;
        let state = Arc::<Mutex<BackendState>>::default();
        let shared = state.clone();
        let task = tokio::spawn(async move {
            loop {
                let Err(error) = collect(client, &shared).await;
                shared.lock().dropped.add(format!("the backend: {error}"), 1);
                client = loop {
                    if let Ok(client) = open(&connector, &connect).await {
                        break client;
                    }
                };
            }
        });
        Ok(Backend { state, _task: AbortOnDropHandle::new(task) })
    }

    /// Returns the connections that ended since the previous call.
    pub(crate) fn take_dropped(&self) -> Causes {
        std::mem::take(&mut self.state.lock().dropped)
    }

    /// Waits for these messages, and returns the number that did not arrive.
    pub(crate) async fn count_missing(&self, mut ids: Vec<u64>) -> usize {
        let mut progressed = Instant::now();
        while !ids.is_empty() && progressed.elapsed() < IDLE_TIMEOUT {
            sleep(POLL_INTERVAL).await;
            let before = ids.len();
            let mut state = self.state.lock();
            ids.retain(|id| !state.received.remove(id));
            if ids.len() < before {
                progressed = Instant::now();
            }
        }
        ids.len()
    }
}

/// Returns how many of the devices numbered below `devices` have the retained status `online`.
pub(crate) async fn count_online_statuses(connector: &Connector, devices: usize) -> Result<usize> {
    let connect = clean("statuses")?;
    let mut client = open(connector, &connect).await?;
    within(IDLE_TIMEOUT, "subscribing", client.subscribe(&format!("{STATUS_PREFIX}+"))).await?;
    let mut statuses = HashMap::new();
    while statuses.len() < devices
        && let Ok(messages) = timeout(IDLE_TIMEOUT, client.receive()).await
    {
        for message in messages? {
            let number: usize = message.topic.as_str().trim_start_matches(STATUS_PREFIX).parse()?;
            if number < devices && message.retain {
                statuses.insert(number, message.payload == ONLINE);
            }
        }
    }
    Ok(statuses.into_values().filter(|is_online| *is_online).count())
}

/// Tries random nodes for a while.
async fn open(connector: &Connector, connect: &Connect) -> Result<MqttClient> {
    let started = Instant::now();
    let mut hello = None;
    loop {
        let attempt = connector.open(rand::random_range(0..connector.nodes()), connect.clone(), &mut hello);
        match within(RESPONSE_TIMEOUT, "waiting for CONNACK", attempt).await {
            Ok((client, _)) => return Ok(client),
            Err(error) if started.elapsed() > IDLE_TIMEOUT => return Err(error),
            Err(_) => sleep(QUICK_RETRY).await,
        }
    }
}

async fn collect(mut client: MqttClient, state: &Mutex<BackendState>) -> Result<!> {
    loop {
        let messages = client.receive().await?;
        let ids = messages.iter().filter_map(|message| message.payload.first_chunk().copied());
        state.lock().received.extend(ids.map(u64::from_be_bytes));
    }
}
