//! `revoq-broker`: one broker node.

use std::io::Write as _;
use std::process::ExitCode;
use std::thread::available_parallelism;

use revoq_broker::{Broker, CommandLine, Config, Error};
use revoq_process::logging;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

/// Faster than the system allocator for many small allocations that are freed on another thread.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The environment variable with the log filter.
const LOG: &str = "REVOQ_BROKER_LOG";

fn main() -> ExitCode {
    if let Err(error) = revoq_process::signals::survive_hangups() {
        eprintln!("revoq-broker: cannot handle SIGHUP: {error}");
        return ExitCode::FAILURE;
    }
    let format = match logging::Format::from_variable("REVOQ_BROKER_LOG_FORMAT") {
        Ok(format) => format,
        Err(error) => {
            eprintln!("revoq-broker: {error}");
            return ExitCode::from(2);
        }
    };
    if let Err(error) = logging::init(&std::env::var(LOG).unwrap_or_default(), format) {
        tracing::error!("{LOG}: {error}");
        return ExitCode::from(2);
    }
    let command = match CommandLine::load(std::env::args_os()) {
        Ok(command) => command,
        Err(Error::CommandLine(error)) => revoq_process::version::exit(&error, revoq_process::commit!()),
        Err(error) => {
            tracing::error!("{error}");
            return ExitCode::from(2);
        }
    };
    let is_check = command.check;
    let ended = if is_check { check(&command.config) } else { run(command.config) };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            match error.downcast_ref() {
                _ if is_check => ExitCode::from(2),
                // Some missing keys are detected only when the files are read.
                Some(Error::Incomplete(_)) => ExitCode::from(2),
                Some(Error::Removed) => ExitCode::from(5),
                _ => ExitCode::FAILURE,
            }
        }
    }
}

fn check(config: &Config) -> anyhow::Result<()> {
    Broker::check(config)?;
    Ok(writeln!(std::io::stdout(), "the configuration is valid")?)
}

fn run(config: Config) -> anyhow::Result<()> {
    let threads = match config.worker_threads {
        Some(threads) => threads,
        None => available_parallelism()?.get(),
    };
    // Even with one worker, because only this runtime lets a long step move to another thread.
    let runtime = Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    let ended = runtime.block_on(serve(config));
    // A pending DNS lookup cannot be cancelled.
    runtime.shutdown_background();
    ended
}

async fn serve(config: Config) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut stop_requested = async || {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    let broker = tokio::select! {
        broker = Broker::start(config) => broker?,
        () = stop_requested() => return Ok(()),
    };
    tokio::select! {
        () = stop_requested() => {}
        () = broker.removed() => {
            broker.shutdown().await;
            return Err(Error::Removed.into());
        }
    }
    tokio::select! {
        () = broker.leave() => {}
        // A second signal skips the drain.
        () = stop_requested() => {}
    }
    broker.shutdown().await;
    Ok(())
}
