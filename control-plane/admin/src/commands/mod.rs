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
use crate::cli::TopLevelCommand;
use crate::error::Error;

/// Runs `command`.
///
/// # Errors
/// Returns the command's error, which [`Error::exit_code`] maps to an exit code.
pub async fn run(app: &mut CommandContext<'_>, command: TopLevelCommand) -> Result<(), Error> {
    app.choose_scope(&command)?;
    match command {
        TopLevelCommand::Context(command) => context::run(app, command),
        TopLevelCommand::Cluster(command) => cluster::run(app, command).await,
        TopLevelCommand::Node(command) => node::run(app, command).await,
        TopLevelCommand::Administrator(command) => administrator::run(app, command).await,
        TopLevelCommand::ApiToken(command) => api_token::run(app, command).await,
        TopLevelCommand::Console => console::run(app).await,
        TopLevelCommand::Tenant(command) => tenant::run(app, command).await,
        TopLevelCommand::Authority(command) => authority::run(app, command).await,
        TopLevelCommand::Device(command) => device::run(app, command).await,
        TopLevelCommand::Certificate(command) => certificate::run(app, *command).await,
        TopLevelCommand::Password(command) => password::run(app, *command).await,
        TopLevelCommand::Token(command) => token::run(app, *command).await,
        TopLevelCommand::Policy(command) => policy::run(app, *command).await,
        TopLevelCommand::TopicMap(command) => topic_map::run(app, command).await,
        TopLevelCommand::Message(command) => message::run(app, command).await,
        TopLevelCommand::Retained(command) => retained::run(app, command).await,
        TopLevelCommand::Session(command) => session::run(app, *command).await,
        TopLevelCommand::Setting(command) => setting::run(app, command).await,
        TopLevelCommand::Audit(command) => audit::run(app, command).await,
        TopLevelCommand::Watch(arguments) => watch::run(app, &arguments).await,
        TopLevelCommand::Completion(arguments) => completion::run(app, &arguments),
    }
}
