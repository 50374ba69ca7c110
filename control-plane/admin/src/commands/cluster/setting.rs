//! `revoqctl setting`: replicated settings that can change at run time.
use std::net::IpAddr;

use clap::{Args, Subcommand};
use revoq_credentials::settings::table;
use revoq_credentials::settings::table::OUTBOUND_ALLOW;
use revoq_proto::v1;
use revoq_proto::v1::settings_client::SettingsClient;
use tonic::Code;

use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::{changed, sessions};
use crate::error::Error;
use crate::fence::WaitArgs;
use crate::view::{CommittedChange, List, Setting};

/// How often `add` and `remove` read the list again because someone else has changed it.
const ATTEMPTS_MAX: usize = 20;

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
    /// With --tenant, a setting that a tenant can have changes for that tenant only. This
    /// replaces the whole of a list; `add` and `remove` change single entries.
    Set(SetSettingArgs),
    /// Add entries to a setting that is a list, and keep the others
    Add(ListEntryArgs),
    /// Remove entries from a setting that is a list, and name what that cuts off
    Remove(ListEntryArgs),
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
            SettingCommand::Add(_) | SettingCommand::Remove(_) => false,
        }
    }
}

fn is_per_tenant(key: &str) -> bool {
    table::find(key).is_some_and(revoq_credentials::settings::Setting::is_per_tenant)
}

/// The arguments of `setting add` and `setting remove`.
#[derive(Debug, Args)]
pub struct ListEntryArgs {
    /// The setting's key
    #[arg(value_parser = [OUTBOUND_ALLOW.key])]
    pub key: String,
    /// IP addresses, networks such as 10.1.0.0/16, or `public`
    #[arg(required = true, value_name = "VALUE")]
    pub values: Vec<String>,
    /// Name what the new list would cut off, and change nothing
    #[arg(long, conflicts_with_all = crate::fence::WAITING)]
    pub dry_run: bool,
    /// Whether to wait for the fence.
    #[command(flatten)]
    pub wait: WaitArgs,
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
    /// Show which sessions or integrations the new value would cut off, and change nothing
    #[arg(long, conflicts_with_all = crate::fence::WAITING)]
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
        SettingCommand::Add(arguments) => edit(app, arguments, ListEdit::Add).await,
        SettingCommand::Remove(arguments) => edit(app, arguments, ListEdit::Remove).await,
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
        return rehearse(app, arguments.key, value).await;
    }
    let tenant = if is_per_tenant(&arguments.key) { app.scope().await? } else { None };
    let within = tenant.map_or_else(String::new, |tenant| format!(" for tenant {tenant}"));
    let request = v1::SetSettingRequest { key: arguments.key.clone(), value: value.clone(), before: None };
    let change = CommittedChange::from(api.change(request, rpc!(SettingsClient::set)).await?);
    let value = if arguments.default { "its default" } else { value.as_str() };
    let text = format!("{} is set to {value}{within}; revision {}\n", arguments.key, change.revision);
    changed::show(app, &api, change, arguments.wait, text).await
}

async fn rehearse(app: &mut CommandContext<'_>, key: String, value: String) -> Result<(), Error> {
    let api = app.api()?;
    let is_allow_list = key == OUTBOUND_ALLOW.key;
    if is_allow_list {
        api.check_version().await?;
    }
    let request = v1::RehearseSettingRequest { key, value: value.clone(), limit: 0 };
    let response = api.read(request, rpc!(SettingsClient::rehearse)).await?;
    if is_allow_list {
        let list = if value.is_empty() { OUTBOUND_ALLOW.default } else { value.as_str() };
        app.note(&format!("{} would be set to {list}", OUTBOUND_ALLOW.key));
    }
    sessions::show_cuts(app, response)
}

/// Changes a list only if it still has the value that was read, so that no concurrent change is lost.
async fn edit(
    app: &mut CommandContext<'_>,
    ListEntryArgs { key, values, dry_run, wait }: ListEntryArgs,
    edit: ListEdit,
) -> Result<(), Error> {
    let api = app.api()?;
    let given = entries(&values.join(","));
    if given.is_empty() {
        return Err(Error::value("value", &values.join(" "), "give an IP address, a network or `public`"));
    }
    let mut attempts = 0;
    let (value, response) = loop {
        let settings = api.read(v1::ListSettingsRequest {}, rpc!(SettingsClient::list)).await?.settings;
        let remedy = "only an administrator of the whole cluster can see and change it";
        let missing = || Error::NotFound { what: "setting", value: key.clone(), remedy };
        let before = settings.into_iter().find(|setting| setting.key == key).ok_or_else(missing)?.value;
        let mut list = entries(&before);
        edit.apply(&mut list, &given)?;
        let value = if list.is_empty() { OUTBOUND_ALLOW.default.to_owned() } else { list.join(",") };
        if dry_run {
            return rehearse(app, key, value).await;
        }
        let request = v1::SetSettingRequest { key: key.clone(), value: value.clone(), before: Some(before) };
        attempts += 1;
        match api.change(request, rpc!(SettingsClient::set)).await {
            Err(Error::Status(status))
                if status.code() == Code::FailedPrecondition && attempts < ATTEMPTS_MAX => {}
            response => break (value, response?),
        }
    };
    let change = CommittedChange::from(response);
    let text = format!("{key} is set to {value}; revision {}\n", change.revision);
    changed::show(app, &api, change, wait, text).await
}

#[derive(Clone, Copy)]
enum ListEdit {
    Add,
    Remove,
}

impl ListEdit {
    fn apply(self, list: &mut Vec<String>, given: &[String]) -> Result<(), Error> {
        let absent: Vec<String> = given.iter().filter(|entry| !list.contains(entry)).cloned().collect();
        match (self, absent.first()) {
            (ListEdit::Add, _) => list.extend(absent),
            (ListEdit::Remove, None) => list.retain(|entry| !given.contains(entry)),
            (ListEdit::Remove, Some(entry)) => {
                let current = if list.is_empty() { "empty".to_owned() } else { list.join(",") };
                return Err(Error::value(
                    "value",
                    entry,
                    format!("not an entry of the list, which is {current}"),
                ));
            }
        }
        Ok(())
    }
}

/// Returns the distinct entries of an allow list in the form that replicas store. Replicas reject invalid ones.
fn entries(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for item in text.split(',').flat_map(str::split_whitespace).filter(|item| *item != OUTBOUND_ALLOW.default)
    {
        let (address, prefix) =
            item.split_once('/').map_or((item, None), |(address, bits)| (address, Some(bits)));
        let entry = match (address.parse::<IpAddr>(), prefix) {
            (Ok(address), Some(bits)) => format!("{address}/{bits}"),
            (Ok(address), None) if address.to_canonical().is_ipv4() => {
                format!("{}/32", address.to_canonical())
            }
            (Ok(address), None) => format!("{address}/128"),
            (Err(_), _) => item.to_owned(),
        };
        if !found.contains(&entry) {
            found.push(entry);
        }
    }
    found
}
