//! Deletes the retained messages that match a filter, after a dry run.

use axum::response::Redirect;
use maud::{Html, html};
use revoq_api::view::{PAYLOAD_BYTES_SHOWN, printable};
use revoq_proto::v1;
use serde::Deserialize;

use super::{MessageQuery, retained};
use crate::console::layout::MenuItem;
use crate::console::response::{ConsoleQueryExtractor, HtmlResult};
use crate::console::signed_in::ConsoleSession;
use crate::console::{Problem, link, parts};

/// The maximum number of batches, of up to 10,000 retained messages each, that the console counts or deletes at once.
const BATCHES_MAX: usize = 100; // limit: console
/// The number of messages that a dry run lists.
const EXAMPLES: u32 = 10;

/// Unlike in a list, a missing filter does not mean `#`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct DeletionQuery {
    tenant: String,
    filter: String,
    /// One topic, instead of `filter`.
    topic: Option<String>,
}

impl DeletionQuery {
    fn into_request(self, dry_run: bool) -> Result<v1::DeleteRetainedRequest, Problem> {
        let filter = self.topic.map_or(Ok(self.filter), retained::exact_filter)?;
        Ok(v1::DeleteRetainedRequest {
            tenant: self.tenant,
            filter,
            after: String::new(),
            dry_run,
            ..Default::default()
        })
    }
}

/// Runs the batches and adds them up. `next` is not empty if messages may remain.
async fn run(
    browser: &ConsoleSession,
    request: &v1::DeleteRetainedRequest,
) -> Result<v1::DeleteRetainedResponse, Problem> {
    let mut total = v1::DeleteRetainedResponse::default();
    for _ in 0..BATCHES_MAX {
        let request = v1::DeleteRetainedRequest { after: total.next.clone(), ..request.clone() };
        let is_partly_deleted = !request.dry_run && total.messages > 0;
        let batch = browser.api().delete_retained(browser.caller(), request).await.map_err(|error| {
            let mut problem = Problem::from(error);
            if is_partly_deleted {
                problem.text =
                    format!("{} Deleted before this error: {}.", problem.text, counted(total.messages));
            }
            problem
        })?;
        total.messages += batch.messages;
        total.bytes += batch.bytes;
        total.next = batch.next;
        if total.next.is_empty() {
            break;
        }
    }
    Ok(total)
}

fn counted(messages: u64) -> String {
    parts::counted(messages, "retained message")
}

pub(super) async fn dry_run(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<DeletionQuery>,
) -> HtmlResult {
    let request = query.into_request(true)?;
    let total = run(&browser, &request).await?;
    let query = MessageQuery { tenant: request.tenant, filter: request.filter, ..Default::default() };
    let examples = query.retained(&browser, EXAMPLES, PAYLOAD_BYTES_SHOWN).await?;
    let content = html! {
        p #effect .lead {
            "Dry run: " strong { (counted(total.messages)) } " with " (parts::counted(total.bytes, "byte"))
            " would be deleted by the filter " code { bdi { (printable(&query.filter)) } } "."
        }
        @if !total.next.is_empty() { p .warning { "More messages may match. Repeat the deletion to remove them too." } }
        p { "This cannot be undone, and subscribers are not notified. Matching messages that are retained after this dry run are deleted too." }
        form .actions method="post" action=(query.address("/retained/delete")) {
            @if total.messages > 0 { button .danger { "Delete " (counted(total.messages)) } }
            a .button href=(query.address("/retained")) { "Cancel" }
        }
        @if !examples.messages.is_empty() { (retained::table(&query.tenant, &examples)) }
        @if total.messages > examples.messages.len() as u64 { p { "Showing the first " (examples.messages.len()) "." } }
    };
    browser.page(
        MenuItem::Retained,
        &format!("Delete retained messages of tenant {}?", query.tenant),
        content,
    )
}

pub(super) async fn delete(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<DeletionQuery>,
) -> Result<Redirect, Problem> {
    let request = query.into_request(false)?;
    let total = run(&browser, &request).await?;
    let deleted = total.messages.to_string();
    let is_partial = if total.next.is_empty() { "" } else { "true" };
    let result = [("tenant", request.tenant.as_str()), ("deleted", &deleted), ("is_partial", is_partial)];
    Ok(Redirect::to(&link::with("/retained", &result)))
}

/// The result of a deletion, in the URL of the page that follows it.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct DeletionResult {
    deleted: Option<u64>,
    is_partial: bool,
}

impl DeletionResult {
    pub(super) fn render(&self) -> Html {
        html! {
            @if let Some(deleted) = self.deleted {
                p #deleted .why .on[!self.is_partial] role="status" {
                    "Deleted " (counted(deleted)) "." @if self.is_partial { " More may match, so repeat the deletion." }
                }
            }
        }
    }
}
