//! Creates, edits, detaches and deletes a policy. Each change is previewed before it can be applied.

use axum::http::StatusCode;
use axum::response::Redirect;
use maud::{Html, html};
use revoq_api::view::{Policy, PolicyClientSelector};
use revoq_api::{AdminAction, PolicyChange};
use revoq_proto::v1;
use revoq_proto::v1::policy_clients::{All, Clients, WithLabel};
use serde::Deserialize;

use super::layout::MenuItem;
use super::policy_test_form::{PolicyTestForm, render_verdict};
use super::response::{ConsoleFormExtractor, ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, link, parts, policy_preview};
use crate::policy_change::change_policies;

/// The initial text of a new policy.
const TEMPLATE: &str = "allow connect\nallow publish,subscribe devices/${device}/#\n";
const ATTACHMENTS_SHOWN: usize = 100;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct PolicyForm {
    tenant: String,
    name: String,
    /// `detach` or `delete`, or empty to save `text`.
    removal: String,
    text: String,
    /// The stored text that the draft is based on.
    before: Option<String>,
    /// The kind of attachment: `all`, `label` or `device`, or empty for none.
    clients: String,
    /// The label or device of the attachment.
    target: String,
    #[serde(flatten)]
    test: PolicyTestForm,
}

impl PolicyForm {
    fn policy_name(&self) -> v1::PolicyName {
        v1::PolicyName { tenant: self.tenant.clone(), name: self.name.trim().to_owned() }
    }

    fn change(&self) -> Result<PolicyChange, Problem> {
        let v1::PolicyName { tenant, name } = self.policy_name();
        let clients = self.attachment()?;
        Ok(match self.removal.as_str() {
            "" => {
                let policy = Some(v1::Policy { tenant, name, text: self.text.clone() });
                PolicyChange::Apply(v1::ApplyPolicyRequest {
                    policy,
                    clients,
                    beside: None,
                    before: self.before.clone(),
                })
            }
            "detach" => {
                PolicyChange::Attach(v1::AttachPolicyRequest { tenant, policy: name, clients, detach: true })
            }
            "delete" => PolicyChange::Delete(self.policy_name()),
            _ => {
                return Err(Problem::new(StatusCode::BAD_REQUEST, "`removal` must be `detach` or `delete`."));
            }
        })
    }

    fn attachment(&self) -> Result<Option<v1::PolicyClients>, Problem> {
        let clients = match (self.clients.as_str(), self.target.trim()) {
            ("", "") => return Ok(None),
            ("all", "") => Clients::All(All {}),
            ("device", name) => Clients::Device(name.to_owned()),
            ("label", label) => {
                let (key, value) =
                    label.split_once('=').map_or((label, None), |(key, value)| (key, Some(value)));
                Clients::Label(WithLabel { key: key.to_owned(), value: value.map(str::to_owned) })
            }
            _ => {
                let text =
                    "Attach the policy to a label or a device, or clear the field “Label or device name”.";
                return Err(Problem::new(StatusCode::BAD_REQUEST, text));
            }
        };
        Ok(Some(v1::PolicyClients { clients: Some(clients) }))
    }

    async fn stored_policy(&self, browser: &ConsoleSession) -> Result<Policy, Problem> {
        Ok(browser.api().show_policy(browser.caller(), self.policy_name()).await?.into())
    }
}

/// Shows the editor, or the preview of a removal.
pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(mut form): ConsoleQueryExtractor<PolicyForm>,
) -> HtmlResult {
    browser.require(AdminAction::ApplyPolicy)?;
    form.tenant = browser.tenant(&form.tenant);
    if !form.removal.is_empty() {
        let tenant = browser.tenant(&form.tenant);
        let title = match form.change()? {
            PolicyChange::Attach(of) => {
                format!(
                    "Detach {} from {} in tenant {tenant}?",
                    form.name,
                    PolicyClientSelector::from(of.clients.unwrap_or_default())
                )
            }
            _ => format!("Delete policy {} in tenant {tenant}?", form.name),
        };
        return browser.page(MenuItem::Policies, &title, render_preview(&browser, &form).await?);
    }
    // A link can suggest the name and the text of a policy that does not exist yet.
    let stored = match (form.name.is_empty(), form.text.is_empty()) {
        (true, _) => None,
        (false, true) => Some(form.stored_policy(&browser).await?),
        (false, false) => form.stored_policy(&browser).await.ok(),
    };
    if let Some(policy) = &stored {
        form.text.clone_from(&policy.text);
        form.before = Some(policy.text.clone());
    } else if form.text.is_empty() {
        TEMPLATE.clone_into(&mut form.text);
    }
    editor(&browser, &form, stored.as_ref(), &html! {})
}

