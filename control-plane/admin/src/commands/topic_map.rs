//! `revoqctl topic-map`: maps common topics to per-device topics.
use clap::{Args, Subcommand};
use revoq_proto::v1;
use revoq_proto::v1::topic_maps_client::TopicMapsClient;

use crate::api::Api;
use crate::app::App;
use crate::commands::transition::{a_person_is_there, confirm};
use crate::error::Error;
use crate::fence::{WaitArgs, demand_effective};
use crate::view::{List, TopicMap, TopicMapChange};

/// The built-in maps: name, common filter and per-device filter.
const READY_MADE: [(&str, &str, &str); 1] = [("thingsboard", "v1/devices/me/#", "devices/${device}/#")];

/// Manage topic maps, which give each device its own copy of a common topic such as v1/devices/me/#
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Map a common topic to a per-device topic, for example `topic-map set thingsboard`
    Set(SetArgs),
    /// Delete a topic map
    Delete(DeleteArgs),
    /// List topic maps
    List,
}

/// The options for changing a topic map.
#[derive(Debug, Args)]
pub struct ChangeArgs {
    /// Show which sessions would end, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation before ending sessions
    #[arg(long)]
    pub yes: bool,
    /// Whether to wait for the fence.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// The arguments of `topic-map set`.
#[derive(Debug, Args)]
pub struct SetArgs {
    /// The common topic filter that devices use, such as v1/devices/me/#, or a built-in map: thingsboard
    #[arg(value_name = "COMMON_FILTER")]
    pub theirs: String,
    /// The per-device topic filter to map it to, such as 'devices/${device}/#'
    #[arg(value_name = "DEVICE_FILTER")]
    pub ours: Option<String>,
    /// The options of the change.
    #[command(flatten)]
    pub how: ChangeArgs,
}

/// The arguments of `topic-map delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// The common topic filter that devices use, or the name of a built-in map
    #[arg(value_name = "COMMON_FILTER")]
    pub theirs: String,
    /// The options of the change.
    #[command(flatten)]
    pub how: ChangeArgs,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::Value`], [`Error::Declined`], [`Error::Unconfirmed`],
/// [`Error::FenceUnavailable`].
pub async fn run(app: &mut App<'_>, command: Command) -> Result<(), Error> {
    match command {
        Command::Set(SetArgs { theirs, ours, how }) => {
            let (theirs, ours) = match (ready_made(&theirs), ours) {
                (Some((theirs, ours)), None) => (theirs.to_owned(), ours.to_owned()),
                (_, Some(ours)) => (theirs, ours),
                (None, None) => {
                    let names = READY_MADE.map(|(name, ..)| name).join(", ");
                    let remedy = format!(
                        "give a second filter, such as 'devices/${{device}}/#', or a built-in map: {names}"
                    );
                    return Err(Error::value("topic map", &theirs, remedy));
                }
            };
            change(app, theirs, ours, &how).await
        }
        Command::Delete(DeleteArgs { theirs, how }) => {
            let theirs = ready_made(&theirs).map_or(theirs.clone(), |(theirs, _)| theirs.to_owned());
            change(app, theirs, String::new(), &how).await
        }
        Command::List => {
            let request = v1::ListTopicMapsRequest { tenant: app.tenant().await?.to_string() };
            let call = |channel, request| async move { TopicMapsClient::new(channel).list(request).await };
            let answer = app.api()?.read(request, call).await?;
            app.screen.list(&List::<TopicMap>::new(answer.revision, answer.maps))
        }
    }
}

fn ready_made(name: &str) -> Option<(&'static str, &'static str)> {
    READY_MADE.iter().find(|(other, ..)| *other == name).map(|(_, theirs, ours)| (*theirs, *ours))
}

/// Sets a topic map, or deletes it if `ours` is empty.
async fn change(app: &mut App<'_>, theirs: String, ours: String, how: &ChangeArgs) -> Result<(), Error> {
    let api = app.api()?;
    let map = v1::TopicMap { tenant: app.tenant().await?.to_string(), theirs, ours };
    if !how.dry_run && !how.yes && a_person_is_there() {
        let preview = ask(&api, &map, true).await?;
        if preview.sessions_away > Some(0) {
            confirm(app, &preview.summary())?;
        }
    }
    let mut changed = ask(&api, &map, how.dry_run).await?;
    let mut failed = None;
    if let Some(revision) = changed.revision {
        // The change is committed even if waiting fails.
        failed = how.wait.run(&api, revision).await.map(|fence| changed.fence = fence).err();
    }
    app.screen.either(&changed, || changed.summary() + "\n")?;
    failed.map_or_else(|| demand_effective(changed.fence.as_ref()), Err)
}

async fn ask(api: &Api, map: &v1::TopicMap, dry_run: bool) -> Result<TopicMapChange, Error> {
    let request = v1::SetTopicMapRequest { map: Some(map.clone()), dry_run };
    let deletes = map.ours.is_empty();
    let call = |channel, request| async move {
        let mut client = TopicMapsClient::new(channel);
        if deletes { client.delete(request).await } else { client.set(request).await }
    };
    let answer = if dry_run { api.read(request, call).await? } else { api.change(request, call).await? };
    Ok(TopicMapChange::new(dry_run, &answer))
}
