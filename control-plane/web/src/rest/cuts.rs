//! The response to a change of settings or policies.

use revoq_api::view::{CommittedChange, SessionList};
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

/// The change, or for a dry run the sessions that it would cut.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
#[schema(as = SettingResult)]
pub(super) enum ChangeOrCuts {
    Changed(CommittedChange),
    DryRun(Cuts),
}

/// The live sessions that a change would cut.
#[derive(Serialize, ToSchema)]
#[schema(as = SettingDryRun)]
pub(super) struct Cuts {
    /// Always true.
    dry_run: bool,
    #[serde(flatten)]
    cut: SessionList,
    /// The subscriptions, messages and integrations that the change would affect.
    warnings: Vec<String>,
}

impl From<v1::ListSessionsResponse> for ChangeOrCuts {
    fn from(mut cut: v1::ListSessionsResponse) -> ChangeOrCuts {
        let warnings = std::mem::take(&mut cut.warnings);
        ChangeOrCuts::DryRun(Cuts { dry_run: true, cut: cut.into(), warnings })
    }
}
