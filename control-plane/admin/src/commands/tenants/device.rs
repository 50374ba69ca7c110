//! `revoqctl device`: devices, which own credentials.
use clap::{Args, Subcommand};
use revoq_credentials::{DeviceName, Label, LabelKey, Selector, Transition};
use revoq_proto::diagnostics::ALL_FINDING_KINDS;
use revoq_proto::v1;
use revoq_proto::v1::devices_client::DevicesClient;

use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::arguments::LimitArg;
use crate::commands::changed;
use crate::commands::configuration::RepeatArgs;
use crate::commands::diagnostics::trace::{self, TraceArgs};
use crate::commands::diagnostics::{self, DiagnoseArgs, PresenceArgs, TopArgs};
use crate::commands::logins::declared;
use crate::commands::pages::{self, FetchedPage};
use crate::commands::revocation::suspensions::{self, DeviceSelectionArgs, ReactivationArgs};
use crate::commands::revocation::transition::{self, NamedTransitionArgs, RevocationArgs, TransitionArgs};
use crate::error::Error;
use crate::fence::WaitArgs;
use crate::output::{details, rows};
use crate::parse;
use crate::view::{CommittedChange, Device, DeviceCreated, DeviceDetails, List, Tabular};

/// Manage devices, which own certificates, passwords and tokens
#[derive(Debug, Subcommand)]
pub enum DeviceCommand {
    /// Create a device; adding a certificate, password or token also creates its device
    Create {
        /// The target of the command.
        #[command(flatten)]
        name: DeviceNameArgs,
        /// A label to select the device by; repeatable
        #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse::label)]
        labels: Vec<Label>,
        /// Whether the device may exist.
        #[command(flatten)]
        repeat: RepeatArgs,
    },
    /// Set or remove labels; policies apply to connected clients with the new labels
    Label(SetLabelsArgs),
    /// List the devices of a tenant
    ///
    /// With a condition on state or presence, the list includes each device's presence and last disconnect.
    List {
        /// List only devices with this label
        #[arg(long, value_name = "KEY=VALUE", value_parser = parse::label)]
        label: Option<Label>,
        /// The conditions on state and presence.
        #[command(flatten)]
        conditions: PresenceArgs,
        /// The maximum number of results.
        #[command(flatten)]
        limit: LimitArg,
    },
    /// Show a device, with its certificates, passwords and tokens
    Show(DeviceNameArgs),
    /// Explain why a device is offline or in trouble, and show its recent history
    ///
    /// The first line is the status. The exit code is 0 even if the device has problems, so a script should read
    /// `is_connected` and `problems` from the JSON output.
    Diagnose(DiagnoseArgs),
    /// Print the handshakes, packets and decisions of a device, client id or address as they happen
    ///
    /// The trace covers all broker nodes, continues across reconnects, and is audited. It shows payloads only
    /// if the setting `message_access` is `allow`. Without --tenant, a trace by client id or address covers all
    /// tenants that you can see.
    ///
    /// Each event is one line, and notices go to standard error. If the replica fails, the trace continues on another
    /// one, and misses the events in between.
    Trace(TraceArgs),
    /// List the clients with the most messages, bytes, reconnects or denials
    ///
    /// Without --tenant, this covers all tenants that you can see. It names any broker node that did not respond.
    Top(TopArgs),
    /// List the cloned credentials, client id conflicts, flapping and repeated denials of the last 24 hours
    ///
    /// Without --tenant, this covers all tenants that you can see. It names any broker node that did not respond.
    Findings {
        /// List only findings of this kind
        #[arg(long, value_parser = ALL_FINDING_KINDS.to_vec())]
        kind: Option<String>,
        /// List at most this many findings
        #[arg(long, default_value_t = 100, value_name = "COUNT", value_parser = parse::number(1_u32, Some(1_000)))]
        limit: u32,
    },
    /// Reject the credentials of a device, or of all that match a filter, and cut their sessions
    Suspend(NamedTransitionArgs<DeviceSelectionArgs, TransitionArgs>),
    /// Accept suspended devices again, or undo one suspension
    Reactivate(ReactivationArgs<DeviceSelectionArgs>),
    /// Permanently reject a device's credentials, and cut its sessions
    #[command(mut_arg("expect", transition::show_expect))]
    Revoke(NamedTransitionArgs<DeviceNameArgs, RevocationArgs>),
    /// Delete a device and its credentials; its audit entries are kept
    #[command(mut_arg("expect", transition::show_expect))]
    Delete(NamedTransitionArgs<DeviceNameArgs, TransitionArgs>),
}

/// The argument that names a device.
#[derive(Debug, Args)]
pub struct DeviceNameArgs {
    /// The device's name
    pub name: DeviceName,
}

