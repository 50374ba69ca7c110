//! `revoq-control`: one replica of the control plane.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use revoq_control::{Args, Config, Replica};
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

/// How long to wait for tasks that outlive the replica. They do not touch its data.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns freed memory to the system. With glibc's allocator, large messages fragment the heap.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let args = Args::try_parse()
        .unwrap_or_else(|error| revoq_process::version::exit(&error, revoq_process::commit!()));
    match run(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("revoq-control: {error:#}");
            let known = error.downcast_ref::<revoq_control::Error>();
            known.map_or(ExitCode::FAILURE, |error| ExitCode::from(error.exit_code()))
        }
    }
}

fn run(args: &Args) -> Result<()> {
    let runtime = Runtime::new()?;
    let ended = runtime.block_on(serve(args));
    // A pending DNS lookup cannot be cancelled.
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    ended
}

async fn serve(args: &Args) -> Result<()> {
    revoq_process::logging::init(&args.log_filter()).context("--log")?;
    let config = Config::load(args)?;
    let broker_wait = config.timings.broker_wait;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let replica = tokio::select! {
        started = Replica::start(config) => started?,
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => return Ok(()),
    };
    let fault = tokio::select! {
        _ = terminate.recv() => None,
        _ = interrupt.recv() => None,
        fault = replica.stopped() => Some(fault),
    };
    if let (None, Some(limit)) = (&fault, broker_wait) {
        tokio::select! {
            () = replica.wait_for_leaving_brokers(limit) => {}
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
    replica.shutdown().await;
    fault.map_or(Ok(()), |fault| Err(fault.into()))
}
