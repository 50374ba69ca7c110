//! The commands that webhooks and bridges share, for their backlogs and the messages that they have set aside.
use clap::{Args, Subcommand};
use revoq_credentials::names::WebhookName;
use revoq_proto::v1;
use revoq_proto::v1::bridge_backlogs_client::BridgeBacklogsClient;
use revoq_proto::v1::set_aside_client::SetAsideClient;
use revoq_proto::v1::webhook_backlogs_client::WebhookBacklogsClient;

use crate::api::rpc;
use crate::app::CommandContext;
use crate::error::Error;
use crate::output::rows;
use crate::view::{SetAsideChange, SetAsideList, SkippedWebhookMessages, WebhookBacklog};

/// A command on the messages of a webhook or a bridge.
#[derive(Debug, Subcommand)]
pub enum QueueCommand {
    /// List the oldest messages that are not yet delivered
    Backlog {
        /// The name of the bridge or webhook
        name: WebhookName,
    },
    /// Discard the oldest messages of the backlog, and retry at once
    Skip {
        /// The name of the bridge or webhook
        name: WebhookName,
        /// The ID of the last message to discard, from `backlog`
        #[arg(long, value_name = "ID")]
        through: String,
    },
    /// List the refused messages that are set aside, with the reason for each
    SetAside {
        /// The name of the bridge or webhook
        name: WebhookName,
        /// Start after the message with this ID
        #[arg(long, value_name = "ID")]
        after: Option<String>,
    },
    /// Move messages that are set aside to the end of the backlog
    Resend(SetAsideArgs),
    /// Discard messages that are set aside
    Discard(SetAsideArgs),
}

/// Selects messages that are set aside.
#[derive(Debug, Args)]
pub struct SetAsideArgs {
    /// The name of the bridge or webhook
    name: WebhookName,
    /// The ID of one message, from `set-aside`
    #[arg(long, required_unless_present = "all", conflicts_with = "all")]
    id: Option<String>,
    /// Select every message that is set aside
    #[arg(long)]
    all: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueueOwner {
    Bridge,
    Webhook,
}

impl QueueOwner {
    /// The values of the fields `bridge` and `webhook`.
    fn fields(self, name: &WebhookName) -> [String; 2] {
        [QueueOwner::Bridge, QueueOwner::Webhook]
            .map(|one| if one == self { name.to_string() } else { String::new() })
    }

    fn select(self, tenant: String, SetAsideArgs { name, id, all }: SetAsideArgs) -> v1::SetAsideSelection {
        let [bridge, webhook] = self.fields(&name);
        v1::SetAsideSelection { tenant, bridge, webhook, id: id.unwrap_or_default(), all }
    }
}

pub(crate) async fn run(
    app: &mut CommandContext<'_>,
    owner: QueueOwner,
    command: QueueCommand,
) -> Result<(), Error> {
    let tenant = app.tenant().await?.to_string();
    let api = app.api()?;
    let (verb, count) = match command {
        QueueCommand::Backlog { name } => {
            let name = name.to_string();
            let backlog = WebhookBacklog::from(match owner {
                QueueOwner::Bridge => {
                    api.read(v1::BridgeName { tenant, name }, rpc!(BridgeBacklogsClient::list)).await?
                }
                QueueOwner::Webhook => {
                    api.read(v1::WebhookName { tenant, name }, rpc!(WebhookBacklogsClient::list)).await?
                }
            });
            if backlog.has_more {
                app.note("only the oldest messages are listed; `show` has the total");
            }
            return app.output.document_or_text(&backlog, || rows(&backlog.items));
        }
        QueueCommand::Skip { name, through } => {
            let request = v1::SkipWebhookMessagesRequest { tenant, name: name.to_string(), through };
            let v1::SkippedWebhookMessages { count } = match owner {
                QueueOwner::Bridge => api.change(request, rpc!(BridgeBacklogsClient::skip)).await?,
                QueueOwner::Webhook => api.change(request, rpc!(WebhookBacklogsClient::skip)).await?,
            };
            let text = || format!("messages discarded: {count}\n");
            return app.output.document_or_text(&SkippedWebhookMessages { count }, text);
        }
        QueueCommand::SetAside { name, after } => {
            let [bridge, webhook] = owner.fields(&name);
            let request =
                v1::ListSetAsideRequest { tenant, bridge, webhook, after: after.unwrap_or_default() };
            let list = SetAsideList::from(api.read(request, rpc!(SetAsideClient::list)).await?);
            if let Some(last) = list.items.last().filter(|_| list.has_more) {
                app.note(&format!("more messages follow; list them with --after {}", last.message.id));
            }
            return app.output.document_or_text(&list, || rows(&list.items));
        }
        QueueCommand::Resend(selected) => (
            "queued again",
            api.change(owner.select(tenant, selected), rpc!(SetAsideClient::resend)).await?.count,
        ),
        QueueCommand::Discard(selected) => (
            "discarded",
            api.change(owner.select(tenant, selected), rpc!(SetAsideClient::discard)).await?.count,
        ),
    };
    app.output.document_or_text(&SetAsideChange { count }, || format!("messages {verb}: {count}\n"))
}
