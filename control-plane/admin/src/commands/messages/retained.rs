//! `revoqctl retained`: retained messages.
use clap::{Args, Subcommand};
use revoq_credentials::{DeviceName, Fingerprint, JwtIssuerName};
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
use crate::view::{PAYLOAD_BYTES_SHOWN, RetainedDeleted, RetainedList, plural};

/// List and delete retained messages
#[derive(Debug, Subcommand)]
pub enum RetainedCommand {
    /// List retained messages, by topic
    ///
    /// The table shows the start of each payload. JSON and YAML contain the full payload in base64. Payloads
    /// are omitted if the setting `message_access` is `withhold`.
    List(ListRetainedArgs),
    /// Delete the retained messages that match a topic filter, or those of one publisher
    ///
    /// Subscribers are not notified.
    Delete(DeleteRetainedArgs),
}

/// The arguments of `retained list`.
#[derive(Debug, Args)]
pub struct ListRetainedArgs {
    /// List only topics that match this topic filter, such as 'site/+/state'
    ///
    /// The default is '#'. With a publisher, it also includes the topics that start with '$'.
    pub filter: Option<String>,
    /// The publisher to select.
    #[command(flatten)]
    pub publisher: PublisherArgs,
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
    #[arg(required_unless_present_any = ["device", "fingerprint", "jti"])]
    pub filter: Option<String>,
    /// The publisher to select.
    #[command(flatten)]
    pub publisher: PublisherArgs,
    /// Leave the messages that have no recorded publisher, instead of failing
    #[arg(long, requires = "publisher")]
    pub skip_unrecorded: bool,
    /// Count the messages, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
}

/// Selects messages by the publisher that the setting `publisher_identity` records.
#[derive(Debug, Args)]
pub struct PublisherArgs {
    /// Only messages that this device published
    #[arg(long, group = "publisher")]
    pub device: Option<DeviceName>,
    /// Only messages that were published with this credential: 64 hexadecimal digits
    #[arg(long, group = "publisher")]
    pub fingerprint: Option<Fingerprint>,
    /// Only messages that were published with the JWT that has this ID
    #[arg(long, group = "publisher", requires = "jwt_issuer")]
    pub jti: Option<String>,
    /// The issuer of that JWT
    #[arg(long, value_name = "NAME", requires = "jti")]
    pub jwt_issuer: Option<JwtIssuerName>,
    /// Only messages without a recorded publisher
    #[arg(long, group = "publisher")]
    pub unrecorded: bool,
}

impl PublisherArgs {
    fn selector(&self) -> Option<v1::PublisherSelector> {
        let selector = v1::PublisherSelector {
            device: self.device.as_ref().map_or_default(ToString::to_string),
            fingerprint: self.fingerprint.as_ref().map_or_default(ToString::to_string),
            unrecorded: self.unrecorded,
            jwt_issuer: self.jwt_issuer.as_ref().map_or_default(ToString::to_string),
            jti: self.jti.clone().unwrap_or_default(),
        };
        (selector != v1::PublisherSelector::default()).then_some(selector)
    }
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
    let api = app.api()?.quiet();
    let tenant = app.tenant().await?.to_string();
    let limit = usize::try_from(arguments.limit).unwrap_or(usize::MAX);
    let all_topics = if arguments.publisher.selector().is_some() { "" } else { "#" };
    let mut request = v1::ListRetainedRequest {
        tenant,
        filter: arguments.filter.unwrap_or_else(|| all_topics.to_owned()),
        after: arguments.after,
        page_size: 0,
        payload_bytes_max: if app.output.format() == OutputFormat::Table { PAYLOAD_BYTES_SHOWN } else { 0 },
        ..Default::default()
    };
    let progress = ProgressIndicator::spinner("retained messages");
    let mut list = RetainedList::default();
    loop {
        let left = (limit - list.items.len()).min(PAGE_SIZE_MAX);
        request.page_size = u32::try_from(left).expect("at most a thousand");
        let page = list_page(&api, request.clone(), arguments.publisher.selector()).await?;
        list.items.extend(page.items.into_iter().take(left));
        list.unrecorded = page.unrecorded.map(|count| count + list.unrecorded.unwrap_or(0));
        progress.set(list.items.len() as u64);
        request.after = page.next.unwrap_or_default();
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
    if list.items.is_empty() {
        note_no_match(app, &arguments.publisher, &request.tenant);
    }
    note_unrecorded(app, list.unrecorded);
    Ok(())
}

async fn list_page(
    api: &ControlPlaneClient,
    request: v1::ListRetainedRequest,
    publisher: Option<v1::PublisherSelector>,
) -> Result<RetainedList, Error> {
    if publisher.is_some() {
        api.check_version().await?;
    }
    let request = v1::ListRetainedRequest { publisher, ..request };
    let call = |channel, request| async move {
        RetainedClient::new(channel).max_decoding_message_size(GRPC_PAGE_MAX).list(request).await
    };
    Ok(RetainedList::new(&request.tenant, api.read(request.clone(), call).await?))
}

/// A deleted publisher can still have messages, so an unknown one is not an error.
fn note_no_match(app: &mut CommandContext<'_>, publisher: &PublisherArgs, tenant: &str) {
    if publisher.selector().is_some() && !publisher.unrecorded {
        app.note(&format!(
            "no retained message in tenant {tenant} matches. A misspelled publisher gives the same result: \
             names and IDs are case-sensitive"
        ));
    }
}

fn note_unrecorded(app: &mut CommandContext<'_>, unrecorded: Option<u64>) {
    if let Some(count @ 1..) = unrecorded {
        app.note(&format!(
            "this result may be incomplete: it skips {} without a recorded publisher, published while \
             `publisher_identity` was off; see `revoqctl retained list --unrecorded`",
            plural(count, "retained message")
        ));
    }
}

async fn delete(app: &mut CommandContext<'_>, arguments: DeleteRetainedArgs) -> Result<(), Error> {
    // An unset shell variable must not select all topics.
    if arguments.filter.as_deref() == Some("") && arguments.publisher.selector().is_some() {
        return Err(Error::value("filter", "", "expected a topic filter, such as site/+/state"));
    }
    let api = app.api()?.quiet();
    if !arguments.dry_run && !arguments.yes && is_interactive() {
        let preview = delete_pages(app, &api, &arguments, true).await?;
        confirm_irreversible(app, &preview.summary())?;
    }
    let deleted = delete_pages(app, &api, &arguments, arguments.dry_run).await?;
    app.output.document_or_text(&deleted, || deleted.summary() + "\n")?;
    if deleted.messages == 0 {
        let tenant = app.tenant().await?.to_string();
        note_no_match(app, &arguments.publisher, &tenant);
    }
    note_unrecorded(app, deleted.unrecorded);
    Ok(())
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
        filter: arguments.filter.clone().unwrap_or_default(),
        after: String::new(),
        dry_run,
        publisher: arguments.publisher.selector(),
        skip_unrecorded: arguments.skip_unrecorded,
    };
    if request.publisher.is_some() {
        api.check_version().await?;
    }
    loop {
        let call = rpc!(RetainedClient::delete);
        let answer = if dry_run {
            api.read(request.clone(), call).await
        } else {
            api.change(request.clone(), call).await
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
        deleted.unrecorded = answer.unrecorded.map(|count| count + deleted.unrecorded.unwrap_or(0));
        progress.set(deleted.messages);
        request.after = answer.next;
        if request.after.is_empty() {
            return Ok(deleted);
        }
    }
}
