//! `revoq-local`: a whole cluster in one process, until Ctrl-C, SIGTERM or the closing of its terminal.

use std::fmt::Write as _;
use std::io::{IsTerminal as _, stderr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use revoq_broker::{Broker, ListenerKind};
use revoq_local::{Cluster, ConfigFiles, Options, Ports, RestoreOptions};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// How often a restored cluster is checked for having been opened.
const OPEN_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often the terminal is checked after SIGHUP, which can arrive before the terminal closes.
const TERMINAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Run a Revoq cluster of replicas and broker nodes in one process, on loopback.
#[derive(Parser)]
#[command(name = "revoq-local", version)]
struct LocalClusterArguments {
    /// The data directory.
    #[arg(long, env = "REVOQ_LOCAL_DATA", default_value = "revoq-data")]
    data: PathBuf,
    /// The number of control plane replicas: 1, 3 or 5. It must be the same at each start.
    #[arg(long, default_value_t = 1)]
    replicas: usize,
    /// The number of broker nodes.
    #[arg(long, default_value_t = 1)]
    brokers: usize,
    /// Pick free ports at the first start. By default, the first broker node listens on 8883 (TLS), 1883
    /// (TCP), 8443 (EST) and 7480 (health and metrics), and the first replica on 7400 (gRPC), 7420 (console
    /// and REST API) and 7440 (health and metrics). Each further node adds 1.
    #[arg(long)]
    free_ports: bool,
    /// Listen for MQTT over plain TCP too. These clients have no certificate, and are rejected until you run
    /// `revoqctl setting set client_certificate optional`.
    #[arg(long)]
    tcp: bool,
    /// Listen for certificate enrolment over EST too.
    #[arg(long)]
    est: bool,
    /// A `revoq-broker` configuration file (TOML) for every broker. It can set listeners, limits and other
    /// options, but not node names or join options.
    #[arg(long, value_name = "FILE")]
    broker_config: Option<PathBuf>,
    /// A `revoq-control` configuration file (TOML) for every replica. With `revocation_listen`, the replicas
    /// serve CRLs and OCSP on consecutive ports.
    #[arg(long, value_name = "FILE")]
    control_config: Option<PathBuf>,
    /// Archive every change to this directory, or to `s3://BUCKET/PREFIX`. Pass it at every start.
    #[arg(long, value_name = "LOCATION")]
    archive: Option<String>,
    /// Restore the cluster from this archive or backup. The data directory must hold the old `secret`, but no
    /// cluster.
    #[arg(long, value_name = "LOCATION")]
    restore: Option<PathBuf>,
    #[command(flatten)]
    restore_options: RestoreOptions,
    /// Restore this archive or backup into a temporary directory, check its digests, and exit.
    #[arg(long, value_name = "LOCATION", conflicts_with_all = ["archive", "restore"])]
    verify_archive: Option<PathBuf>,
    /// Write the addresses to this file when the cluster is ready.
    #[arg(long)]
    ready_file: Option<PathBuf>,
}

#[tokio::main]
async fn main() -> Result<()> {
    let hangup = signal(SignalKind::hangup())?;
    let has_terminal = stderr().is_terminal();
    let arguments = LocalClusterArguments::try_parse()
        .unwrap_or_else(|error| revoq_process::version::exit(&error, revoq_process::commit!()));
    revoq_process::logging::init(
        &std::env::var("RUST_LOG").unwrap_or_default(),
        revoq_process::logging::Format::Text,
    )
    .context("RUST_LOG")?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let signalled = async {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            () = terminal_closed(hangup), if has_terminal => {}
        }
    };
    let options = Options {
        data: arguments.data,
        replicas: arguments.replicas,
        brokers: arguments.brokers,
        ports: if arguments.free_ports { Ports::Free } else { Ports::WellKnown },
        tcp: arguments.tcp,
        listeners: Vec::new(),
        config_files: ConfigFiles { broker: arguments.broker_config, control: arguments.control_config },
    };
    if let Some(location) = &arguments.verify_archive {
        let verified = tokio::select! {
            verified = options.verify_archive(location) => Some(verified?),
            () = signalled => None,
        };
        println!("{}", verified.context("the verification was interrupted")?);
        return Ok(());
    }
    let starting = Cluster::start_control_plane(
        options,
        arguments.restore,
        arguments.archive,
        arguments.restore_options,
    );
    let mut cluster = Box::pin(starting).await?;
    if arguments.est {
        cluster.enable_est();
    }
    let served = Box::pin(serve(&mut cluster, arguments.ready_file.as_deref(), signalled)).await;
    cluster.shutdown().await;
    served
}

