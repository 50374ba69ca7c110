//! Suspensions on a fixed schedule. Each is timed from when it was due until its fence, so a stall counts
//! for every suspension that it delays.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use revoq_proto::v1;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tonic::transport::Channel;

use crate::report::statistics::LatencySummary;
use crate::servers::admin::{AUTHORITY, IssuedCertificate, fenced, issue_many, transition};

/// The certificates that take turns. Each is reactivated after its fence.
const CERTIFICATES: u32 = 32;

pub(super) struct SuspensionLoad {
    channel: Channel,
    interval: Duration,
    issued: Vec<IssuedCertificate>,
}

impl SuspensionLoad {
    pub(super) async fn new(channel: Channel, per_second: u32) -> Result<SuspensionLoad> {
        let issued = issue_many(&channel, AUTHORITY, CERTIFICATES as usize).await?;
        Ok(SuspensionLoad { channel, interval: Duration::from_secs(1) / per_second, issued })
    }

    pub(super) async fn during<T>(
        &self,
        work: impl Future<Output = Result<T>>,
    ) -> Result<(T, LatencySummary)> {
        let end = watch::Sender::new(None::<Instant>);
        let started = Instant::now();
        let mut tasks = Vec::new();
        for (turn, one) in (0..).zip(&self.issued) {
            let channel = self.channel.clone();
            let selector = one.selector.clone();
            let mut end = end.subscribe();
            let mut due = started + self.interval * turn;
            let period = self.interval * CERTIFICATES;
            tasks.push(tokio::spawn(async move {
                let mut nanoseconds = Vec::new();
                while timeout_at(due, end.wait_for(|end| end.is_some_and(|end| end < due))).await.is_err() {
                    fenced(&channel, v1::Transition::Suspend, selector.clone()).await?;
                    nanoseconds.push(u64::try_from(due.elapsed().as_nanos())?);
                    transition(&channel, v1::Transition::Reactivate, selector.clone()).await?;
                    due += period;
                }
                anyhow::Ok(nanoseconds)
            }));
        }
        let result = work.await?;
        end.send_replace(Some(Instant::now()));
        let samples = try_join_all(tasks).await?.into_iter().collect::<Result<Vec<_>>>()?;
        Ok((result, LatencySummary::of(samples.concat())))
    }
}
