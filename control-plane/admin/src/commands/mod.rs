//! The arguments and implementation of each command.
pub mod administrator;
pub mod api_token;
pub mod arguments;
pub mod audit;
#[cfg(test)]
mod audit_tests;
pub mod authority;
mod backup;
pub mod certificate;
mod changed;
pub mod cluster;
pub mod completion;
pub mod console;
pub mod context;
pub mod device;
mod import;
mod issue;
pub mod message;
pub mod node;
mod pages;
pub mod password;
mod persistent_session;
pub mod policy;
pub mod registration;
mod replay;
mod resize;
pub mod retained;
pub mod session;
pub mod setting;
pub mod tenant;
pub mod token;
pub mod topic_map;
pub mod transition;
pub mod watch;

use crate::app::CommandContext;
use crate::cli::Command;
use crate::error::Error;

/// Runs `command`.
///
/// # Errors
/// Returns the command's error, which [`Error::exit_code`] maps to an exit code.
pub async fn run(app: &mut CommandContext<'_>, command: Command) -> Result<(), Error> {
    app.choose_scope(&command)?;
    match command {
        Command::Context(command) => context::run(app, command),
        Command::Cluster(command) => cluster::run(app, command).await,
        Command::Node(command) => node::run(app, command).await,
        Command::Administrator(command) => administrator::run(app, command).await,
        Command::ApiToken(command) => api_token::run(app, command).await,
        Command::Console => console::run(app).await,
        Command::Tenant(command) => tenant::run(app, command).await,
        Command::Authority(command) => authority::run(app, command).await,
        Command::Device(command) => device::run(app, command).await,
        Command::Certificate(command) => certificate::run(app, *command).await,
        Command::Password(command) => password::run(app, *command).await,
        Command::Token(command) => token::run(app, *command).await,
        Command::Policy(command) => policy::run(app, *command).await,
        Command::TopicMap(command) => topic_map::run(app, command).await,
        Command::Message(command) => message::run(app, command).await,
        Command::Retained(command) => retained::run(app, command).await,
        Command::Session(command) => session::run(app, *command).await,
        Command::Setting(command) => setting::run(app, command).await,
        Command::Audit(command) => audit::run(app, command).await,
        Command::Watch(arguments) => watch::run(app, &arguments).await,
        Command::Completion(arguments) => completion::run(app, &arguments),
    }
}
