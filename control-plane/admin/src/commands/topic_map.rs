//! `revoqctl topic-map`: topics that all devices call the same.
use clap::{Args, Subcommand};
use revoq_proto::v1;
use revoq_proto::v1::topic_maps_client::TopicMapsClient;

use crate::api::Api;
use crate::app::App;
use crate::commands::transition::{a_person_is_there, confirm};
use crate::error::Error;
use crate::fence::{WaitArgs, demand_effective};
use crate::view::{List, TopicMap, TopicMapChange};

/// Maps that need no second filter: their names, what clients call the topics, and what these are.
const READY_MADE: [(&str, &str, &str); 1] = [("thingsboard", "v1/devices/me/#", "devices/${device}/#")];

/// Topic maps: topics that all devices call the same, such as v1/devices/me/#, so that each has its own under the name
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Say what topics are that all devices call the same: `topic-map set thingsboard`
    Set(SetArgs),
    /// Take topics for what they are called again
    Delete(DeleteArgs),
    /// List topic maps
    List,
}

/// How a topic map is changed.
#[derive(Debug, Args)]
pub struct ChangeArgs {
    /// Change nothing, and say which sessions would end
    #[arg(long)]
    pub dry_run: bool,
    /// Don't ask before sessions end
    #[arg(long)]
    pub yes: bool,
    /// Fence.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// `topic-map set`.
#[derive(Debug, Args)]
pub struct SetArgs {
    /// What devices call the topics, such as v1/devices/me/#; or a ready-made map: thingsboard
    pub theirs: String,
    /// What these are for each of them, such as 'devices/${device}/#'
    pub ours: Option<String>,
    /// How.
    #[command(flatten)]
    pub how: ChangeArgs,
}

/// `topic-map delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// What devices call the topics, or the name of a ready-made map
    pub theirs: String,
    /// How.
    #[command(flatten)]
    pub how: ChangeArgs,
}

/// Does it.
///
/// # Errors
/// [`Error::Status`], [`Error::Value`], [`Error::Declined`], [`Error::Unconfirmed`], [`Error::Unwatched`].
pub async fn run(app: &mut App<'_>, command: Command) -> Result<(), Error> {
    match command {
        Command::Set(SetArgs { theirs, ours, how }) => {
            let (theirs, ours) = match (ready_made(&theirs), ours) {
                (Some((theirs, ours)), None) => (theirs.to_owned(), ours.to_owned()),
                (_, Some(ours)) => (theirs, ours),
                (None, None) => {
                    let names = READY_MADE.map(|(name, ..)| name).join(", ");
                    let remedy = format!(
                        "give a second filter, such as 'devices/${{device}}/#'; without one there is {names}"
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

/// Sets a topic map, or deletes it where `ours` is empty.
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
        // The change stands whatever becomes of the waiting.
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
