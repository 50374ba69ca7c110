//! The event `ceiling`: broker nodes without sockets reconnect a large fleet as fast as the replicas allow.

mod devices;

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rand::seq::SliceRandom as _;

use super::arguments::FleetArguments;
use super::fences::FenceProbe;
use super::results::EventResults;
use crate::remote::ControlPlane;
use crate::report::progress::Progress;
use crate::servers::simulated_node::SimulatedNode;
use crate::servers::{ReleaseCluster, WorkCounts};
use crate::system::clock::within;
use crate::system::usage::{ThreadMeter, UsageMeter, peak_memory};
use devices::{DeviceBatch, TENANT};

const NODES: usize = 4;
const DEVICES_PER_BATCH: usize = 250;
const BATCHES_IN_FLIGHT: usize = 16;
/// The names of the threads that replicate and apply the message log.
const LOG_THREADS: &[&str] = &["messages", "state-apply"];
/// Halfway to one more or one fewer command for each reconnect.
const COMMANDS_DIFFERENCE_MAX: f64 = 0.5;

pub(super) struct Ceiling<'a> {
    arguments: &'a FleetArguments,
    cluster: &'a ReleaseCluster,
    nodes: Vec<SimulatedNode>,
    batches: Vec<DeviceBatch>,
}

#[derive(Clone, Copy)]
enum Phase {
    Connect,
    Disconnect,
}

impl<'a> Ceiling<'a> {
    pub(super) async fn start(
        arguments: &'a FleetArguments,
        cluster: &'a ReleaseCluster,
        control: &ControlPlane,
    ) -> Result<Ceiling<'a>> {
        control.create_tenant(TENANT).await?;
        let nodes = try_join_all((0..NODES).map(|number| SimulatedNode::join(cluster, number))).await?;
        Ok(Ceiling { arguments, cluster, nodes, batches: Vec::new() })
    }

    /// Grows the fleet to each size, and takes it through an outage. A reconnect on the real nodes took
    /// `real_commands` commands.
    pub(super) async fn measure(
        &mut self,
        fences: &mut FenceProbe,
        real_commands: f64,
        results: &mut EventResults,
    ) -> Result<()> {
        let arguments = self.arguments;
        let mut stored = 0;
        for &sessions in &arguments.sessions {
            self.add_devices(std::mem::replace(&mut stored, sessions)..sessions).await?;
            let commands = tokio::select! {
                commands = self.outage(sessions, results) => commands?,
                never = fences.run(Duration::from_millis(arguments.fence_every_ms.into())) => never,
            };
            if (commands - real_commands).abs() > COMMANDS_DIFFERENCE_MAX {
                let text =
                    format!("{commands:.2} commands per reconnect, but {real_commands:.2} on real nodes");
                results.violations.push(text);
            }
        }
        results.set("commands_on_real_nodes", real_commands);
        fences.record(results).await;
        let online = devices::count_online(&self.nodes[0]).await.context("reading the statuses")?;
        results.require_none("simulated_statuses_not_online", stored - online);
        Ok(())
    }

    async fn add_devices(&mut self, numbers: Range<usize>) -> Result<()> {
        let first = self.batches.len();
        self.batches.extend(Vec::from_iter(numbers).chunks(DEVICES_PER_BATCH).map(DeviceBatch::new));
        self.run("    batches stored", Phase::Connect, first..self.batches.len()).await?;
        // A fleet does not return in the order in which it was stored.
        let mut all: Vec<_> = self.batches.drain(..).flat_map(|batch| batch.0).collect();
        all.shuffle(&mut rand::rng());
        self.batches = all.chunks(DEVICES_PER_BATCH).map(|devices| DeviceBatch(devices.to_vec())).collect();
        Ok(())
    }

    /// Returns the commands per reconnect.
    async fn outage(&mut self, sessions: usize, results: &mut EventResults) -> Result<f64> {
        let cluster = self.cluster;
        let replicas = self.cluster.replica_processes();
        let batches = self.arguments.reconnects.unwrap_or(sessions).min(sessions).div_ceil(DEVICES_PER_BATCH);
        let count = sessions.min(batches * DEVICES_PER_BATCH);
        let leader = cluster.message_log_leader().await?;
        let work = WorkCounts::read(cluster).await?;
        let meter = UsageMeter::start(&replicas)?;
        let phases = async {
            self.run("    batches offline", Phase::Disconnect, 0..batches).await?;
            self.run("    batches online", Phase::Connect, 0..batches).await
        };
        let serial_us = ThreadMeter::new(replicas[leader], LOG_THREADS).during(phases).await?;
        let usage = meter.read()?;
        let commands = work.per(count as u64, cluster).await?.message_log_commands;
        if cluster.message_log_leader().await? != leader {
            results.violations.push(format!("the leader of the message log changed at {sessions} sessions"));
        }
        for (name, value) in [
            ("reconnects_per_s", count as f64 / usage.seconds),
            ("serial_us", serial_us / count as f64),
            ("cpu_leader_us", usage.processes[leader].cpu_us / count as f64),
            ("cpu_replicas_us", usage.cpu_us() / count as f64),
            ("commands", commands),
            ("leader_peak_mib", (peak_memory(replicas[leader])? >> 20) as f64),
        ] {
            results.set(&format!("{name}_at_{sessions}"), value);
        }
        Ok(commands)
    }

    async fn run(&mut self, label: &'static str, phase: Phase, batches: Range<usize>) -> Result<()> {
        let mut progress = Progress::new(label, batches.len());
        let timeout = self.arguments.timeout();
        let work = self.batches[batches].iter_mut().zip(self.nodes.iter().cycle()).map(|(batch, node)| {
            within(timeout, "waiting for the message log", async move {
                match phase {
                    Phase::Connect => batch.connect(node).await,
                    Phase::Disconnect => batch.disconnect(node).await,
                }
            })
        });
        stream::iter(work)
            .buffer_unordered(BATCHES_IN_FLIGHT)
            .inspect_ok(|()| progress.advance(1))
            .try_collect()
            .await
    }
}
