//! Changes the state of a device or credential, after previewing the effect.

use std::fmt;

use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Html, html};
use revoq_api::view::{Reported, TransitionResult};
use revoq_api::{AdminAction, has_role};
use revoq_credentials::settings::table::REVOCATION_THRESHOLD;
use revoq_credentials::{Role, State};
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use serde::{Deserialize, Serialize};

use super::layout::MenuItem;
use super::response::{ConsoleFormExtractor, ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, fence, link, parts, remedy};
use crate::rest::RevocationReasonParameter;

/// A proposed change, from the query string.
#[derive(Deserialize)]
pub(super) struct ChangeQuery {
    transition: CredentialTransitionKind,
    kind: TransitionTargetKind,
    #[serde(default)]
    tenant: String,
    name: String,
}

/// The form fields that confirm a change.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ConfirmationForm {
    reason: RevocationReasonParameter,
    comment: String,
    expected_count: String,
    selection: String,
    accept_unknown_issuers: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum CredentialTransitionKind {
    Suspend = v1::Transition::Suspend as isize,
    Reactivate = v1::Transition::Reactivate as isize,
    Revoke = v1::Transition::Revoke as isize,
    Delete = v1::Transition::Delete as isize,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum TransitionTargetKind {
    Device,
    Certificate,
    Password,
    Token,
    Authority,
    Tenant,
    Label,
}

impl fmt::Display for TransitionTargetKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl TransitionTargetKind {
    /// Returns the URL of a change's preview page.
    pub(super) fn preview_url(
        self,
        transition: CredentialTransitionKind,
        tenant: &str,
        name: &str,
    ) -> String {
        let verb = transition.verb().to_lowercase();
        let kind = self.to_string();
        link::with("/change", &[("transition", &verb), ("kind", &kind), ("tenant", tenant), ("name", name)])
    }

    /// Whether the viewer's role can change the state of such a target.
    pub(super) fn is_changeable_by(self, browser: &ConsoleSession) -> bool {
        match self {
            Self::Authority | Self::Tenant => has_role(&browser.caller(), Role::Administrator),
            _ => browser.may(AdminAction::Transition),
        }
    }

    /// Renders the link that suspends or reactivates a target, if its state and the viewer's role allow it.
    pub(super) fn suspension_link(
        self,
        browser: &ConsoleSession,
        state: &Reported<State>,
        tenant: &str,
        name: &str,
    ) -> Html {
        let transition = match state {
            Reported::Known(State::Active | State::Inactive) => CredentialTransitionKind::Suspend,
            Reported::Known(State::Suspended) => CredentialTransitionKind::Reactivate,
            _ => return html! {},
        };
        html! { @if self.is_changeable_by(browser) { a href=(self.preview_url(transition, tenant, name)) { (transition.verb()) } } }
    }
}

impl CredentialTransitionKind {
    /// The button label.
    fn verb(self) -> &'static str {
        match self {
            Self::Suspend => "Suspend",
            Self::Reactivate => "Reactivate",
            Self::Revoke => "Revoke",
            Self::Delete => "Delete",
        }
    }

    /// Explains the consequence, for the preview page.
    fn consequence(self) -> &'static str {
        match self {
            Self::Suspend => "Affected clients are refused until you undo the suspension.",
            Self::Reactivate => "Affected clients can connect again.",
            Self::Revoke => "Revocation is permanent and cannot be undone.",
            Self::Delete => {
                "Deletion is permanent and cannot be undone. Deleted items no longer appear in lists."
            }
        }
    }
}

impl ChangeQuery {
    fn selector(&self) -> Result<Selector, Problem> {
        let tenant = self.tenant.trim().to_owned();
        let name = self.name.clone();
        Ok(match self.kind {
            TransitionTargetKind::Device => Selector::Device(v1::DeviceName { tenant, name }),
            TransitionTargetKind::Certificate => Selector::CertificateId(name),
            TransitionTargetKind::Password => Selector::Password(v1::PasswordName { tenant, username: name }),
            TransitionTargetKind::Token => Selector::TokenId(name),
            TransitionTargetKind::Authority => Selector::Authority(v1::AuthorityName { tenant, name }),
            TransitionTargetKind::Tenant => Selector::Tenant(name),
            TransitionTargetKind::Label => {
                let (key, value) = name.split_once('=').ok_or_else(|| {
                    Problem::new(StatusCode::BAD_REQUEST, "A label must have the form key=value.")
                })?;
                let label = Some(v1::Label { key: key.to_owned(), value: value.to_owned() });
                Selector::Label(v1::DeviceLabel { tenant, label })
            }
        })
    }

