//! Suspends or reactivates a selection of devices as one change, and undoes a suspension.

use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_proto::v1;
use revoq_proto::v1::change_suspensions_request::Action;
use serde::Deserialize;

use super::layout::MenuItem;
use super::response::{ConsoleFormExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, fence, parts, remedy};

/// A change that a form has requested.
pub(super) struct SuspensionsChange<'a> {
    pub(super) tenant: &'a str,
    pub(super) action: Action,
    pub(super) comment: &'a str,
    /// The selection of the dry run that the form confirms.
    pub(super) previewed: &'a str,
}

impl SuspensionsChange<'_> {
    fn verb(&self) -> &'static str {
        match self.action {
            Action::Suspend(_) => "Suspend",
            Action::Reactivate(_) => "Reactivate",
            Action::Undo(_) => "Undo",
        }
    }

    fn noun(&self) -> &'static str {
        if matches!(self.action, Action::Undo(_)) { "suspension" } else { "device" }
    }

    async fn request(
        &self,
        browser: &ConsoleSession,
        dry_run: bool,
    ) -> Result<v1::ChangeSuspensionsResponse, Problem> {
        let request = v1::ChangeSuspensionsRequest {
            tenant: self.tenant.to_owned(),
            action: Some(self.action.clone()),
            comment: self.comment.to_owned(),
            dry_run,
            change_id: 0,
            selection: self.previewed.to_owned(),
        };
        Ok(browser.api().change_suspensions(browser.caller_in(self.tenant)?, request).await?)
    }

    /// Explains the objects that the change leaves as they are.
    fn unchanged(&self, count: u64) -> Html {
        let reason = match self.action {
            Action::Suspend(_) => "already suspended or revoked",
            Action::Reactivate(_) => "not suspended",
            Action::Undo(_) => "repeated by another change, and therefore kept",
        };
        html! { @if count > 0 { p #unchanged { (parts::counted(count, self.noun())) ": " (reason) "." } } }
    }

    /// Shows the dry run, followed by the form that confirms its selection.
    pub(super) async fn preview(
        &self,
        browser: &ConsoleSession,
        confirmation: impl FnOnce(&str) -> Html,
    ) -> HtmlResult {
        let done = self.request(browser, true).await?;
        let effect = match self.action {
            Action::Suspend(_) => format!("{} will be cut.", parts::counted(done.sessions, "session")),
            _ => format!("{} will be lifted.", parts::counted(done.changed, "suspension")),
        };
        let content = html! {
            p #effect .lead { (effect) }
            (self.unchanged(done.unchanged))
            (remedy::warnings(browser, self.tenant, &done.warnings))
            (confirmation(&done.selection))
        };
        let total = parts::counted(done.changed + done.unchanged, self.noun());
        browser.page(
            MenuItem::Devices,
            &format!("{} {total} in tenant {}?", self.verb(), browser.tenant(self.tenant)),
            content,
        )
    }

    /// Makes the change, and shows its fence.
    pub(super) async fn apply(&self, browser: &ConsoleSession) -> HtmlResult {
        let done = self.request(browser, false).await?;
        let total = parts::counted(done.changed + done.unchanged, self.noun());
        let notice = html! {
            p #done .lead { (self.verb()) ": done for " (parts::grouped(done.changed)) " of " (total) "." }
            (self.unchanged(done.unchanged))
            (remedy::warnings(browser, self.tenant, &done.warnings))
        };
        fence::with_notice(browser, done.revision, notice).await
    }
}

#[derive(Deserialize)]
pub(super) struct UndoForm {
    tenant: String,
    revision: u64,
    /// Only the confirmation has this field.
    comment: Option<String>,
}

/// Renders the button that leads to the dry run of an undo, if the viewer may use it.
pub(super) fn undo_button(browser: &ConsoleSession, tenant: &str, revision: u64) -> Html {
    html! {
        @if browser.may(AdminAction::ChangeSuspensions) {
            form .actions method="post" action="/undo" { (undo_fields(tenant, revision)) button { "Undo this suspension" } }
        }
    }
}

fn undo_fields(tenant: &str, revision: u64) -> Html {
    html! {
        input type="hidden" name="tenant" value=(tenant);
        input type="hidden" name="revision" value=(revision);
    }
}

/// Shows the dry run of an undo, or performs a confirmed one.
pub(super) async fn undo(
    browser: ConsoleSession,
    ConsoleFormExtractor(UndoForm { tenant, revision, comment }): ConsoleFormExtractor<UndoForm>,
) -> HtmlResult {
    let browser = browser.selecting(&tenant);
    let action = Action::Undo(revision);
    let change = SuspensionsChange {
        tenant: &tenant,
        action,
        comment: comment.as_deref().unwrap_or_default(),
        previewed: "",
    };
    if comment.is_some() {
        return change.apply(&browser).await;
    }
    let confirmation = html! {
        form .decide method="post" action="/undo" {
            (undo_fields(&tenant, revision))
            label { "Comment for the audit log" input name="comment" maxlength="200"; }
            (parts::submit("Undo", false, &fence::url(&browser, revision)))
        }
    };
    change.preview(&browser, |_| confirmation).await
}
