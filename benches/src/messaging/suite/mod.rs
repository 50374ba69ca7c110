//! Runs a list of workloads on a list of servers, for `persistent` and `scale`.
//!
//! Only one server runs at a time, so that its background work and traffic cannot affect the figures of
//! another. Each round starts every server with empty storage.

mod report;
mod server;
mod workload;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use serde::Serialize;

use crate::report::print_json;
use crate::system::clock::within;
use crate::system::machine::MachineInfo;
use report::WorkloadRun;
pub(crate) use report::limits;
pub(crate) use server::{RunningServer, ServerPlan};
pub(crate) use workload::{Placement, Traffic, Workload};

/// The time that a workload may take beyond its warm-up and measurement.
const SETUP_AND_DRAIN_TIMEOUT: Duration = Duration::from_secs(90);

/// Options that `persistent` and `scale` share.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct SuiteOptions {
    /// The directory with `revoq-control` and `revoq-broker`; by default that of this binary.
    #[arg(long, value_name = "DIR")]
    pub(crate) binaries: Option<PathBuf>,
    /// Replicas of the control plane: 1, 3 or 5.
    #[arg(long, default_value_t = 3)]
    pub(crate) replicas: usize,
    /// Limit each broker node to this part of a core, from 0.01 to 1. Connects are then per node. Needs root.
    #[arg(long, value_name = "CORES")]
    cpu_quota: Option<f64>,
    /// Messages in flight per publisher at saturation; by default each workload has its own window.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..60_000))]
    window: Option<u16>,
    /// Warm-up time before each measurement, in milliseconds.
    #[arg(long, default_value_t = 400)]
    warm_ms: u64,
    /// Duration of each measurement, in seconds. Messages still in flight then are awaited and counted.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Rounds. Each measures every workload on every server.
    #[arg(long, default_value_t = 3)]
    runs: usize,
}

impl SuiteOptions {
    /// Returns the window of a saturated workload.
    pub(crate) fn window_or(&self, default: usize) -> usize {
        self.window.map_or(default, usize::from)
    }

    fn check(&self) -> Result<()> {
        ensure!(self.runs > 0, "--runs must be at least 1");
        ensure!([1, 3, 5].contains(&self.replicas), "--replicas must be 1, 3 or 5");
        ensure!(
            self.cpu_quota.is_none_or(|cores| (0.01..=1.0).contains(&cores)),
            "--cpu-quota must be from 0.01 to 1"
        );
        ensure!((0.01..=36_000.0).contains(&self.seconds), "--seconds must be from 0.01 to 36000");
        Ok(())
    }

    fn warm(&self) -> Duration {
        Duration::from_millis(self.warm_ms)
    }

    fn measured(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }
}

/// Named servers and workloads, in the order of measurement.
pub(crate) struct Suite<'a> {
    pub(crate) options: &'a SuiteOptions,
    pub(crate) servers: Vec<(String, ServerPlan)>,
    pub(crate) workloads: Vec<(String, Workload)>,
    /// The names of the servers to compare: numerator and denominator.
    pub(crate) ratios: Vec<(String, String)>,
}

#[derive(Default)]
struct SuiteResults {
    /// The name and description of each server that started.
    servers: Vec<(String, String)>,
    runs: Vec<WorkloadRun>,
    failures: Vec<String>,
}

impl SuiteResults {
    fn fail(&mut self, case: String, error: &anyhow::Error) {
        println!("  FAILED: {case}: {error:#}");
        self.failures.push(case);
    }
}

impl Suite<'_> {
    /// Prints each result as soon as it is known, then a summary and a line of JSON. A case that fails does
    /// not stop the others, but makes the result an error.
    pub(crate) async fn run(
        &self,
        bench: &'static str,
        parameters: &impl Serialize,
    ) -> Result<Vec<WorkloadRun>> {
        self.options.check()?;
        for (n, (name, _)) in self.workloads.iter().enumerate() {
            ensure!(
                self.workloads[..n].iter().all(|(other, _)| other != name),
                "--workloads names {name} twice"
            );
        }
        let machine = MachineInfo::read();
        let SuiteOptions { warm_ms, seconds, runs, .. } = self.options;
        println!(
            "{machine}\nMQTT 3.1.1, messages at QoS 1 over TCP; warm-up {warm_ms} ms, {seconds} s, {runs} run(s)"
        );
        println!("CPU, disk and network are per delivery or connect, summed over the processes");
        if let Some(cores) = self.options.cpu_quota {
            println!("each broker node has {cores} cores; the numbers of connects are per node");
        }
        self.workloads.iter().for_each(|(name, workload)| println!("  {name:<20} {workload}"));
        let mut results = SuiteResults::default();
        for round in 0..*runs {
            for (name, plan) in &self.servers {
                println!("{name}, run {}", round + 1);
                if let Err(error) = Box::pin(self.run_on(name, plan, round, &mut results)).await {
                    results.fail(name.clone(), &error);
                }
            }
        }
        report::print_summary(self, &results.runs);
        let servers: Vec<_> = results.servers.iter().map(|(name, text)| (name, text.as_str())).collect();
        print_json(bench, &machine, parameters, &servers, &results.runs)?;
        ensure!(results.failures.is_empty(), "these cases failed: {}", results.failures.join("; "));
        Ok(results.runs)
    }

    /// Measures every workload on one server. Fails only if the server does not start or stop.
    async fn run_on(
        &self,
        name: &str,
        plan: &ServerPlan,
        round: usize,
        results: &mut SuiteResults,
    ) -> Result<()> {
        let timeout = self.options.warm() + self.options.measured() + SETUP_AND_DRAIN_TIMEOUT;
        let mut running = None;
        for (case, workload) in &self.workloads {
            if matches!(
                (plan, workload),
                (
                    ServerPlan::Nats | ServerPlan::RabbitMq,
                    Workload::Messages(Traffic { shared: Some(_), .. })
                )
            ) {
                println!("  {case:<20} skipped: {name} has no MQTT shared subscriptions");
                continue;
            }
            if running.is_none() {
                running = start(name, plan, self.options, results).await?;
            }
            let Some(server) = &running else { break };
            let measured = within(timeout, "measuring", workload.measure(case, server, self.options)).await;
            let checked = measured.and_then(|cost| {
                println!("  {case:<20} {cost}");
                let checked = cost.check();
                results.runs.push(WorkloadRun {
                    server: name.to_owned(),
                    workload: case.clone(),
                    round,
                    cost,
                });
                checked
            });
            if let Err(error) = &checked {
                results.fail(format!("{case} on {name}"), error);
            }
            if let Some(server) = running.take_if(|server| checked.is_err() || !server.is_reusable()) {
                server.stop().await?;
            }
        }
        match running {
            Some(server) => server.stop().await,
            None => Ok(()),
        }
    }
}

/// Starts a server, and describes it the first time. Returns `None` if it is not installed.
async fn start(
    name: &str,
    plan: &ServerPlan,
    options: &SuiteOptions,
    results: &mut SuiteResults,
) -> Result<Option<RunningServer>> {
    let started = Box::pin(plan.start(options.cpu_quota)).await?;
    let Ok((server, description)) = started.inspect_err(|remedy| println!("  skipped: {remedy}")) else {
        return Ok(None);
    };
    if results.servers.iter().all(|(known, _)| known != name) {
        println!("  {description}");
        results.servers.push((name.to_owned(), description));
    }
    Ok(Some(server))
}

/// Returns the name of a value on the command line.
pub(crate) fn value_name(value: &impl clap::ValueEnum) -> String {
    value.to_possible_value().expect("no variant is skipped").get_name().to_owned()
}
