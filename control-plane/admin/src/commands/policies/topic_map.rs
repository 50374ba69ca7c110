//! `revoqctl topic-map`: maps common topics to per-device topics.
use clap::{Args, Subcommand};
use revoq_proto::v1;
use revoq_proto::v1::topic_maps_client::TopicMapsClient;

use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::commands::revocation::transition::{confirm_irreversible, is_interactive, require_interactive};
use crate::error::Error;
use crate::fence::{WaitArgs, require_effective};
use crate::view::{List, TopicMap, TopicMapChange};

/// The built-in maps: name, common filter and per-device filter.
const BUILT_IN: [(&str, &str, &str); 2] = [
    ("thingsboard", "v1/devices/me/#", "devices/${device}/#"),
    ("azure", "$iothub/#", "devices/${device}/iothub/#"),
];

/// Manage topic maps, which give each device its own copy of a common topic such as v1/devices/me/#
#[derive(Debug, Subcommand)]
pub enum TopicMapCommand {
    /// Map a common topic to a per-device topic, for example `topic-map set thingsboard`
    Set(SetTopicMapArgs),
    /// Delete a topic map
    Delete(DeleteTopicMapArgs),
    /// List topic maps
    List,
}

/// The options for changing a topic map.
#[derive(Debug, Args)]
pub struct TopicMapChangeArgs {
    /// Show which sessions would end, and change nothing
    #[arg(long, conflicts_with_all = crate::fence::WAITING)]
    pub dry_run: bool,
    /// Do not ask for confirmation; a script needs this to discard queued messages
    #[arg(long)]
    pub yes: bool,
    /// Whether to wait for the fence.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// The arguments of `topic-map set`.
#[derive(Debug, Args)]
pub struct SetTopicMapArgs {
    /// The common topic filter that devices use, such as v1/devices/me/#, or a built-in map: thingsboard, azure
    #[arg(value_name = "COMMON_FILTER")]
    pub theirs: String,
    /// The per-device topic filter to map it to, such as 'devices/${device}/#'
    #[arg(value_name = "DEVICE_FILTER")]
    pub ours: Option<String>,
    /// The options of the change.
    #[command(flatten)]
    pub how: TopicMapChangeArgs,
}

/// The arguments of `topic-map delete`.
#[derive(Debug, Args)]
pub struct DeleteTopicMapArgs {
    /// The common topic filter that devices use, or the name of a built-in map
    #[arg(value_name = "COMMON_FILTER")]
    pub theirs: String,
    /// The options of the change.
    #[command(flatten)]
    pub how: TopicMapChangeArgs,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::Value`], [`Error::Declined`], [`Error::Unconfirmed`],
/// [`Error::FenceUnavailable`].
pub async fn run(app: &mut CommandContext<'_>, command: TopicMapCommand) -> Result<(), Error> {
    match command {
        TopicMapCommand::Set(SetTopicMapArgs { theirs, ours, how }) => {
            let (theirs, ours) = match (built_in(&theirs), ours) {
                (Some((theirs, ours)), None) => (theirs.to_owned(), ours.to_owned()),
                (_, Some(ours)) => (theirs, ours),
                (None, None) => {
                    let names = BUILT_IN.map(|(name, ..)| name).join(", ");
                    let remedy = format!(
                        "give a second filter, such as 'devices/${{device}}/#', or a built-in map: {names}"
                    );
                    return Err(Error::value("topic map", &theirs, remedy));
                }
            };
            change(app, theirs, ours, &how).await
        }
        TopicMapCommand::Delete(DeleteTopicMapArgs { theirs, how }) => {
            let theirs = built_in(&theirs).map_or(theirs.clone(), |(theirs, _)| theirs.to_owned());
            change(app, theirs, String::new(), &how).await
        }
        TopicMapCommand::List => {
            let request = v1::ListTopicMapsRequest { tenant: app.tenant().await?.to_string() };
            let response = app.api()?.read(request, rpc!(TopicMapsClient::list)).await?;
            app.output.list(&List::<TopicMap>::new(response.revision, response.maps))
        }
    }
}

fn built_in(name: &str) -> Option<(&'static str, &'static str)> {
    BUILT_IN.iter().find(|(other, ..)| *other == name).map(|(_, theirs, ours)| (*theirs, *ours))
}

/// Sets a topic map, or deletes it if `ours` is empty.
async fn change(
    app: &mut CommandContext<'_>,
    theirs: String,
    ours: String,
    how: &TopicMapChangeArgs,
) -> Result<(), Error> {
    let api = app.api()?;
    let map = v1::TopicMap { tenant: app.tenant().await?.to_string(), theirs, ours };
    if !how.dry_run && !how.yes {
        let preview = request_change(&api, &map, true).await?;
        app.warn(&preview.warnings);
        if preview.messages_waiting > Some(0) || !preview.warnings.is_empty() {
            require_interactive(app, &preview.summary())?;
        }
        if is_interactive() && (preview.sessions_away > Some(0) || !preview.warnings.is_empty()) {
            confirm_irreversible(app, &preview.summary())?;
        }
    }
    let mut changed = request_change(&api, &map, how.dry_run).await?;
    app.warn(&changed.warnings);
    let mut failed = None;
    if let Some(revision) = changed.revision {
        // The change is committed even if waiting fails.
        failed = how.wait.run(&api, revision).await.map(|fence| changed.fence = fence).err();
    }
    app.output.document_or_text(&changed, || changed.summary() + "\n")?;
    failed.map_or_else(|| require_effective(changed.fence.as_ref()), Err)
}

async fn request_change(
    api: &ControlPlaneClient,
    map: &v1::TopicMap,
    dry_run: bool,
) -> Result<TopicMapChange, Error> {
    let request = v1::SetTopicMapRequest { map: Some(map.clone()), dry_run };
    let deletes = map.ours.is_empty();
    let call = |channel, request| async move {
        let mut client = TopicMapsClient::new(channel);
        if deletes { client.delete(request).await } else { client.set(request).await }
    };
    let response = if dry_run { api.read(request, call).await? } else { api.change(request, call).await? };
    Ok(TopicMapChange::new(dry_run, &response))
}
