//! `revoq-bench admission`: the CPU time of handshakes and the time to the fence, compared with another release.
//!
//! Both clusters run throughout, and take turns at each measurement, so that a ratio compares adjacent moments.

mod fixture;
mod measure;

use std::num::NonZeroUsize;
use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use serde::Serialize;

use crate::report::statistics::MedianAndRange;
use crate::report::{Limit, Thresholds, best_run, print_json};
use crate::servers::{WorkCounts, broker_binary};
use crate::system::machine::{MachineInfo, raise_file_limit};
use fixture::AdmissionCluster;
use measure::{Figure, Scenario};

/// Options of `revoq-bench admission`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct AdmissionArguments {
    /// A directory with the revoq-broker and revoq-control of another release, built with the same profile.
    #[arg(long, value_name = "DIR")]
    beside: PathBuf,
    /// Measurements of each figure in each cluster.
    #[arg(long, default_value = "10")]
    runs: NonZeroUsize,
    /// Certificates of each kind per run, and live sessions during a suspension.
    #[arg(long, default_value = "200")]
    certificates: NonZeroUsize,
    /// Suspensions of a certificate and of a device per run. An authority is suspended a tenth as often.
    #[arg(long, default_value = "30")]
    suspensions: NonZeroUsize,
    /// Fail if the ratio of a time of this build to the baseline's is higher in every run.
    #[arg(long, default_value_t = 1.1)]
    threshold: f64,
}

/// One figure of both clusters, with one value per run.
#[derive(Serialize)]
struct Comparison {
    name: String,
    current_us: Vec<f64>,
    baseline_us: Vec<f64>,
    current_work: Vec<WorkCounts>,
    baseline_work: Vec<WorkCounts>,
}

impl Comparison {
    fn ratios(&self) -> impl Iterator<Item = f64> {
        self.current_us.iter().zip(&self.baseline_us).map(|(now, then)| now / then)
    }

    fn limits(&self, threshold: f64) -> impl Iterator<Item = Limit> {
        let work = self.current_work.iter().copied().zip(self.baseline_work.iter().copied());
        best_run(&self.name, self.ratios(), threshold).into_iter().chain(WorkCounts::limit(&self.name, work))
    }
}

pub(crate) async fn run(arguments: &AdmissionArguments) -> Result<()> {
    raise_file_limit(arguments.certificates.get(), "--certificates")?;
    let current = broker_binary(None)?;
    let baseline = broker_binary(Some(&arguments.beside))?;
    let machine = MachineInfo::read();
    let devices = arguments.runs.get() * arguments.certificates.get();
    println!("{machine}");
    let current = AdmissionCluster::start(&current, devices).await?;
    let baseline = AdmissionCluster::start(&baseline, devices).await?;
    println!("medians of the runs in microseconds, and the median ratio [lowest – highest]");
    println!("{:<52} {:>10} {:>10}  ratio", "", "this build", "baseline");
    let mut all = Vec::new();
    for scenario in Scenario::ALL {
        for comparison in compare(arguments, scenario, [&current, &baseline]).await? {
            print(&comparison);
            all.push(comparison);
        }
    }
    let versions = [("current", current.cluster.version()), ("baseline", baseline.cluster.version())];
    print_json("admission", &machine, arguments, &versions, &all)?;
    current.cluster.stop().await?;
    baseline.cluster.stop().await?;
    Thresholds::ALWAYS.check(&all.iter().flat_map(|one| one.limits(arguments.threshold)).collect::<Vec<_>>())
}

async fn compare(
    arguments: &AdmissionArguments,
    scenario: Scenario,
    clusters: [&AdmissionCluster; 2],
) -> Result<Vec<Comparison>> {
    let mut runs: [Vec<Vec<Figure>>; 2] = Default::default();
    for run in 0..arguments.runs.get() {
        for side in [run % 2, 1 - run % 2] {
            runs[side].push(scenario.measure(clusters[side], arguments, run).await?);
        }
    }
    let comparison = |(index, figure): (usize, &Figure)| {
        let [current_us, baseline_us] =
            runs.each_ref().map(|side| side.iter().map(|run| run[index].us).collect());
        let [current_work, baseline_work] =
            runs.each_ref().map(|side| side.iter().filter_map(|run| run[index].work).collect());
        Comparison { name: figure.name.clone(), current_us, baseline_us, current_work, baseline_work }
    };
    Ok(runs[0][0].iter().enumerate().map(comparison).collect())
}

fn print(comparison: &Comparison) {
    let [current, baseline] = [&comparison.current_us, &comparison.baseline_us]
        .map(|values| MedianAndRange::of(values.iter().copied()).median);
    let ratio = MedianAndRange::of(comparison.ratios());
    println!("{:<52} {current:>10.1} {baseline:>10.1}  {ratio:.2}", comparison.name);
}
