//! `revoqctl message`: follows and publishes MQTT messages.

pub mod publish;
pub mod retained;
use std::time::Duration;

use clap::{Args, Subcommand};
use revoq_credentials::DeviceName;
use revoq_proto::v1;
use revoq_proto::v1::follow_request::Of;
use revoq_proto::v1::follow_update::Update;
use revoq_proto::v1::topics_client::TopicsClient;
use tokio::time::{Instant, timeout};
use tonic::{Status, Streaming};

use super::diagnostics;
use super::revocation::watch::fail_over;
use crate::app::CommandContext;
use crate::error::Error;
use crate::parse;
use crate::view::{FollowedMessage, plural};

/// Follow and publish MQTT messages, and list the subscribers of a topic
///
/// The setting `message_access` must allow following and publishing.
#[derive(Debug, Subcommand)]
pub enum MessageCommand {
    /// Print the messages that a device publishes, until Ctrl-C
    ///
    /// The device need not be connected yet. Output is limited to 100 messages per second and 16 KiB per
    /// payload.
    Follow(FollowMessagesArgs),
    /// Publish a message as a client of the tenant would, and optionally wait for the reply
    ///
    /// With --wait, the exit code is 0 for a reply, 3 if the topic has no subscribers, 7 if the message is queued
    /// for an offline client, and 8 if no reply arrives in time.
    Publish(publish::PublishArgs),
    /// List the sessions that would receive a message on a topic
    Subscribers {
        /// The topic, without wildcards
        topic: String,
        /// List at most this many sessions
        #[arg(long, default_value_t = 100, value_name = "COUNT", value_parser = parse::number(1_u32, Some(1_000)))]
        limit: u32,
    },
}

/// The arguments of `message follow`.
#[derive(Debug, Args)]
pub struct FollowMessagesArgs {
    /// The device
    #[arg(required_unless_present = "filter", conflicts_with = "filter")]
    pub device: Option<DeviceName>,
    /// Follow a topic filter instead of a device, such as 'site/+/state'
    #[arg(long)]
    pub filter: Option<String>,
    /// Exit after this many messages
    #[arg(long, value_name = "NUMBER", value_parser = parse::number(1_u64, None))]
    pub count: Option<u64>,
    /// Exit after this duration
    #[arg(long = "for", value_name = "DURATION", value_parser = parse::duration)]
    pub time: Option<Duration>,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::File`].
pub async fn run(app: &mut CommandContext<'_>, command: MessageCommand) -> Result<(), Error> {
    match command {
        MessageCommand::Follow(arguments) => {
            let time = arguments.time.unwrap_or(Duration::MAX);
            // Reaching the `--for` limit is not an error.
            timeout(time, follow(app, arguments)).await.unwrap_or(Ok(()))
        }
        MessageCommand::Publish(arguments) => publish::run(app, arguments).await,
        MessageCommand::Subscribers { topic, limit } => diagnostics::subscribers(app, topic, limit).await,
    }
}

/// Streams messages, failing over to another replica if needed. Messages published during a failover are
/// missed.
async fn follow(app: &mut CommandContext<'_>, arguments: FollowMessagesArgs) -> Result<(), Error> {
    let api = app.api()?;
    let FollowMessagesArgs { device, filter, count, .. } = arguments;
    let of = device.map(|device| Of::Device(device.to_string())).or(filter.map(Of::Filter));
    let request = v1::FollowRequest { tenant: app.tenant().await?.to_string(), of };
    let mut left = count;
    let mut last_contact = Instant::now();
    while left != Some(0) {
        let (address, channel) = api.channel().responsive().await;
        let status = match TopicsClient::new(channel).follow(request.clone()).await {
            Ok(updates) => {
                let ended = show(app, updates.into_inner(), &mut left).await?;
                last_contact = Instant::now();
                ended
            }
            Err(status) => status,
        };
        if left == Some(0) {
            break;
        }
        fail_over(app, &api, address, status, last_contact).await?;
    }
    Ok(())
}

/// Prints messages until `left` reaches zero or the stream ends, and returns the final status.
async fn show(
    app: &mut CommandContext<'_>,
    mut updates: Streaming<v1::FollowUpdate>,
    left: &mut Option<u64>,
) -> Result<Status, Error> {
    while *left != Some(0) {
        match updates.message().await {
            Ok(Some(update)) => match update.update {
                Some(Update::Message(message)) => {
                    let message = FollowedMessage::from(message);
                    app.output.streamed(&message, || message.line())?;
                    *left = left.map(|left| left - 1);
                }
                Some(Update::LeftOut(count)) => {
                    app.note(&format!("{} skipped by the rate limit", plural(count, "message")));
                }
                Some(Update::Nodes(nodes)) if nodes.missing.is_empty() => {
                    app.note("following the clients of all broker nodes");
                }
                Some(Update::Nodes(nodes)) => {
                    app.note(&format!("not following the clients of {}", nodes.missing.join(", ")));
                }
                // An unknown kind of update, from a newer control plane.
                None => {}
            },
            Ok(None) => return Ok(Status::unavailable("the stream ended")),
            Err(status) => return Ok(status),
        }
    }
    Ok(Status::ok(""))
}
