//! `revoqctl`: the administrator's command line.
//!
//! [`cli`] defines the command line, and [`commands`] implements it through [`api`]. The results are [`view`]
//! types, which [`output`] prints as a table, JSON or YAML. [`run`] is the entry point; `main.rs` only starts
//! a runtime.

pub mod api;
pub mod app;
mod archived;
mod blocked_fence;
pub mod bulk_list;
pub mod cli;
pub mod commands;
pub mod configuration;
pub mod contexts;
pub mod error;
pub mod fence;
pub mod files;
pub mod help;
mod json_records;
mod mosquitto;
pub mod output;
pub mod parse;
pub mod password_list;
pub mod progress;
mod replica_secret;
pub mod scram;
pub mod source_status;
mod yaml;

pub use revoq_api::view;

use std::io::{ErrorKind, Write};

use app::CommandContext;
use cli::Cli;
use error::{Error, exit};
use output::OutputFormat;

/// Runs one command and returns the process's exit code. Must be called within a tokio runtime.
pub async fn run(cli: Cli, out: &mut dyn Write, notes: &mut dyn Write) -> u8 {
    let mut app = CommandContext::new(cli.global, out, notes);
    match cli::run(&mut app, cli.command).await {
        Ok(()) => exit::OK,
        // A closed pipe, as in `revoqctl ... | head`, is not a failure.
        Err(Error::Output(error)) if error.kind() == ErrorKind::BrokenPipe => exit::OK,
        Err(error) => {
            app.note(&format!("revoqctl: {error}"));
            if let Some(remedy) = error.remedy() {
                app.note(&format!("  next: {remedy}"));
            }
            if app.output.format() == OutputFormat::Json {
                app.note(&error.to_json());
            }
            error.exit_code()
        }
    }
}
