//! The command line. Each command's arguments are defined with its implementation, in [`commands`].
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use revoq_credentials::TenantName;

use crate::commands::{
    administrator, api_token, audit, authority, certificate, cluster, completion, context, device, message,
    node, password, policy, retained, session, setting, tenant, token, topic_map, watch,
};
use crate::error::EXIT_CODES;
use crate::output::OutputFormat;
use crate::parse;

/// Administer a Revoq cluster: devices, certificates, passwords, tokens, policies, sessions, retained
/// messages and nodes.
#[derive(Debug, Parser)]
#[command(name = "revoqctl", version, after_help = EXIT_CODES, max_term_width = 120)]
pub struct Cli {
    /// The global options.
    #[command(flatten)]
    pub global: GlobalOptions,
    /// The command to run.
    #[command(subcommand)]
    pub command: TopLevelCommand,
}

/// Options that every command accepts.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
pub struct GlobalOptions {
    /// Context to use, or a bundle file (administrator.toml) [default: the current context]
    #[arg(long, global = true, env = "REVOQ_CONTEXT", hide_env_values = true, value_name = "NAME|FILE")]
    pub context: Option<String>,
    /// The contexts file [default: ~/.config/revoq/contexts.toml]
    #[arg(long, global = true, env = "REVOQ_CONFIG", hide_env_values = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Connect to this replica instead of those in the context; repeatable
    #[arg(long, global = true, value_name = "HOST:PORT")]
    pub endpoint: Vec<String>,
    /// Limit the command to this tenant [env: REVOQ_TENANT] [default: your own tenant; for cluster
    /// administrators, `default` where a tenant is needed and all tenants otherwise]
    #[arg(long, global = true, value_name = "NAME")]
    #[expect(clippy::doc_markdown, reason = "this is help text")]
    pub tenant: Option<TenantName>,
    /// Output format: table, json or yaml
    #[arg(
        long,
        short,
        global = true,
        value_enum,
        default_value_t,
        value_name = "FORMAT",
        hide_possible_values = true
    )]
    pub output: OutputFormat,
    /// How long to keep retrying while no replica responds
    #[arg(long, global = true, value_parser = parse::duration, default_value = "10s", value_name = "DURATION")]
    pub timeout: Duration,
}

/// The top-level commands.
#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "each command's help text is defined on its own type")]
pub enum TopLevelCommand {
    #[command(subcommand)]
    Context(context::ContextCommand),
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    #[command(subcommand)]
    Node(node::NodeCommand),
    #[command(subcommand)]
    Administrator(administrator::AdministratorCommand),
    #[command(subcommand, visible_alias = "access")]
    ApiToken(api_token::ApiTokenCommand),
    /// Print a link that signs you in to the web console
    Console,
    #[command(subcommand)]
    Tenant(tenant::TenantCommand),
    #[command(subcommand)]
    Authority(authority::AuthorityCommand),
    #[command(subcommand)]
    Device(device::DeviceCommand),
    #[command(subcommand, visible_alias = "cert")]
    Certificate(Box<certificate::CertificateCommand>),
    #[command(subcommand)]
    Password(Box<password::PasswordCommand>),
    #[command(subcommand)]
    Token(Box<token::TokenCommand>),
    #[command(subcommand)]
    Policy(Box<policy::PolicyCommand>),
    #[command(subcommand)]
    TopicMap(topic_map::TopicMapCommand),
    #[command(subcommand)]
    Session(Box<session::SessionCommand>),
    #[command(subcommand)]
    Message(message::MessageCommand),
    #[command(subcommand)]
    Retained(retained::RetainedCommand),
    #[command(subcommand)]
    Setting(setting::SettingCommand),
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    Watch(watch::WatchArgs),
    Completion(completion::CompletionArgs),
}

impl TopLevelCommand {
    /// Whether the command concerns the cluster or `revoqctl` itself, so that a tenant does not apply.
    #[must_use]
    pub fn is_cluster_wide(&self) -> bool {
        matches!(
            self,
            TopLevelCommand::Context(_)
                | TopLevelCommand::Cluster(_)
                | TopLevelCommand::Node(_)
                | TopLevelCommand::Console
                | TopLevelCommand::Tenant(_)
                | TopLevelCommand::Audit(audit::AuditCommand::Verify(_) | audit::AuditCommand::Replay(_))
                | TopLevelCommand::Watch(_)
                | TopLevelCommand::Completion(_)
        ) || matches!(self, TopLevelCommand::Setting(setting) if !setting.applies_to_tenants())
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }
}
