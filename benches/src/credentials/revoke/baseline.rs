//! The lower bound for any design on this machine.
//!
//! It is a quorum commit of an empty entry with the same fsync, plus a gRPC round trip over loopback,
//! measured between the suspensions of the same run.

use anyhow::Result;
use revoq_proto::v1;
use serde::Serialize;

use super::fixture::RevokeFixture;
use crate::report::statistics::LatencySummary;
use crate::system::clock::now_ns;

#[derive(Default)]
pub(crate) struct BaselineSamples {
    commits: Vec<u64>,
    round_trips: Vec<u64>,
}

/// The baseline of a run.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct LatencyBaseline {
    pub(crate) empty_commit: LatencySummary,
    pub(crate) round_trip: LatencySummary,
    /// The sum of the two medians.
    pub(crate) p50_us: f64,
}

impl BaselineSamples {
    /// Measures one commit and one round trip.
    pub(crate) async fn take(&mut self, fixture: &RevokeFixture) -> Result<()> {
        let started = now_ns();
        fixture.cluster.replica(fixture.leader)?.commit_empty().await?;
        self.commits.push(now_ns() - started);
        let mut client = v1::cluster_client::ClusterClient::new(fixture.channel.clone());
        let started = now_ns();
        client.root(v1::ClusterRootRequest {}).await?;
        self.round_trips.push(now_ns() - started);
        Ok(())
    }

    pub(crate) fn summarize(self) -> LatencyBaseline {
        let empty_commit = LatencySummary::of(self.commits);
        let round_trip = LatencySummary::of(self.round_trips);
        LatencyBaseline { empty_commit, round_trip, p50_us: empty_commit.p50_us + round_trip.p50_us }
    }
}
