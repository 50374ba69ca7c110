//! `revoq-bench fleet`: takes a fleet of devices through outages, and checks that it always comes back.

mod arguments;
mod ceiling;
mod credentials;
mod diagnostics;
mod failover;
mod fences;
mod monitor;
mod report;
mod results;
mod run;
mod timeline;

use std::path::Path;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::devices::{BrokerAddress, Network};
use crate::remote::{self, BenchTenant, ControlArguments, ControlPlane, Listener, StopSignals};
use crate::report::print_json;
use crate::report::progress::note;
use crate::servers::admin::TENANT;
use crate::servers::{ClusterOptions, ClusterSize, ReleaseCluster, Transport, broker_binary};
use crate::system::machine::MachineInfo;
use arguments::CredentialKind;
pub(crate) use arguments::FleetArguments;
use credentials::FleetTenant;
use results::{Release, RunResults};
use run::FleetRun;

const REPLICAS: usize = 3;

/// Runs the events, then prints a summary and a line of JSON. Fails if this build violates a requirement.
pub(crate) async fn run(arguments: &FleetArguments) -> Result<()> {
    arguments.check()?;
    let machine = MachineInfo::read();
    note(format_args!("{machine}\nparameters: {}", serde_json::to_string(arguments)?));
    let mut runs = match &arguments.context {
        Some(context) => Box::pin(run_existing(arguments, context)).await?,
        None => StopSignals::install()?.interrupt(Box::pin(run_local(arguments))).await?,
    };
    runs.iter_mut().for_each(RunResults::compare_with_steady_pace);
    report::print_summary(arguments, &runs);
    let versions: Vec<_> =
        runs.iter().filter(|run| run.round == 1).map(|run| (run.release, run.version.as_str())).collect();
    print_json("fleet", &machine, arguments, &versions, &runs)?;
    if let Some(path) = &arguments.html {
        let page = report::page(arguments, &machine, &runs)?.into_string();
        std::fs::write(path, page).with_context(|| format!("writing {}", path.display()))?;
    }
    let current = runs.iter().filter(|run| run.release == Release::Current);
    let failures: Vec<String> = current.flat_map(RunResults::failures).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Runs one cluster at a time. The releases alternate in going first.
async fn run_local(arguments: &FleetArguments) -> Result<Vec<RunResults>> {
    let mut releases = vec![(Release::Current, broker_binary(arguments.binaries.as_deref())?)];
    if let Some(directory) = &arguments.beside {
        releases.push((Release::Beside, broker_binary(Some(directory))?));
    }
    note(format_args!(
        "{REPLICAS} replicas and {} broker nodes with default limits; MQTT 5.0; TLS clients make full TLS 1.3 \
         handshakes, and do not verify the servers' certificates",
        arguments.nodes()
    ));
    let mut runs = Vec::new();
    let temporary = TempDir::new()?;
    for round in 1..=arguments.runs {
        for (release, broker) in &releases {
            let mut results = RunResults::new(*release, round);
            let logs = arguments.logs.as_deref().unwrap_or(temporary.path());
            let logs = logs.join(format!("{}-{round}", release.name()));
            if let Err(error) = Box::pin(run_release(arguments, broker, &logs, &mut results)).await {
                note(format_args!("  FAILED: {error:#} (--logs keeps the servers' logs)"));
                results.error = Some(format!("{error:#}"));
            }
            runs.push(results);
        }
        releases.reverse();
    }
    Ok(runs)
}

async fn run_release(
    arguments: &FleetArguments,
    broker: &Path,
    logs: &Path,
    results: &mut RunResults,
) -> Result<()> {
    std::fs::create_dir_all(logs).with_context(|| format!("creating {}", logs.display()))?;
    let size = ClusterSize { replicas: REPLICAS, nodes: arguments.nodes() };
    let options = ClusterOptions { logs: Some(logs), ..Default::default() };
    let mut cluster = ReleaseCluster::start_with(broker, size, options).await?;
    cluster.version().clone_into(&mut results.version);
    note(format_args!("run {}, {}: {}", results.round, results.release.name(), results.version));
    let control = ControlPlane::with_bundle(cluster.bundle.clone())?;
    // Anonymous clients cannot choose their tenant.
    let (name, transport) = if arguments.credentials == CredentialKind::Anonymous {
        (TENANT, Transport::Tcp)
    } else {
        control.create_tenant("fleet").await?;
        ("fleet", Transport::Tls)
    };
    let tenant = FleetTenant { control, name: name.to_owned() };
    let [devices, tls] = [transport, Transport::Tls].map(|kind| Network {
        spares_cpu: !arguments.fresh_handshakes,
        is_quic: arguments.quic,
        ..Network::local(cluster.addresses(kind))
    });
    let mut run = FleetRun::prepare(arguments, tenant, [&devices, &tls], Some(&mut cluster)).await?;
    let outcome = run.run(&mut results.events).await;
    drop(run);
    outcome.and(cluster.stop().await)
}

async fn run_existing(arguments: &FleetArguments, context: &str) -> Result<Vec<RunResults>> {
    let flags = ControlArguments { context: context.to_owned(), endpoints: arguments.endpoints.clone() };
    let control = ControlPlane::new(&flags)?;
    let roots = remote::read_roots(arguments.ca.as_deref(), &control.bundle().authority)?;
    let mut network = Network {
        brokers: Vec::new(),
        roots: Some(roots),
        spares_cpu: !arguments.fresh_handshakes,
        is_quic: false,
    };
    for given in &arguments.listeners {
        let Listener { addresses, server_name, .. } =
            Listener::resolve(given, arguments.server_name.as_deref()).await?;
        network.brokers.push(BrokerAddress { addresses, server_name: server_name.to_str().into_owned() });
    }
    note(format_args!("nodes: {}", control.nodes().await?.join(", ")));
    note("the leases and the CPU time of an existing cluster are not measured");
    let mut runs = Vec::new();
    for round in 1..=arguments.runs {
        let mut results = RunResults::new(Release::Current, round);
        let temporary = BenchTenant::random(control.clone());
        let tenant = FleetTenant { control: control.clone(), name: temporary.name().to_owned() };
        let work = async {
            FleetRun::prepare(arguments, tenant, [&network; 2], None).await?.run(&mut results.events).await
        };
        remote::in_tenant(&flags, &temporary, Box::pin(work), Ok).await?;
        runs.push(results);
    }
    Ok(runs)
}
