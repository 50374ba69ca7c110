//! The fence page: each broker node's confirmation of a change, live or from history.

use axum::http::StatusCode;
use axum::response::Response;
use futures_util::StreamExt as _;
use maud::{Html, html};
use revoq_api::view::{AuditEntry, Fence, FenceNodeProgress, plural};
use revoq_credentials::Revision;
use revoq_proto::v1::{self, FenceState};

use super::layout::MenuItem;
use super::response::{ConsolePathExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, audit, badge, live, parts, suspensions};

/// More changes than this are listed below the fence, so that it stays in view.
const HEADLINES_MAX: usize = 3;

/// Returns the URL of a fence, which keeps the selected tenant.
pub(super) fn url(browser: &ConsoleSession, revision: u64) -> String {
    browser.keeping_tenant(&format!("/fences/{revision}"))
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsolePathExtractor(revision): ConsolePathExtractor<u64>,
) -> HtmlResult {
    with_notice(&browser, revision, Html::default()).await
}

/// Renders the fence page, with a notice about the change that was just made at the top.
pub(super) async fn with_notice(browser: &ConsoleSession, revision: u64, notice: Html) -> HtmlResult {
    let changes = browser.api().audit_at(&browser.caller(), Revision(revision)).await?;
    let undo = browser.api().suspended_at(&browser.caller(), Revision(revision)).await?;
    let undo = undo.map(|tenant| suspensions::undo_button(browser, tenant.as_str(), revision));
    let changes: Vec<_> = changes.into_iter().map(AuditEntry::from).collect();
    let (now, is_in_progress) = fence(browser, revision).await?;
    let follow = is_in_progress.then(|| format!("/live/fences/{revision}"));
    let content = html! {
        (notice)
        @if changes.len() <= HEADLINES_MAX { @for change in &changes { (render_change(change)) } }
        @if !changes.is_empty() && changes.iter().all(AuditEntry::is_refused) { h2 { "Earlier changes" } }
        div data-live=[follow] { (now) }
        @if let Some(undo) = undo { (undo) }
        @if changes.len() > HEADLINES_MAX { h2 { "First changes of this revision" } (audit::entries(browser, changes.into_iter())) }
    };
    browser.page(MenuItem::Audit, &format!("Revision {revision}"), content)
}

fn render_change(change: &AuditEntry) -> Html {
    html! {
        p .lead { (change.actor) ": " (change.action) " " (audit::subject(&change.subject))
            @if change.is_refused() { " " (badge::word(badge::Tone::Bad, "refused")) }
        }
        p { (parts::time(change.time)) @if !change.detail.is_empty() { " · " (parts::short(&change.detail)) } }
        @if change.is_refused() {
            p .warning .refusal { "This request changed nothing. The confirmations below cover only the changes before it." }
        } @else if change.action.starts_with("crl.") {
            p .hint {
                "A CRL is imported in several revisions. The confirmations below cover all of them so far, but count only "
                "the sessions that this revision cut. The audit log links to the others."
            }
        }
    }
}

pub(super) async fn live(
    browser: ConsoleSession,
    ConsolePathExtractor(revision): ConsolePathExtractor<u64>,
) -> Response {
    live::stream_fragment(browser, move |browser| async move { fence(&browser, revision).await })
}

/// Renders the current state of a fence. Also returns whether it is still in progress.
async fn fence(browser: &ConsoleSession, revision: u64) -> Result<(Html, bool), Problem> {
    let asked = v1::FenceRequest { revision };
    let mut updates = browser.api().fence(browser.caller(), asked).await?;
    let update = updates.next().await.transpose()?;
    let update = update.ok_or_else(|| {
        Problem::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "The control plane is changing leader. This page retries automatically.",
        )
    })?;
    let is_in_progress = !update.complete;
    let fence = Fence::from(update);
    let rows = fence.nodes.iter().map(row);
    let heads = ["Broker node", "State", "Sessions cut", "Confirmed after", "Until"];
    let markup = html! {
        p .why .on[fence.effective] #fence role="status" { (sentence(&fence, is_in_progress)) }
        @if !fence.nodes.is_empty() { (parts::table("Broker nodes", heads, rows)) }
    };
    Ok((markup, is_in_progress))
}

fn sentence(fence: &Fence, is_in_progress: bool) -> String {
    let nodes = fence.nodes.len() as u64;
    let unsettled = fence.unsettled() as u64;
    let cut = fence.nodes.iter().map(|node| node.sessions_cut).sum::<u64>();
    match (nodes, unsettled) {
        (0, _) => "Effective: the cluster has no broker nodes.".to_owned(),
        (_, 0) if cut == 0 => "Effective everywhere.".to_owned(),
        (_, 0) => format!("Effective everywhere: {} cut.", parts::counted(cut, "session")),
        _ if is_in_progress => format!("Waiting for {unsettled} of {}.", plural(nodes, "broker node")),
        _ => format!(
            "Not confirmed by {}, which may keep serving sessions while unreachable.",
            plural(unsettled, "broker node")
        ),
    }
}

fn row(node: &FenceNodeProgress) -> [Html; 5] {
    let confirmed = (node.state == FenceState::Confirmed).then_some(node);
    [
        parts::cell(&node.name),
        html! { (badge::state(&node.state)) (node.reason()) },
        html! { @if let Some(node) = confirmed { (parts::grouped(node.sessions_cut)) } },
        html! { @if let Some(node) = confirmed { (milliseconds(node.confirmed_micros)) } },
        parts::time(node.until),
    ]
}

/// Formats a latency. Empty for 0, which means that an earlier leader received the confirmation.
fn milliseconds(micros: u64) -> String {
    match micros {
        0 => String::new(),
        _ => format!("{}.{} ms", micros / 1_000, micros % 1_000 / 100),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_describes_the_state_of_the_fence() {
        let node =
            |state: FenceState| v1::FenceNode { state: state.into(), sessions_cut: 2, ..Default::default() };
        let says = |states: &[FenceState], complete| {
            let nodes = states.iter().map(|state| node(*state)).collect();
            sentence(&Fence::from(v1::FenceUpdate { revision: 1, nodes, complete }), !complete)
        };
        use FenceState::{Confirmed, Fenced, Unconfirmed, Waiting};
        assert_eq!(says(&[], true), "Effective: the cluster has no broker nodes.");
        assert_eq!(says(&[Confirmed, Fenced], true), "Effective everywhere: 4 sessions cut.");
        assert_eq!(says(&[Confirmed, Waiting], false), "Waiting for 1 of 2 broker nodes.");
        let text = "Not confirmed by 1 broker node, which may keep serving sessions while unreachable.";
        assert_eq!(says(&[Confirmed, Unconfirmed], true), text);
        assert_eq!([0, 1_250, 100].map(milliseconds), ["", "1.2 ms", "0.1 ms"]);
    }
}