    /// The page of the target, or else the list that it is in.
    fn home(&self) -> String {
        match self.kind {
            TransitionTargetKind::Device if !self.tenant.is_empty() => link::device(&self.tenant, &self.name),
            TransitionTargetKind::Authority => link::in_tenant("/authorities", &self.tenant),
            TransitionTargetKind::Tenant => "/tenants".to_owned(),
            _ => link::in_tenant("/devices", &self.tenant),
        }
    }

    fn subject(&self, browser: &ConsoleSession) -> String {
        let is_in_any_tenant =
            matches!(self.kind, TransitionTargetKind::Certificate | TransitionTargetKind::Token)
                && self.tenant.trim().is_empty();
        let target = match self.kind {
            TransitionTargetKind::Device => self.name.clone(),
            TransitionTargetKind::Password => format!("the password of {}", self.name),
            TransitionTargetKind::Label => format!("all devices with label {}", self.name),
            kind => format!("{kind} {}", self.name),
        };
        if is_in_any_tenant || self.kind == TransitionTargetKind::Tenant {
            return target;
        }
        format!("{target} in tenant {}", browser.tenant(&self.tenant))
    }

    /// Requests the change, or a dry run if there is no `decision`.
    async fn request(
        &self,
        browser: &ConsoleSession,
        decision: Option<ConfirmationForm>,
    ) -> Result<v1::TransitionResponse, Problem> {
        let dry_run = decision.is_none();
        let ConfirmationForm { reason, comment, expected_count, selection, accept_unknown_issuers } =
            decision.unwrap_or_default();
        let expected_count =
            Some(expected_count.trim()).filter(|count| !count.is_empty()).map(str::parse::<u64>);
        let invalid =
            |_| Problem::new(StatusCode::BAD_REQUEST, "The number of credentials must be a whole number.");
        let api = browser.api().with_expected_count(expected_count.transpose().map_err(invalid)?);
        let message = v1::TransitionRequest {
            transition: self.transition as i32,
            selector: Some(v1::Selector { selector: Some(self.selector()?) }),
            reason: reason as i32,
            comment: comment.trim().to_owned(),
            dry_run,
            selection,
            accept_unknown_issuers: dry_run || accept_unknown_issuers,
        };
        Ok(api.ensure_state(browser.caller_in(&self.tenant)?, message).await?)
    }
}

/// Previews the effect of a change.
pub(super) async fn page(
    browser: ConsoleSession,
    headers: HeaderMap,
    ConsoleQueryExtractor(change): ConsoleQueryExtractor<ChangeQuery>,
) -> HtmlResult {
    let browser =
        if change.kind == TransitionTargetKind::Tenant { browser.selecting(&change.name) } else { browser };
    let preview = change.request(&browser, None).await;
    let needs_count = preview.as_ref().is_ok_and(|preview| {
        preview.warnings.iter().any(|warning| warning.contains(REVOCATION_THRESHOLD.key))
    });
    let can_continue = match &preview {
        Ok(_) => !needs_count || has_role(&browser.caller(), Role::Administrator),
        // An unresponsive broker node must not block the change.
        Err(problem) => problem.status == StatusCode::SERVICE_UNAVAILABLE,
    };
    let title = format!("{} {}?", change.transition.verb(), change.subject(&browser));
    let place = match change.kind {
        TransitionTargetKind::Authority => MenuItem::Authorities,
        TransitionTargetKind::Tenant => MenuItem::Tenants,
        _ => MenuItem::Devices,
    };
    let cuts = change.transition != CredentialTransitionKind::Reactivate;
    let suspension = change.kind.preview_url(CredentialTransitionKind::Suspend, &change.tenant, &change.name);
    // The warnings of the preview name the unknown issuers.
    let previewed = html! {
        @if let Ok(preview) = &preview {
            input type="hidden" name="selection" value=(preview.selection);
            input type="hidden" name="accept_unknown_issuers" value="true";
        }
    };
    let content = html! {
        @match preview {
            Ok(preview) => (effect(&browser, &change, preview)),
            Err(problem) => (problem.render_fragment()),
        }
        @if can_continue {
            p { (change.transition.consequence()) }
            @if change.transition == CredentialTransitionKind::Revoke {
                p { "For a temporary hold, " a href=(suspension) { "suspend it" } " instead." }
            }
            @if cuts { (render_delay_notice(&browser).await?) }
            (form(change.transition, needs_count, &previewed, &link::back(&headers).unwrap_or_else(|| change.home())))
        } @else if needs_count {
            p { "Ask an administrator, or " a href=(suspension) { "suspend it" } " instead." }
        }
    };
    browser.page(place, &title, content)
}

