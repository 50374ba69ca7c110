//! `revoqctl device`: devices, which own credentials.
use clap::{Args, Subcommand};
use revoq_credentials::{DeviceName, LabelKey, LabelValue, Selector, Transition};
use revoq_proto::convert::values::to_label;
use revoq_proto::v1;
use revoq_proto::v1::devices_client::DevicesClient;

use crate::app::App;
use crate::commands::arguments::LimitArg;
use crate::commands::pages::{self, Page};
use crate::commands::transition::{self, Named, RevocationArgs, TransitionArgs};
use crate::error::Error;
use crate::parse;
use crate::screen::{details, rows};
use crate::view::{Device, DeviceCreated, DeviceDetails, List, View};

/// Manage devices, which own certificates, passwords and tokens
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a device; adding a certificate, password or token also creates its device
    Create {
        /// The target of the command.
        #[command(flatten)]
        name: NameArgs,
        /// A label to select the device by; repeatable
        #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse::label)]
        labels: Vec<(LabelKey, LabelValue)>,
    },
    /// List the devices of a tenant
    List {
        /// List only devices with this label
        #[arg(long, value_name = "KEY=VALUE", value_parser = parse::label)]
        label: Option<(LabelKey, LabelValue)>,
        /// The maximum number of results.
        #[command(flatten)]
        limit: LimitArg,
    },
    /// Show a device, with its certificates, passwords and tokens
    Show(NameArgs),
    /// Reject a device's credentials until it is reactivated, and cut its sessions
    Suspend(Named<NameArgs, TransitionArgs>),
    /// Undo a suspension
    Reactivate(Named<NameArgs, TransitionArgs>),
    /// Permanently reject a device's credentials, and cut its sessions
    Revoke(Named<NameArgs, RevocationArgs>),
    /// Delete a device and its credentials; its audit entries are kept
    Delete(Named<NameArgs, TransitionArgs>),
}

/// The argument that names a device.
#[derive(Debug, Args)]
pub struct NameArgs {
    /// The device's name
    pub name: DeviceName,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], and those of [`transition::run`].
pub async fn run(app: &mut App<'_>, command: Command) -> Result<(), Error> {
    match command {
        Command::Create { name, labels } => create(app, &name, &labels).await,
        Command::List { label, limit } => list(app, label, limit).await,
        Command::Show(name) => show(app, &name).await,
        Command::Suspend(of) => change(app, of.name, Transition::Suspend, &of.how).await,
        Command::Reactivate(of) => change(app, of.name, Transition::Reactivate, &of.how).await,
        Command::Revoke(of) => change(app, of.name, Transition::Revoke(of.how.reason), &of.how.how).await,
        Command::Delete(of) => change(app, of.name, Transition::Delete, &of.how).await,
    }
}

async fn create(app: &mut App<'_>, name: &NameArgs, labels: &[(LabelKey, LabelValue)]) -> Result<(), Error> {
    let request = v1::CreateDeviceRequest {
        tenant: app.tenant().await?.to_string(),
        name: name.name.to_string(),
        labels: labels.iter().map(|(key, value)| to_label(key, value)).collect(),
    };
    let call = |channel, request| async move { DevicesClient::new(channel).create(request).await };
    let answer = app.api()?.change(request, call).await?;
    let created = DeviceCreated::new(answer).ok_or(Error::Answer("the device"))?;
    app.screen.either(&created, || details(&created.device))
}

async fn list(
    app: &mut App<'_>,
    label: Option<(LabelKey, LabelValue)>,
    limit: LimitArg,
) -> Result<(), Error> {
    let (api, tenant) = (app.api()?, app.tenant().await?.to_string());
    let label = label.map(|(key, value)| to_label(&key, &value));
    let fetch = |page_size, page_token| {
        let request =
            v1::ListDevicesRequest { tenant: tenant.clone(), label: label.clone(), page_size, page_token };
        let call = |channel, request| async move { DevicesClient::new(channel).list(request).await };
        let answer = api.read(request, call);
        async {
            let answer = answer.await?;
            let items = answer.devices.into_iter().map(Device::from).collect();
            Ok(Page { items, next_page_token: answer.next_page_token, revision: answer.revision })
        }
    };
    let list: List<Device> = pages::collect("devices", limit.limit, fetch).await?;
    app.screen.list(&list)
}

async fn show(app: &mut App<'_>, name: &NameArgs) -> Result<(), Error> {
    let request = v1::DeviceName { tenant: app.tenant().await?.to_string(), name: name.name.to_string() };
    let call = |channel, request| async move { DevicesClient::new(channel).show(request).await };
    let answer = app.api()?.read(request, call).await?;
    let shown = DeviceDetails::new(answer).ok_or(Error::Answer("the device"))?;
    app.screen.either(&shown, || {
        let certificates = rows(&shown.all_certificates);
        let (passwords, tokens) = (table(&shown.passwords), table(&shown.tokens));
        format!("{}\n{certificates}{passwords}{tokens}", details(&shown.device))
    })
}

/// Renders a table after a blank line, or nothing if `items` is empty.
fn table<T: View>(items: &[T]) -> String {
    if items.is_empty() { String::new() } else { format!("\n{}", rows(items)) }
}

async fn change(
    app: &mut App<'_>,
    name: NameArgs,
    transition: Transition,
    how: &TransitionArgs,
) -> Result<(), Error> {
    let selector = Selector::Device { tenant: app.tenant().await?, name: name.name };
    transition::run(app, selector, transition, how).await
}
