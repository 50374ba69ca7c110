//! Decides which controls a page offers. The operations still authorize every request.

use axum::http::StatusCode;
use revoq_api::{AdminAction, Scope, has_role};
use revoq_credentials::settings::{Setting, table};

use super::Problem;
use super::signed_in::ConsoleSession;

impl ConsoleSession {
    /// Whether the viewer has the role and scope that the table of operations declares for an action.
    pub(super) fn may(&self, action: AdminAction) -> bool {
        let is_in_scope = matches!(action.scope(), Scope::Tenant | Scope::Visible) || self.is_cluster_wide();
        is_in_scope && has_role(&self.caller(), action.role()) && !action.is_withheld_from(&self.caller())
    }

    /// Rejects the request for a page whose only purpose is an action that the viewer may not perform.
    pub(super) fn require(&self, action: AdminAction) -> Result<(), Problem> {
        let text = || format!("This page requires the role {}.", action.role());
        if self.may(action) { Ok(()) } else { Err(Problem::new(StatusCode::FORBIDDEN, text())) }
    }

    /// Whether the viewer may change a setting.
    pub(super) fn may_set(&self, key: &str) -> bool {
        self.may(AdminAction::SetSetting)
            && (self.is_cluster_wide() || table::find(key).is_some_and(Setting::is_chosen_by_tenant))
    }

    /// Whether the viewer is not restricted to one tenant.
    pub(super) fn is_cluster_wide(&self) -> bool {
        self.caller().bound_to().is_none()
    }
}