/// Shows the editor with the effect of a draft. An error keeps the draft on the page.
pub(super) async fn preview(
    browser: ConsoleSession,
    ConsoleFormExtractor(mut form): ConsoleFormExtractor<PolicyForm>,
) -> HtmlResult {
    browser.require(AdminAction::ApplyPolicy)?;
    let browser = browser.selecting(&form.tenant);
    // The preview reports an invalid name.
    let stored = form.stored_policy(&browser).await.ok();
    let current = stored.as_ref().map_or("", |stored| &stored.text);
    // An unedited draft follows another administrator's edit. An edited one is shown beside it.
    if stored.is_some() && form.before.as_ref().is_some_and(|before| before.lines().eq(form.text.lines())) {
        current.clone_into(&mut form.text);
    }
    form.before = Some(current.to_owned());
    let preview = html! {
        @if let Some(stored) = stored.as_ref().filter(|stored| !stored.text.lines().eq(form.text.lines())) {
            p { "This replaces the current statements of " strong { (stored.name) } ":" }
            pre { code { (stored.text) } }
        }
        (render_preview(&browser, &form).await.unwrap_or_else(|problem| problem.render_fragment()))
    };
    editor(&browser, &form, stored.as_ref(), &preview)
}

pub(super) async fn apply(
    browser: ConsoleSession,
    ConsoleFormExtractor(form): ConsoleFormExtractor<PolicyForm>,
) -> Result<Redirect, Problem> {
    let browser = browser.selecting(&form.tenant);
    let done = change_policies(browser.api(), browser.caller(), form.change()?).await?;
    Ok(Redirect::to(&super::fence::url(&browser, done.revision)))
}

/// Renders the effect of a change, and a form that applies exactly that change.
async fn render_preview(browser: &ConsoleSession, form: &PolicyForm) -> Result<Html, Problem> {
    let caller = browser.caller();
    let change = form.change()?;
    let preview = browser.api().preview_policies(&caller, change.clone()).await?;
    let PolicyForm { tenant, name, removal, text, before, clients, target, test } = form;
    let fields = [
        ("tenant", tenant),
        ("name", name),
        ("removal", removal),
        ("text", text),
        ("clients", clients),
        ("target", target),
    ];
    Ok(html! {
        @if let Some(test) = test.request(tenant) {
            (render_verdict(browser.api().test_policy_change(&caller, change, test).await))
        }
        (policy_preview::render(tenant, &preview))
        form .actions method="post" action="/policy" {
            @for (name, value) in fields { input type="hidden" name=(name) value=(value); }
            @if let Some(before) = before { input type="hidden" name="before" value=(before); }
            button .primary .danger[preview.locked_out + preview.cut.total > 0 || !removal.is_empty()] { "Apply" }
            a .button href=(link::with("/policies", &[("tenant", tenant)])) { "Cancel" }
        }
    })
}

fn editor(
    browser: &ConsoleSession,
    form: &PolicyForm,
    stored: Option<&Policy>,
    preview: &Html,
) -> HtmlResult {
    let none = if stored.is_some() { "No further clients" } else { "No clients yet" };
    let kinds =
        [("", none), ("all", "All clients"), ("label", "Devices with a label"), ("device", "One device")];
    let syntax = "One statement or limit per line, such as `deny publish # retain yes` or `limit messages 10/s`. The first match decides. Comments are not stored.";
    let content = html! {
        form method="post" action="/policy/preview#preview" data-invalidates="preview" {
            input type="hidden" name="tenant" value=(form.tenant);
            @if let Some(before) = &form.before { input type="hidden" name="before" value=(before); }
            div .filter {
                label { "Name" input name="name" value=(form.name) required; }
                label { "Attach to" select name="clients" { (parts::options(kinds, &form.clients)) } }
                label { "Label or device name" input name="target" value=(form.target) placeholder="site=north"; }
            }
            // HTML drops the first line break, which would shift the line numbers of errors.
            label { "Statements" textarea name="text" rows="8" required spellcheck="false" { "\n" (form.text) } }
            p .hint { (parts::prose(syntax)) }
            div .actions { button .primary { "Preview" } }
            fieldset { legend { "Test a request against this draft" } (form.test.render_fields()) }
        }
        div #preview { (preview) }
        @if let Some(policy) = stored { (attachments(policy)) }
    };
    let title = stored.map_or("New policy".to_owned(), |policy| format!("Policy {}", policy.name));
    browser.page(MenuItem::Policies, &title, content)
}

fn attachments(policy: &Policy) -> Html {
    let address = |removal: &str, clients: &str, target: &str| {
        let change = [("removal", removal), ("clients", clients), ("target", target)];
        link::with(
            "/policy",
            &[&[("tenant", policy.tenant.as_str()), ("name", &policy.name)], &change[..]].concat(),
        )
    };
    let rows = policy.clients.iter().take(ATTACHMENTS_SHOWN).map(|clients| {
        let detach = match (&clients.device, &clients.label, &clients.value) {
            (Some(device), ..) => address("detach", "device", device),
            (_, Some(key), Some(value)) => address("detach", "label", &format!("{key}={value}")),
            (_, Some(key), None) => address("detach", "label", key),
            _ => address("detach", "all", ""),
        };
        [html! { (clients) }, html! { a href=(detach) aria-label={ "Detach from " (clients) } { "Detach" } }]
    });
    html! {
        h2 { "Attachments" }
        @if policy.clients.is_empty() { (parts::empty("This policy is not attached, so it has no effect.", "")) }
        @else { (parts::table("Attachments", ["Clients", "Change"], rows)) }
        @if policy.clients.len() > ATTACHMENTS_SHOWN { p { "Showing " (ATTACHMENTS_SHOWN) " of " (policy.clients.len()) "." } }
        p .actions { a .button href=(address("delete", "", "")) { "Delete this policy" } }
    }
}
