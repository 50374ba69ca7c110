//! `revoqctl setting`: replicated settings that can change at run time.
use clap::{Args, Subcommand};
use revoq_credentials::settings::is_per_tenant;
use revoq_proto::v1;
use revoq_proto::v1::settings_client::SettingsClient;

use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::{changed, sessions};
use crate::error::Error;
use crate::fence::WaitArgs;
use crate::view::{CommittedChange, List, SessionList, Setting, plural};

/// Show and change settings, which take effect on every node at run time
#[derive(Debug, Subcommand)]
pub enum SettingCommand {
    /// Show one setting, or all settings
    Get {
        /// The setting's key
        key: Option<String>,
    },
    /// Change a setting
    ///
    /// With --tenant, `events`, `presence_address`, `publisher_identity` or a `quota_` setting changes for that
    /// tenant only.
    Set(SetSettingArgs),
}

impl SettingCommand {
    /// Whether the command concerns a setting for which a tenant can have its own value.
    #[must_use]
    pub fn applies_to_tenants(&self) -> bool {
        match self {
            SettingCommand::Get { key: None } => true,
            SettingCommand::Get { key: Some(key) } | SettingCommand::Set(SetSettingArgs { key, .. }) => {
                is_per_tenant(key)
            }
        }
    }
}

/// The arguments of `setting set`.
#[derive(Debug, Args)]
pub struct SetSettingArgs {
    /// The setting's key
    pub key: String,
    /// The new value
    #[arg(required_unless_present = "default")]
    pub value: Option<String>,
    /// Reset the setting to its default
    #[arg(long, conflicts_with = "value")]
    pub default: bool,
    /// Show which sessions the new value would cut, and change nothing
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
    /// Whether to wait for the fence.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::NotFound`], [`Error::Unconfirmed`].
pub async fn run(app: &mut CommandContext<'_>, command: SettingCommand) -> Result<(), Error> {
    match command {
        SettingCommand::Get { key } => get(app, key).await,
        SettingCommand::Set(arguments) => set(app, arguments).await,
    }
}

async fn get(app: &mut CommandContext<'_>, key: Option<String>) -> Result<(), Error> {
    let response = app.api()?.read(v1::ListSettingsRequest {}, rpc!(SettingsClient::list)).await?;
    let list = List::<Setting>::new(response.revision, response.settings);
    let Some(key) = key else { return app.output.list(&list) };
    let found = list.items.into_iter().find(|setting| setting.key == key);
    let remedy = "`revoqctl setting get` shows all settings";
    app.output.one(&found.ok_or(Error::NotFound { what: "setting", value: key, remedy })?)
}

async fn set(app: &mut CommandContext<'_>, arguments: SetSettingArgs) -> Result<(), Error> {
    let api = app.api()?;
    let value = arguments.value.unwrap_or_default();
    if value.is_empty() && !arguments.default {
        return Err(Error::value("value", "", "give a value, or --default to reset the setting"));
    }
    if arguments.dry_run {
        let request = v1::RehearseSettingRequest { key: arguments.key, value, limit: 0 };
        let cut = SessionList::from(api.read(request, rpc!(SettingsClient::rehearse)).await?);
        sessions::show(app, &cut)?;
        app.note(&format!("{} would be cut; nothing was changed", plural(cut.total, "session")));
        return Ok(());
    }
    let tenant = if is_per_tenant(&arguments.key) { app.scope().await? } else { None };
    let within = tenant.map_or_else(String::new, |tenant| format!(" for tenant {tenant}"));
    let request = v1::SetSettingRequest { key: arguments.key.clone(), value: value.clone(), before: None };
    let change = CommittedChange::from(api.change(request, rpc!(SettingsClient::set)).await?);
    let value = if arguments.default { "its default" } else { value.as_str() };
    let text = format!("{} is set to {value}{within}; revision {}\n", arguments.key, change.revision);
    changed::show(app, &api, change, arguments.wait, text).await
}