/// Completes once SIGHUP has arrived and the terminal is gone. An orphan would keep its ports and data directory.
async fn terminal_closed(mut hangup: Signal) {
    hangup.recv().await;
    while stderr().is_terminal() {
        tokio::time::sleep(TERMINAL_POLL_INTERVAL).await;
    }
}

/// Starts the brokers, and serves until `stop` completes or the last replica fails.
async fn serve(
    cluster: &mut Cluster,
    ready_file: Option<&Path>,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let mut stop = std::pin::pin!(stop);
    tokio::select! {
        () = &mut stop => return Ok(()),
        () = wait_until_open(cluster) => {}
    }
    cluster.start_brokers().await?;
    let summary = summary(cluster)?;
    print!("{summary}");
    eprintln!("{TOPICS}");
    if serves_without_tls(cluster) {
        eprintln!("{WITHOUT_TLS}");
    }
    if let Some(file) = ready_file {
        std::fs::write(file, &summary).with_context(|| format!("writing {}", file.display()))?;
    }
    loop {
        let (n, fault) = tokio::select! {
            () = &mut stop => return Ok(()),
            failed = cluster.failed() => failed,
        };
        // The replica has logged the reason. The others continue without it.
        tracing::error!("replica {} has stopped", n + 1);
        cluster.stop_replica(n).await;
        if !cluster.has_replicas() {
            return Err(fault).context("all replicas have stopped");
        }
    }
}

async fn wait_until_open(cluster: &Cluster) {
    if cluster.awaits_replay() {
        eprintln!(
            "The cluster is restored. Open it in another terminal:\n  \
             revoqctl --context {0} cluster open\n\
             If you restored a single backup file, replay the later changes instead:\n  \
             revoqctl --context {0} audit replay BACKUP_DIRECTORY --finish",
            cluster.replica_folder(0).display()
        );
    }
    while cluster.awaits_replay() {
        tokio::time::sleep(OPEN_POLL_INTERVAL).await;
    }
}

/// Explains why a first `mosquitto_pub -t test` is denied.
const TOPICS: &str = "\
In a new tenant, a device may use the topics devices/ITS-NAME/#, and one with the label service=yes may use all.
To open every topic to every device: revoqctl policy apply allow-all --wait";

/// Explains why a listener without TLS rejects every client by default.
const WITHOUT_TLS: &str = "\
Clients without TLS have no certificate, and are rejected while the setting client_certificate is `required`, the default.
To accept passwords and tokens on every listener: revoqctl setting set client_certificate optional --wait";

fn serves_without_tls(cluster: &Cluster) -> bool {
    let mut kinds = cluster.brokers().flat_map(Broker::addresses).map(|(kind, _)| *kind);
    kinds.any(|kind| matches!(kind, ListenerKind::Tcp | ListenerKind::WebSocket))
}

/// Formats one line for each listener, and one for the administrator's context.
fn summary(cluster: &Cluster) -> Result<String> {
    let mut text = String::new();
    // A configuration file can replace the addresses of the layout.
    let replicas = || (0..cluster.layout().replicas.len()).filter_map(|n| cluster.replica(n).ok());
    for replica in replicas() {
        writeln!(text, "grpc {}", replica.address())?;
    }
    for console in replicas().filter_map(revoq_control::Replica::web_address) {
        writeln!(text, "console {console}")?;
    }
    for address in replicas().filter_map(revoq_control::Replica::revocation_address) {
        writeln!(text, "revocation {address}")?;
    }
    for broker in cluster.brokers() {
        for (kind, address) in broker.addresses() {
            writeln!(text, "{} {address}", kind.name())?;
        }
        if let Some(est) = broker.est_address() {
            writeln!(text, "est {est}")?;
        }
        if let Some(http) = broker.http_address() {
            writeln!(text, "http {http}")?;
        }
    }
    // A restored cluster may have no bundle.
    let context = cluster.bundle_path().unwrap_or_else(|_| cluster.replica_folder(0));
    writeln!(text, "context {}", context.display())?;
    Ok(text)
}
