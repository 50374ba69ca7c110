//! Load tests of an existing cluster: the commands `cluster`, `report` and `cleanup`.
//!
//! One process is one *worker*, with a tenant of its own. Workers share only a start time. Both ends of every
//! measured interval are in the same worker, so no latency depends on two clocks.

mod arguments;
mod brokers;
mod control;
mod histogram;
mod html;
mod ledger;
mod pair;
mod report;
mod results;
mod revocation;
mod state;
mod summary;
mod tenant;
mod worker;

use anyhow::{Context, Result, anyhow, bail, ensure};
use revoq_admin::view::Timestamp;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::report::progress::note;
pub(crate) use arguments::{
    CleanupArguments, ClusterArguments, ControlArguments, OutputArguments, ReportArguments,
};
use brokers::Brokers;
pub(crate) use brokers::{Listener, read_roots};
pub(crate) use control::ControlPlane;
pub(crate) use html::document;
pub(crate) use tenant::{AUTHORITY, BenchTenant, device_name};

/// Runs one worker, and deletes its tenant however the run ends.
pub(crate) async fn run(arguments: &ClusterArguments) -> Result<()> {
    arguments.check()?;
    let control = ControlPlane::new(&arguments.control)?;
    let brokers = Brokers::resolve(arguments, &control.bundle().authority).await?;
    note(format_args!("contacting the control plane at {}", control.bundle().endpoints.join(", ")));
    let nodes = control.nodes().await?;
    let tenant = BenchTenant::random(control);
    let work = Box::pin(worker::run(arguments, &tenant, brokers, nodes));
    in_tenant(&arguments.control, &tenant, work, |result| report::publish(&[result], &arguments.output)).await
}

/// Creates `tenant`, runs `work`, and deletes the tenant however that ends. Then passes the result to `finish`.
pub(crate) async fn in_tenant<T>(
    flags: &ControlArguments,
    tenant: &BenchTenant,
    work: impl Future<Output = Result<T>>,
    finish: impl FnOnce(T) -> Result<()>,
) -> Result<()> {
    let mut signals = StopSignals::install()?;
    note(format_args!("creating the tenant {}", tenant.name()));
    // Not interruptible: a request that is still in flight could create the tenant after the cleanup.
    let result = match tenant.create().await {
        Ok(()) => signals.interrupt(work).await,
        Err(error) => Err(error),
    };
    let deleted = signals.interrupt(tenant.delete()).await.with_context(|| {
        let name = tenant.name();
        format!("the tenant {name} may remain; delete it with `revoq-bench cleanup {flags} {name}`")
    });
    match (result.and_then(finish), deleted) {
        (Err(run), Err(cleanup)) => bail!("{run:#}\n{cleanup:#}"),
        (run, cleanup) => run.and(cleanup),
    }
}

/// Merges the results of several workers.
pub(crate) fn merge(arguments: &ReportArguments) -> Result<()> {
    arguments.output.check(&arguments.files)?;
    let workers = report::read(&arguments.files)?;
    let expected = arguments.workers.unwrap_or(workers.len());
    ensure!(
        workers.len() == expected,
        "--workers is {expected}, but the files hold the results of {}: check each worker's log for an error",
        workers.len()
    );
    report::publish(&workers, &arguments.output)
}

/// Deletes the named tenants of killed workers, or lists the candidates.
pub(crate) async fn cleanup(arguments: &CleanupArguments) -> Result<()> {
    let control = ControlPlane::new(&arguments.control)?;
    let mut existing = control.tenants().await?;
    existing.retain(|tenant| tenant::is_bench_name(&tenant.name));
    if arguments.tenants.is_empty() {
        for tenant in &existing {
            note(format_args!("{}  created {}", tenant.name, Timestamp::from(tenant.created_ms)));
        }
        note(match existing.len() {
            0 => "there are no load test tenants",
            _ => "nothing was deleted: name the tenants whose workers are no longer running",
        });
    }
    for name in &arguments.tenants {
        ensure!(
            existing.iter().any(|tenant| tenant.name == *name),
            "{name} is not a load test tenant or no longer exists, so nothing was deleted: omit the names to \
             list those tenants"
        );
    }
    for name in &arguments.tenants {
        BenchTenant::named(control.clone(), name.clone()).delete().await?;
    }
    Ok(())
}

/// SIGINT and SIGTERM, which no longer end the process once this is installed.
pub(crate) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    pub(crate) fn install() -> Result<StopSignals> {
        Ok(StopSignals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    /// Runs `work` until it finishes or the next signal arrives.
    pub(crate) async fn interrupt<T>(&mut self, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            result = work => result,
            _ = self.interrupt.recv() => Err(anyhow!("interrupted by SIGINT")),
            _ = self.terminate.recv() => Err(anyhow!("interrupted by SIGTERM")),
        }
    }
}
