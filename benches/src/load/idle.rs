//! Idle connections.

use anyhow::{Context, Result};

use super::IdleConnectionsJob;
use super::connection::{connect, loopback_source, open_in_parallel};
use crate::client::MqttClient;

/// Opens the connections on several threads, from as many loopback addresses as needed.
pub(super) fn run(job: &IdleConnectionsJob) -> Result<Vec<MqttClient>> {
    let config = job.target.tls.as_ref().map(|credentials| credentials.config(false)).transpose()?;
    let one = |_, n: usize| {
        let client_id = format!("{}-{n}", job.name);
        connect(&job.target, config.as_ref(), Some(loopback_source(n)?), &client_id)
            .with_context(|| client_id.clone())
    };
    Ok(open_in_parallel(job.threads, job.count, one)?.into_iter().flatten().collect())
}
