//! Idle connections.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, Result};

use super::IdleConnectionsJob;
use super::connection::{LoadConnection, open_in_parallel, tls};

/// Connections per source address, well below the number of ephemeral ports.
const PER_ADDRESS: usize = 8_000;

/// Opens the connections on several threads, from as many loopback addresses as needed.
pub(super) fn run(job: &IdleConnectionsJob) -> Result<Vec<LoadConnection>> {
    let config = job.target.tls.as_ref().map(|credentials| tls(credentials, false)).transpose()?;
    let one = |_, n: usize| {
        let source = u8::try_from(2 + n / PER_ADDRESS).context("too many connections")?;
        let source = IpAddr::V4(Ipv4Addr::new(127, 0, 0, source));
        let client_id = format!("{}-{n}", job.name);
        LoadConnection::open(&job.target, config.as_ref(), Some(source), &client_id)
            .with_context(|| client_id.clone())
    };
    Ok(open_in_parallel(job.threads, job.count, one)?.into_iter().flatten().collect())
}
