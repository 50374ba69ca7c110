//! `revoqctl`: the administrator's command line.
use std::process::ExitCode;

fn main() -> ExitCode {
    let cli = revoq_admin::cli::parse(&std::env::args_os().collect::<Vec<_>>())
        .unwrap_or_else(|error| revoq_process::version::exit(&error, revoq_process::commit!()));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("revoqctl: cannot start: {error}");
            return ExitCode::FAILURE;
        }
    };
    let mut stdout = std::io::stdout().lock();
    let code = runtime.block_on(revoq_admin::run(cli, &mut stdout, &mut std::io::stderr()));
    // Do not wait for a pending DNS lookup, which cannot be cancelled.
    runtime.shutdown_background();
    ExitCode::from(code)
}