/// The arguments of `device label`.
#[derive(Debug, Args)]
pub struct SetLabelsArgs {
    /// The device's name
    pub name: DeviceName,
    /// The labels to add or replace; other labels stay
    #[arg(value_name = "KEY=VALUE", value_parser = parse::label, required_unless_present = "remove")]
    pub set: Vec<Label>,
    /// Remove the label with this key; repeatable
    #[arg(long, value_name = "KEY")]
    pub remove: Vec<LabelKey>,
    /// Whether to wait for the fence.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], and those of [`transition::run`].
pub async fn run(app: &mut CommandContext<'_>, command: DeviceCommand) -> Result<(), Error> {
    match command {
        DeviceCommand::Create { name, labels, repeat } => create(app, &name, &labels, repeat).await,
        DeviceCommand::Label(arguments) => set_labels(app, &arguments).await,
        DeviceCommand::List { label, conditions, limit } if conditions.is_given() => {
            diagnostics::list_presence(app, label, conditions, limit).await
        }
        DeviceCommand::List { label, limit, .. } => list(app, label, limit).await,
        DeviceCommand::Show(name) => show(app, &name).await,
        DeviceCommand::Diagnose(arguments) => diagnostics::diagnose(app, arguments).await,
        DeviceCommand::Trace(arguments) => trace::run(app, arguments).await,
        DeviceCommand::Top(arguments) => diagnostics::top(app, arguments).await,
        DeviceCommand::Findings { kind, limit } => diagnostics::findings(app, kind, limit).await,
        DeviceCommand::Suspend(of) => of.name.change(app, Transition::Suspend, &of.how).await,
        DeviceCommand::Reactivate(ReactivationArgs { undo: Some(revision), selection, how }) => {
            suspensions::undo(app, revision, selection.is_given(), &how).await
        }
        DeviceCommand::Reactivate(of) => of.selection.change(app, Transition::Reactivate, &of.how).await,
        DeviceCommand::Revoke(of) => {
            change(app, of.name, Transition::Revoke(of.how.reason), &of.how.how).await
        }
        DeviceCommand::Delete(of) => change(app, of.name, Transition::Delete, &of.how).await,
    }
}

async fn create(
    app: &mut CommandContext<'_>,
    name: &DeviceNameArgs,
    labels: &[Label],
    repeat: RepeatArgs,
) -> Result<(), Error> {
    let request = v1::CreateDeviceRequest {
        tenant: app.tenant().await?.to_string(),
        name: name.name.to_string(),
        labels: labels.iter().map(v1::Label::from).collect(),
    };
    if repeat.if_not_exists {
        let name = v1::DeviceName { tenant: request.tenant.clone(), name: request.name.clone() };
        // The creation reports any other error.
        if let Ok(shown) = app.api()?.read(name, rpc!(DevicesClient::show)).await
            && shown
                .device
                .is_some_and(|device| request.labels.iter().all(|label| device.labels.contains(label)))
        {
            return RepeatArgs::report(app, &request.name, shown.revision);
        }
    }
    let answer = app.api()?.change(request, rpc!(DevicesClient::create)).await?;
    let created = DeviceCreated::new(answer).ok_or(Error::IncompleteResponse("the device"))?;
    app.output.document_or_text(&created, || details(&created.device))
}

async fn set_labels(app: &mut CommandContext<'_>, arguments: &SetLabelsArgs) -> Result<(), Error> {
    let request = v1::SetLabelsRequest {
        tenant: app.tenant().await?.to_string(),
        name: arguments.name.to_string(),
        set: arguments.set.iter().map(v1::Label::from).collect(),
        remove: arguments.remove.iter().map(ToString::to_string).collect(),
    };
    let api = app.api()?;
    let name = v1::DeviceName { tenant: request.tenant.clone(), name: request.name.clone() };
    let warning = declared::of_device(&api, name).await;
    let change = CommittedChange::from(api.change(request, rpc!(DevicesClient::set_labels)).await?);
    app.warn(warning.as_slice());
    let text = format!("labels of {} are set; revision {}\n", arguments.name, change.revision);
    changed::show(app, &api, change, arguments.wait, text).await
}

async fn list(app: &mut CommandContext<'_>, label: Option<Label>, limit: LimitArg) -> Result<(), Error> {
    let api = app.api()?;
    let tenant = app.tenant().await?.to_string();
    let label = label.as_ref().map(v1::Label::from);
    let fetch = async |page_size, page_token| {
        let request =
            v1::ListDevicesRequest { tenant: tenant.clone(), label: label.clone(), page_size, page_token };
        let answer = api.read(request, rpc!(DevicesClient::list)).await?;
        let items = answer.devices.into_iter().map(Device::from).collect();
        Ok(FetchedPage { items, next_page_token: answer.next_page_token, revision: answer.revision })
    };
    let list: List<Device> = pages::collect("devices", limit.limit, fetch).await?;
    app.output.list(&list)
}

async fn show(app: &mut CommandContext<'_>, name: &DeviceNameArgs) -> Result<(), Error> {
    let request = v1::DeviceName { tenant: app.tenant().await?.to_string(), name: name.name.to_string() };
    let answer = app.api()?.read(request, rpc!(DevicesClient::show)).await?;
    let shown = DeviceDetails::new(answer).ok_or(Error::IncompleteResponse("the device"))?;
    let times = shown.passwords.iter().map(|password| password.last_used);
    app.note_last_used(times.chain(shown.tokens.iter().map(|token| token.last_used)));
    app.output.document_or_text(&shown, || {
        let certificates = rows(&shown.all_certificates);
        let passwords = table(&shown.passwords);
        let tokens = table(&shown.tokens);
        format!("{}\n{certificates}{passwords}{tokens}", details(&shown.device))
    })
}

/// Renders a table after a blank line, or nothing if `items` is empty.
fn table<T: Tabular>(items: &[T]) -> String {
    if items.is_empty() { String::new() } else { format!("\n{}", rows(items)) }
}

async fn change(
    app: &mut CommandContext<'_>,
    name: DeviceNameArgs,
    transition: Transition,
    options: &TransitionArgs,
) -> Result<(), Error> {
    let selector = Selector::Device { tenant: app.tenant().await?, name: name.name };
    transition::run(app, selector, transition, options).await
}
