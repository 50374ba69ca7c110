//! Idle connections.

use anyhow::{Context, Result};

use super::IdleConnectionsJob;
use super::connection::{LoadConnection, loopback_source, open_in_parallel, tls};

/// Opens the connections on several threads, from as many loopback addresses as needed.
pub(super) fn run(job: &IdleConnectionsJob) -> Result<Vec<LoadConnection>> {
    let config = job.target.tls.as_ref().map(|credentials| tls(credentials, false)).transpose()?;
    let one = |_, n: usize| {
        let client_id = format!("{}-{n}", job.name);
        LoadConnection::open(&job.target, config.as_ref(), Some(loopback_source(n)?), &client_id)
            .with_context(|| client_id.clone())
    };
    Ok(open_in_parallel(job.threads, job.count, one)?.into_iter().flatten().collect())
}
