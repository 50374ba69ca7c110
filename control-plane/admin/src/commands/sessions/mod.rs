//! `revoqctl session`: live and persistent sessions.

mod persistent;
use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use revoq_proto::v1;
use revoq_proto::v1::sessions_client::SessionsClient;
use serde::Serialize;

use super::arguments::SelectorArgs;
use crate::api::rpc;
use crate::app::CommandContext;
use crate::error::Error;
use crate::output::rows;
use crate::parse::{self, CommandTarget};
use crate::view::{List, NodeSessionCount, QueueList, Refusal, SessionList};
use persistent::PurgeSessionArgs;

/// Inspect and end live and persistent sessions
#[derive(Debug, Subcommand)]
pub enum SessionCommand {
    /// List live sessions
    List(ListSessionsArgs),
    /// Show a client's live and persistent sessions
    ///
    /// For a persistent session, this shows when the client went offline, its subscriptions and its queued
    /// messages. While the client is connected, it shows these only if messages are queued or were dropped.
    Show {
        /// The client id
        client_id: String,
    },
    /// List the largest queues of persistent sessions, their drops, and the tenants' use of their quotas
    Queues {
        /// List at most this many queues and tenants
        #[arg(long, default_value_t = 20, value_name = "COUNT", value_parser = parse::number(1_u32, Some(1_000)))]
        limit: u32,
    },
    /// List the clients that broker nodes recently rejected, and why
    Refused {
        /// List at most this many clients per node
        #[arg(long, default_value_t = 20, value_name = "COUNT", value_parser = parse::number(1_u32, Some(500)))]
        limit: u32,
    },
    /// Disconnect sessions without changing their credentials; the clients can reconnect
    Disconnect(DisconnectArgs),
    /// End a persistent session, and discard its queued messages
    ///
    /// The client can still connect, and starts a new session. Its will is published if it has one.
    Purge(PurgeSessionArgs),
}

/// The arguments of `session list`.
#[derive(Debug, Args)]
pub struct ListSessionsArgs {
    /// Selects sessions by the credential that they authenticated with.
    #[command(flatten)]
    pub selector: SelectorArgs,
    /// List only sessions with this client id
    #[arg(long, help_heading = "Session options")]
    pub client_id: Option<String>,
    /// List at most this many sessions; the total still counts all of them
    #[arg(
        long,
        default_value_t = 1_000,
        value_name = "COUNT",
        value_parser = parse::number(1_u32, Some(10_000)),
        help_heading = "Session options"
    )]
    pub limit: u32,
}

/// The arguments of `session disconnect`.
#[derive(Debug, Args)]
pub struct DisconnectArgs {
    /// Selects sessions by the credential that they authenticated with.
    #[command(flatten)]
    pub selector: SelectorArgs,
    /// Disconnect the sessions with this client id
    #[arg(long, help_heading = "Session options")]
    pub client_id: Option<String>,
}

#[derive(Serialize)]
struct DisconnectResult {
    nodes: Vec<NodeSessionCount>,
    missing: Vec<String>,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::NotFound`], [`Error::Usage`].
pub async fn run(app: &mut CommandContext<'_>, command: SessionCommand) -> Result<(), Error> {
    match command {
        SessionCommand::List(arguments) => {
            let selector = arguments.selector.optional(app).await?;
            let list = list(app, selector, arguments.client_id.as_deref(), arguments.limit).await?;
            show(app, &list)?;
            let listed = list.items.len() as u64;
            if list.total > listed {
                app.note(&format!("{listed} of {} sessions are listed; raise --limit for more", list.total));
            }
            Ok(())
        }
        SessionCommand::Show { client_id } => {
            let live = list(app, None, Some(&client_id), 1_000).await;
            live.iter().for_each(|list| note_missing(app, &list.missing));
            persistent::show(app, client_id, live).await
        }
        SessionCommand::Queues { limit } => {
            let request = v1::ListQueuesRequest { tenant: String::new(), limit };
            let list = QueueList::from(app.api()?.read(request, rpc!(SessionsClient::queues)).await?);
            if list.items.len().max(list.tenants.len()) >= limit as usize {
                app.note(&format!("showing only the largest {limit} queues and tenants; see --limit"));
            }
            app.output.document_or_text(&list, || format!("{}\n{}", rows(&list.items), rows(&list.tenants)))
        }
        SessionCommand::Refused { limit } => {
            let call = rpc!(SessionsClient::refused);
            let response = app.api()?.read(v1::ListRefusalsRequest { limit }, call).await?;
            if !response.missing.is_empty() {
                app.note(&format!(
                    "incomplete: no response from {}, or their older refusals exceed the 3 MiB of a response",
                    response.missing.join(", ")
                ));
            }
            let mut counts = BTreeMap::new();
            for refusal in &response.refusals {
                *counts.entry(refusal.node).or_insert(0) += 1;
            }
            if counts.values().any(|count| *count >= limit) {
                app.note(&format!("showing only the latest {limit} rejections of each node; see --limit"));
            }
            let items = response.refusals.into_iter().map(Refusal::from).collect();
            app.output.list(&List { revision: None, items })
        }
        SessionCommand::Disconnect(arguments) => disconnect(app, arguments).await,
        SessionCommand::Purge(arguments) => persistent::purge(app, arguments).await,
    }
}

pub(super) fn show(app: &mut CommandContext<'_>, list: &SessionList) -> Result<(), Error> {
    note_missing(app, &list.missing);
    app.output.document_or_text(list, || rows(&list.items))
}

async fn list(
    app: &CommandContext<'_>,
    selector: Option<CommandTarget>,
    client_id: Option<&str>,
    limit: u32,
) -> Result<SessionList, Error> {
    let request = v1::ListSessionsRequest {
        selector: selector.map(|target| target.wire),
        client_id: client_id.unwrap_or_default().to_owned(),
        limit,
        ..Default::default()
    };
    app.api()?.read(request, rpc!(SessionsClient::list)).await.map(SessionList::from)
}

async fn disconnect(app: &mut CommandContext<'_>, arguments: DisconnectArgs) -> Result<(), Error> {
    let selector = arguments.selector.optional(app).await?;
    if selector.is_some() == arguments.client_id.is_some() {
        return Err(Error::Usage("select the sessions with either --client-id or one selector".to_owned()));
    }
    let request = v1::DisconnectSessionsRequest {
        selector: selector.map(|target| target.wire),
        client_id: arguments.client_id.unwrap_or_default(),
    };
    let api = app.api()?;
    let response = api.change(request, rpc!(SessionsClient::disconnect)).await?;
    note_missing(app, &response.missing);
    let nodes = response.sessions.into_iter().map(NodeSessionCount::from).collect();
    let disconnected = DisconnectResult { nodes, missing: response.missing };
    app.output.document_or_text(&disconnected, || rows(&disconnected.nodes))
}

fn note_missing(app: &mut CommandContext<'_>, missing: &[String]) {
    if !missing.is_empty() {
        app.note(&format!("no response from {}; their sessions are not included", missing.join(", ")));
    }
}

/// Prints the dry run of a change of settings or policies.
pub(super) fn show_cuts(
    app: &mut CommandContext<'_>,
    response: v1::ListSessionsResponse,
) -> Result<(), Error> {
    app.warn(&response.warnings);
    let cut = SessionList::from(response);
    show(app, &cut)?;
    if cut.total > cut.items.len() as u64 {
        app.note(&format!("only the first {} sessions are listed", cut.items.len()));
    }
    app.note(&format!("{} would be cut; nothing was changed", crate::view::plural(cut.total, "session")));
    Ok(())
}
