//! `revoq-control`: one replica of the control plane.

use std::io::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use revoq_control::{Args, Config, Replica, verify_archive};
use revoq_process::logging::{self, Format};
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

/// How long to wait for tasks that outlive the replica. They do not touch its data.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns freed memory to the system. With glibc's allocator, large messages fragment the heap.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    if let Err(error) = revoq_process::signals::survive_hangups() {
        eprintln!("revoq-control: cannot handle SIGHUP: {error}");
        return ExitCode::FAILURE;
    }
    let args = Args::try_parse()
        .unwrap_or_else(|error| revoq_process::version::exit(&error, revoq_process::commit!()));
    let format = match Format::from_variable("REVOQ_CONTROL_LOG_FORMAT") {
        Ok(format) => format,
        Err(error) => {
            report(Format::Text, &error);
            return ExitCode::from(2);
        }
    };
    if let Err(error) = logging::init(&args.log_filter(), format) {
        report(format, &format!("--log or REVOQ_CONTROL_LOG: {error}"));
        return ExitCode::from(2);
    }
    match run(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            report(format, &format!("{error:#}"));
            let known = error.downcast_ref::<revoq_control::Error>();
            known.map_or(ExitCode::FAILURE, |error| ExitCode::from(error.exit_code()))
        }
    }
}

fn report(format: Format, error: &str) {
    match format {
        Format::Text => eprintln!("revoq-control: {error}"),
        Format::Json => tracing::error!("{error}"),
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
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    if let Some(location) = &args.verify_archive {
        let config = Config::load_partial(args)?;
        // Cancelling it deletes the temporary directory.
        let verified = tokio::select! {
            verified = verify_archive(location, &config) => Some(verified?),
            _ = terminate.recv() => None,
            _ = interrupt.recv() => None,
        };
        return Ok(writeln!(std::io::stdout(), "{}", verified.context("the verification was interrupted")?)?);
    }
    let config = Config::load(args)?;
    config.require_secret()?;
    if args.check {
        Replica::check(&config)?;
        return Ok(writeln!(std::io::stdout(), "the configuration is valid")?);
    }
    let broker_wait = config.timings.broker_wait;
    let quorum_wait = config.timings.quorum_wait;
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
    if fault.is_none() {
        tokio::select! {
            () = replica.wait_until_spare(broker_wait, quorum_wait) => {}
            _ = replica.stopped() => {}
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
    replica.shutdown().await;
    fault.map_or(Ok(()), |fault| Err(fault.into()))
}
