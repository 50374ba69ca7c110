//! `revoqctl message publish`: publishes a message, and waits for its reply.
use std::io::{IsTerminal as _, stdin};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use revoq_proto::v1;
use revoq_proto::v1::publishing_client::PublishingClient;

use crate::api::rpc;
use crate::app::CommandContext;
use crate::error::Error;
use crate::view::PublishedMessage;
use crate::{files, parse};

/// The arguments of `message publish`.
#[derive(Debug, Args)]
pub struct PublishArgs {
    /// The topic
    pub topic: String,
    /// The payload, as text [default: standard input]
    pub payload: Option<String>,
    /// Read the payload from this file, unmodified
    #[arg(long, conflicts_with = "payload")]
    pub file: Option<PathBuf>,
    /// The QoS level: 0 or 1. Only QoS 1 is queued for an offline device
    #[arg(long, default_value_t = 0, value_parser = parse::number(0_u32, Some(1)))]
    pub qos: u32,
    /// Replace the topic's retained message; an empty payload deletes it
    #[arg(long)]
    pub retain: bool,
    /// Wait this long for a reply, at most 5m, and print its payload
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub wait: Option<Duration>,
    /// The topic of the reply [default with --wait: TOPIC/reply]
    #[arg(long, value_name = "TOPIC")]
    pub response_topic: Option<String>,
    /// The data that an MQTT 5 device copies to its reply [default with --wait: random]
    #[arg(long, value_name = "TEXT")]
    pub correlation_data: Option<String>,
    /// Discard the message if it is still queued or retained after this time
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub expiry: Option<u32>,
    /// The MQTT 5 content type, such as application/json
    #[arg(long, value_name = "TEXT")]
    pub content_type: Option<String>,
    /// Set the MQTT 5 payload format indicator
    #[arg(long)]
    pub utf8: bool,
    /// An MQTT 5 user property; repeatable
    #[arg(long, value_name = "NAME=VALUE", value_parser = user_property)]
    pub user_property: Vec<v1::UserProperty>,
}

fn seconds(text: &str) -> Result<u32, String> {
    let time = parse::duration(text)?;
    let seconds = u32::try_from(time.as_secs()).ok().filter(|_| time.subsec_nanos() == 0);
    seconds.ok_or_else(|| "give whole seconds, at most 136 years".to_owned())
}

fn user_property(text: &str) -> Result<v1::UserProperty, &'static str> {
    let (name, value) = text.split_once('=').ok_or("give NAME=VALUE")?;
    Ok(v1::UserProperty { name: name.to_owned(), value: value.to_owned() })
}

pub(super) async fn run(app: &mut CommandContext<'_>, arguments: PublishArgs) -> Result<(), Error> {
    let api = app.api()?;
    if arguments.payload.is_none() && arguments.file.is_none() && stdin().is_terminal() {
        app.note("type the payload, and end it with Ctrl-D");
    }
    let payload = match arguments.payload {
        Some(text) => text.into_bytes(),
        None => files::read(arguments.file.as_deref().unwrap_or(Path::new("-")))?,
    };
    let properties = v1::MessageProperties {
        message_expiry_interval: arguments.expiry,
        payload_format_indicator: arguments.utf8,
        content_type: arguments.content_type,
        response_topic: arguments.response_topic,
        correlation_data: arguments.correlation_data.map(Into::into),
        user_properties: arguments.user_property,
    };
    let wait = arguments.wait.unwrap_or_default();
    let request = v1::PublishMessageRequest {
        tenant: app.tenant().await?.to_string(),
        topic: arguments.topic,
        payload: payload.into(),
        qos: arguments.qos,
        retain: arguments.retain,
        properties: Some(properties),
        wait_ms: u64::try_from(wait.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX),
    };
    let published =
        PublishedMessage::from(api.waiting_change(wait, request, rpc!(PublishingClient::publish)).await?);
    app.output.document_or_text(&published, || match &published.reply {
        Some(reply) => reply.text(),
        None if wait.is_zero() => published.outcome.summary().to_owned() + "\n",
        None => String::new(),
    })?;
    match &published.reply {
        Some(reply) if reply.truncated => app.warn(&["the reply is too large, and was truncated".to_owned()]),
        None if !wait.is_zero() => return Err(Error::NoReply(published.outcome)),
        _ => {}
    }
    Ok(())
}
