//! Explains why the viewer cannot follow or publish messages. The operations enforce it.

use maud::{Html, html};
use revoq_api::{AdminAction, ApiError, ErrorCode};
use revoq_credentials::MessageAccess;
use revoq_credentials::settings::table::MESSAGE_ACCESS;
use revoq_proto::v1;

use crate::console::signed_in::ConsoleSession;
use crate::console::{Problem, parts, prerequisites};

/// The reason why the viewer cannot follow or publish a tenant's messages.
pub(super) enum Obstacle {
    Role(AdminAction),
    /// `message_access` is not `allow`, and no override by the tenant is visible to the viewer.
    Setting,
    /// The tenant's own `message_access` overrides the cluster's `allow`.
    TenantSetting,
}

impl Obstacle {
    pub(super) async fn find(
        browser: &ConsoleSession,
        action: AdminAction,
        tenant: &str,
    ) -> Result<Option<Obstacle>, ApiError> {
        if !browser.may(action) {
            return Ok(Some(Obstacle::Role(action)));
        }
        let listed =
            browser.api().list_settings(browser.caller_in(tenant)?, v1::ListSettingsRequest {}).await?;
        let allow = MessageAccess::Allow.to_string();
        if listed.settings.iter().any(|one| one.key == MESSAGE_ACCESS.key && one.value == allow) {
            return Ok(None);
        }
        let is_allowed_elsewhere = browser.broker_settings().await?.message_access == MessageAccess::Allow;
        Ok(Some(if is_allowed_elsewhere { Obstacle::TenantSetting } else { Obstacle::Setting }))
    }

    fn text(&self) -> String {
        match self {
            Obstacle::Role(action) => {
                format!("Following and publishing messages requires the role {}.", action.role())
            }
            Obstacle::Setting => "Following and publishing messages is disabled by the setting `message_access`. \
                                  A cluster administrator can enable it."
                .to_owned(),
            Obstacle::TenantSetting => {
                "Following and publishing messages is disabled by this tenant's own value of `message_access`."
                    .to_owned()
            }
        }
    }

    /// Renders the explanation, and a button that removes the obstacle and returns to `back`.
    pub(super) fn render(&self, browser: &ConsoleSession, tenant: &str, back: &str) -> Html {
        html! {
            p .warning { (parts::prose(&self.text())) }
            @if !matches!(self, Obstacle::Role(_)) { (prerequisites::enable_message_access(browser, tenant, back)) }
        }
    }
}

/// Converts the error of an operation, whose own text about `message_access` is written for `revoqctl`.
pub(super) async fn explain(
    browser: &ConsoleSession,
    action: AdminAction,
    tenant: &str,
    error: ApiError,
) -> Problem {
    let is_precondition = error.code() == ErrorCode::FailedPrecondition;
    let problem = Problem::from(error);
    if is_precondition && let Ok(Some(obstacle)) = Obstacle::find(browser, action, tenant).await {
        return Problem::new(problem.status, obstacle.text());
    }
    problem
}
