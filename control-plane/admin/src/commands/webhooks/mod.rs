//! `revoqctl webhook`: sends messages and events to HTTP endpoints.
pub mod queue;

use std::path::PathBuf;

use clap::{Args, Subcommand, value_parser};
use revoq_credentials::limits::WEBHOOK_BATCH_MAX;
use revoq_credentials::names::WebhookName;
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;
use revoq_proto::v1::webhooks_client::WebhooksClient;

use super::authorization::AuthorizationArgs;
use super::changed;
use super::revocation::transition::{is_interactive, prompt_yes, require_interactive};
use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::commands::configuration::RepeatArgs;
use crate::error::Error;
use crate::fence::WaitArgs;
use crate::files;
use crate::view::{List, Webhook, WebhookChange};
use queue::{QueueCommand, QueueOwner};

/// Send messages and events to HTTP endpoints
#[derive(Debug, Subcommand)]
pub enum WebhookCommand {
    /// Send the messages that match a filter to a URL, and print the signing secret
    Create(CreateWebhookArgs),
    /// Change a webhook and retry at once; the backlog is kept
    #[command(alias = "set")]
    Update(UpdateWebhookArgs),
    /// List webhooks, with their backlogs and last errors
    #[command(visible_alias = "status")]
    List,
    /// Show a webhook and its status
    Show {
        /// The name of the webhook
        name: WebhookName,
    },
    /// The commands that bridges have too.
    #[command(flatten)]
    Queue(QueueCommand),
    /// Delete a webhook and discard its backlog
    Delete {
        /// The name of the webhook
        name: WebhookName,
        /// Do not ask for confirmation; a script needs this to discard messages
        #[arg(long)]
        yes: bool,
    },
}

/// The arguments of `webhook create`.
#[derive(Debug, Args)]
pub struct CreateWebhookArgs {
    /// The topic filter, such as 'sensors/#' or '$revoq/events/#'
    #[arg(long)]
    filter: String,
    /// The URL of the receiver. The setting `outbound_allow` must allow its address
    #[arg(long)]
    url: String,
    #[command(flatten)]
    common: WebhookArgs,
    #[command(flatten)]
    repeat: RepeatArgs,
}

/// The arguments of `webhook update`.
#[derive(Debug, Args)]
pub struct UpdateWebhookArgs {
    /// The new URL of the receiver
    #[arg(long)]
    url: Option<String>,
    /// Generate and print a new signing secret; the previous one signs too for 24 hours
    #[arg(long, conflicts_with = "secret_file")]
    rotate_secret: bool,
    #[command(flatten)]
    common: WebhookArgs,
}

#[derive(Debug, Args)]
struct WebhookArgs {
    /// The name of the webhook
    name: WebhookName,
    /// Read the signing secret from this file, or - for standard input
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    #[command(flatten)]
    authorization: AuthorizationArgs,
    /// The maximum number of messages in one request [default for a new webhook: 500]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=i64::from(WEBHOOK_BATCH_MAX)))]
    batch_size: Option<u32>,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::File`], [`Error::Declined`].
pub async fn run(app: &mut CommandContext<'_>, command: WebhookCommand) -> Result<(), Error> {
    let tenant = app.tenant().await?.to_string();
    let api = app.api()?;
    match command {
        WebhookCommand::Create(CreateWebhookArgs { filter, url, common, repeat }) => {
            let name = common.name.to_string();
            let secret = common.secret()?;
            let batch_size = common.batch_size;
            let authorization = common.authorization.read()?;
            let request = v1::CreateWebhookRequest {
                tenant,
                name,
                filter,
                url,
                secret,
                batch_size,
                authorization: authorization.clone(),
            };
            let declared = Object::Webhook(v1::CreateAuthorizedWebhookRequest {
                webhook: Some(request.clone()),
                authorization,
            });
            if repeat.is_done(app, &request.tenant, &request.name, declared).await? {
                return Ok(());
            }
            if request.authorization.is_some() {
                api.check_version().await?;
            }
            let change = api.long_change(request, rpc!(WebhooksClient::create)).await?;
            show_change(app, &change.into(), &format!("created webhook {}", common.name))
        }
        WebhookCommand::Update(UpdateWebhookArgs { url, rotate_secret, common }) => {
            let name = common.name.to_string();
            let secret = common.secret()?;
            let batch_size = common.batch_size;
            let authorization = common.authorization.read()?;
            if authorization.is_some() {
                api.check_version().await?;
            }
            let request = v1::UpdateWebhookRequest {
                tenant,
                name,
                url,
                secret,
                rotate_secret,
                batch_size,
                authorization,
            };
            let change = api.change(request, rpc!(WebhooksClient::update)).await?;
            show_change(app, &change.into(), &format!("updated webhook {}", common.name))
        }
        WebhookCommand::List => {
            api.check_version().await?;
            let found = api.read(v1::ListWebhooksRequest { tenant }, rpc!(WebhooksClient::list)).await?;
            app.output.list(&List::<Webhook>::new(found.revision, found.webhooks))
        }
        WebhookCommand::Show { name } => {
            api.check_version().await?;
            let request = v1::WebhookName { tenant, name: name.to_string() };
            app.output.one(&Webhook::from(api.read(request, rpc!(WebhooksClient::show)).await?))
        }
        WebhookCommand::Queue(command) => queue::run(app, QueueOwner::Webhook, command).await,
        WebhookCommand::Delete { name, yes } => {
            let request = v1::WebhookName { tenant, name: name.to_string() };
            if !yes {
                confirm_deletion(app, &api, &request).await?;
            }
            let response = api.change(request, rpc!(WebhooksClient::delete)).await?;
            let text = format!("deleted webhook {name}; revision {}\n", response.revision);
            changed::show(app, &api, response.into(), WaitArgs::default(), text).await
        }
    }
}

/// Asks an interactive user. A script may delete only a webhook that holds no messages.
async fn confirm_deletion(
    app: &mut CommandContext<'_>,
    api: &ControlPlaneClient,
    name: &v1::WebhookName,
) -> Result<(), Error> {
    const EFFECT: &str = "This discards the messages that the webhook has not delivered.";
    if is_interactive() {
        return prompt_yes(app, EFFECT);
    }
    let webhook = api.read(name.clone(), rpc!(WebhooksClient::show)).await?;
    if webhook.backlog + webhook.set_aside > 0 { require_interactive(app, EFFECT) } else { Ok(()) }
}

impl WebhookArgs {
    fn secret(&self) -> Result<Option<String>, Error> {
        self.secret_file.as_deref().map(files::read_text).transpose()
    }
}

/// A generated secret is the only text on standard output, so that it can be redirected to a file.
fn show_change(app: &mut CommandContext<'_>, change: &WebhookChange, summary: &str) -> Result<(), Error> {
    app.warn(&change.warnings);
    if change.secret.is_some() {
        app.note(&format!("{summary}; its signing secret is not shown again:"));
    }
    app.output.document_or_text(change, || match &change.secret {
        Some(secret) => format!("{secret}\n"),
        None => format!("{summary}; revision {}\n", change.revision),
    })
}
