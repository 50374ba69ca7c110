//! Measures the cost of connecting clients to a cluster.

use anyhow::Result;

use super::ConnectsJob;
use super::connection::{blocking, open_spread};
use crate::system::usage::{IntervalUsage, UsageMeter};

/// Returns the servers' usage from the first TCP connect to the last CONNACK or SUBACK.
pub(super) fn run(job: &ConnectsJob) -> Result<IntervalUsage> {
    let open = |name: &str, count| {
        open_spread(&job.targets, name, count, job.in_flight, |n, link| {
            if job.subscribes { blocking(link.subscribe(&format!("{name}/{n}"))) } else { Ok(()) }
        })
    };
    // Each node verifies and looks up the certificate only for its first client.
    let _warm = open(&format!("{}-warm", job.name), job.targets.len())?;
    let meter = UsageMeter::start(&job.processes)?;
    let _measured = open(&job.name, job.count)?;
    meter.read()
}