fn effect(browser: &ConsoleSession, change: &ChangeQuery, preview: v1::TransitionResponse) -> Html {
    let done = TransitionResult::new(String::new(), String::new(), "credential", true, preview);
    let total = done.sessions.iter().map(|node| node.sessions).sum::<u64>();
    let rows = done.sessions.iter().map(|node| [parts::cell(&node.node_name), parts::cell(node.sessions)]);
    let verb = if change.transition == CredentialTransitionKind::Reactivate {
        "will work again"
    } else {
        "will stop working"
    };
    html! {
        p #effect .lead {
            (parts::counted(done.credentials, "credential")) " " (verb)
            @if change.transition != CredentialTransitionKind::Reactivate { " and " (parts::counted(total, "session")) " will be cut" }
            "."
        }
        @if done.credentials == 0 && done.unchanged > 0 {
            p { "No credential will change state. Continue to check that every broker node has confirmed the current state." }
        }
        (remedy::warnings(browser, &change.tenant, &done.warnings))
        @if total > 0 { (parts::table("Sessions that will be cut", ["Broker node", "Sessions"], rows)) }
        @if let Some(away @ 1..) = done.sessions_away {
            p { (parts::counted(away, "persistent session")) " of offline clients will be discarded, with "
                (parts::counted(done.messages_waiting.unwrap_or(0), "queued message")) "." }
        }
    }
}

/// Explains how long the change can take to become effective everywhere.
async fn render_delay_notice(browser: &ConsoleSession) -> Result<Html, Problem> {
    let settings = browser.settings().await?;
    let value = |key: &str| settings.iter().find(|one| one.key == key).map_or("", |one| one.value.as_str());
    let lease = value("lease");
    let grace = value("stale_grace");
    Ok(html! {
        p {
            "The change normally takes effect within milliseconds. An unreachable broker node "
            @if grace == "never" { "keeps serving its sessions until it is reachable again, because the setting " code { "stale_grace" } " is " code { "never" } "." }
            @else { "ends its sessions when its lease (" (lease) ") and grace period (" (grace) ") have expired." }
        }
    })
}

/// Renders the confirmation form, which posts to the page's own URL.
fn form(transition: CredentialTransitionKind, needs_count: bool, previewed: &Html, back: &str) -> Html {
    let is_permanent =
        matches!(transition, CredentialTransitionKind::Revoke | CredentialTransitionKind::Delete);
    html! {
        form .decide method="post" {
            (previewed)
            @if transition == CredentialTransitionKind::Revoke {
                label {
                    "Reason"
                    select name="reason" {
                        option value="unspecified" { "Unspecified" }
                        option value="keyCompromise" { "Key compromised" }
                        option value="superseded" { "Superseded by another credential" }
                        option value="cessationOfOperation" { "No longer in service" }
                        option value="privilegeWithdrawn" { "Privilege withdrawn" }
                    }
                }
            }
            @if needs_count {
                label { "Number of credentials, to confirm" input name="expected_count" type="number" min="0" required; }
            }
            label { "Comment for the audit log" input name="comment" maxlength="200"; }
            (parts::submit(transition.verb(), is_permanent, back))
        }
    }
}

/// Makes the change and shows its fence.
pub(super) async fn apply(
    browser: ConsoleSession,
    ConsoleQueryExtractor(change): ConsoleQueryExtractor<ChangeQuery>,
    ConsoleFormExtractor(decision): ConsoleFormExtractor<ConfirmationForm>,
) -> Result<Response, Problem> {
    let done = change.request(&browser, Some(decision)).await?;
    if done.warnings.is_empty() {
        return Ok(Redirect::to(&fence::url(&browser, done.revision)).into_response());
    }
    // A redirect would lose the warnings.
    let notice = remedy::warnings(&browser, &change.tenant, &done.warnings);
    Ok(fence::with_notice(&browser, done.revision, notice).await?.into_response())
}
