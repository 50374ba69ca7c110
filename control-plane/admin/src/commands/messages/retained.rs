//! `revoqctl retained`: retained messages.
use clap::{Args, Subcommand};
use revoq_proto::v1::retained_client::RetainedClient;
use revoq_proto::{GRPC_PAGE_MAX, v1};

use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::commands::pages::PAGE_SIZE_MAX;
use crate::commands::revocation::transition::{confirm_irreversible, is_interactive};
use crate::error::Error;
use crate::output::{OutputFormat, rows};
use crate::parse;
use crate::progress::ProgressIndicator;
use crate::view::{PAYLOAD_BYTES_SHOWN, RetainedDeleted, RetainedList, RetainedMessage};

/// List and delete retained messages
#[derive(Debug, Subcommand)]
pub enum RetainedCommand {
    /// List retained messages, by topic
    ///
    /// The table shows the start of each payload. JSON and YAML contain the full payload in base64. Payloads
    /// are omitted if the setting `message_access` is `withhold`.
    List(ListRetainedArgs),
    /// Delete the retained messages that match a topic filter
    ///
    /// Subscribers are not notified.
    Delete(DeleteRetainedArgs),
}

/// The arguments of `retained list`.
#[derive(Debug, Args)]
pub struct ListRetainedArgs {
    /// List only topics that match this topic filter, such as 'site/+/state'
    #[arg(default_value = "#")]
    pub filter: String,
    /// List at most this many
    #[arg(long, default_value_t = 1_000, value_name = "COUNT", value_parser = parse::number(1_u32, None))]
    pub limit: u32,
    /// Start after this topic, to continue an earlier listing
    #[arg(long, value_name = "TOPIC", default_value = "", hide_default_value = true)]
    pub after: String,
}

/// The arguments of `retained delete`.
#[derive(Debug, Args)]
pub struct DeleteRetainedArgs {
    /// A topic, or a topic filter such as 'site/+/state'
    pub filter: String,
    /// Count the messages, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::Declined`].
pub async fn run(app: &mut CommandContext<'_>, command: RetainedCommand) -> Result<(), Error> {
    match command {
        RetainedCommand::List(arguments) => list(app, arguments).await,
        RetainedCommand::Delete(arguments) => delete(app, arguments).await,
    }
}

async fn list(app: &mut CommandContext<'_>, arguments: ListRetainedArgs) -> Result<(), Error> {
    let (api, tenant) = (app.api()?.quiet(), app.tenant().await?.to_string());
    let limit = usize::try_from(arguments.limit).unwrap_or(usize::MAX);
    let mut request = v1::ListRetainedRequest {
        tenant: tenant.clone(),
        filter: arguments.filter,
        after: arguments.after,
        page_size: 0,
        payload_bytes_max: if app.output.format() == OutputFormat::Table { PAYLOAD_BYTES_SHOWN } else { 0 },
    };
    let progress = ProgressIndicator::spinner("retained messages");
    let mut list = RetainedList::default();
    loop {
        let left = (limit - list.items.len()).min(PAGE_SIZE_MAX);
        request.page_size = u32::try_from(left).expect("at most a thousand");
        let call = |channel, request| async move {
            RetainedClient::new(channel).max_decoding_message_size(GRPC_PAGE_MAX).list(request).await
        };
        let answer = api.read(request.clone(), call).await?;
        let message = |message| RetainedMessage::new(tenant.clone(), message, answer.time_ms);
        list.items.extend(answer.messages.into_iter().take(left).map(message));
        progress.set(list.items.len() as u64);
        request.after = answer.next;
        if request.after.is_empty() || list.items.len() >= limit {
            break;
        }
    }
    drop(progress);
    list.next = (!request.after.is_empty()).then_some(request.after);
    app.output.document_or_text(&list, || rows(&list.items))?;
    if let Some(next) = &list.next {
        app.note(&format!("there may be more: raise --limit, or continue with --after {next:?}"));
    }
    Ok(())
}

async fn delete(app: &mut CommandContext<'_>, arguments: DeleteRetainedArgs) -> Result<(), Error> {
    let api = app.api()?.quiet();
    if !arguments.dry_run && !arguments.yes && is_interactive() {
        let preview = delete_pages(app, &api, &arguments, true).await?;
        confirm_irreversible(app, &preview.summary())?;
    }
    let deleted = delete_pages(app, &api, &arguments, arguments.dry_run).await?;
    app.output.document_or_text(&deleted, || deleted.summary() + "\n")
}

/// Deletes the matching messages page by page, or only counts them in a dry run.
async fn delete_pages(
    app: &mut CommandContext<'_>,
    api: &ControlPlaneClient,
    arguments: &DeleteRetainedArgs,
    dry_run: bool,
) -> Result<RetainedDeleted, Error> {
    let progress = ProgressIndicator::spinner("retained messages");
    let mut deleted = RetainedDeleted { dry_run, ..RetainedDeleted::default() };
    let mut request = v1::DeleteRetainedRequest {
        tenant: app.tenant().await?.to_string(),
        filter: arguments.filter.clone(),
        after: String::new(),
        dry_run,
    };
    loop {
        let call = rpc!(RetainedClient::delete);
        let answer = match dry_run {
            true => api.read(request.clone(), call).await,
            false => api.change(request.clone(), call).await,
        };
        let answer = answer.inspect_err(|_| {
            if !dry_run && deleted.messages > 0 {
                app.note(&format!(
                    "{} before the failure; repeat the command to delete the rest",
                    deleted.summary()
                ));
            }
        })?;
        deleted.messages += answer.messages;
        deleted.bytes += answer.bytes;
        progress.set(deleted.messages);
        request.after = answer.next;
        if request.after.is_empty() {
            return Ok(deleted);
        }
    }
}
