//! Changes of many devices, and undone suspensions.

use revoq_proto::v1;
use revoq_proto::v1::change_suspensions_request::Action;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Fence, plural};

/// The result of a change by a filter, of an undo, or of its dry run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct SuspensionsChanged {
    /// `suspend`, `reactivate` or `undo`.
    pub action: String,
    /// Nothing was changed, only counted.
    pub dry_run: bool,
    /// The revision whose fence covers the whole change, and by which a suspension is undone. Null for a dry run.
    pub revision: Option<u64>,
    /// Devices whose state changes, or the suspensions that an undo lifts.
    pub changed: u64,
    /// The other matching devices, or the suspensions that stay because they were repeated.
    pub unchanged: u64,
    /// Dry run: live sessions that would be cut.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live_sessions: Option<u64>,
    /// Dry run: identifies the matches, so that the change can be limited to them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selection: Option<String>,
    /// Consequences that the caller may not expect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The fence, if it was waited for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
}

impl SuspensionsChanged {
    /// Converts the response to a request.
    #[must_use]
    pub fn new(
        request: &v1::ChangeSuspensionsRequest,
        wire: v1::ChangeSuspensionsResponse,
    ) -> SuspensionsChanged {
        let action = match request.action {
            Some(Action::Suspend(_)) => "suspend",
            Some(Action::Reactivate(_)) => "reactivate",
            Some(Action::Undo(_)) | None => "undo",
        };
        SuspensionsChanged {
            action: action.to_owned(),
            dry_run: request.dry_run,
            revision: (!request.dry_run).then_some(wire.revision),
            changed: wire.changed,
            unchanged: wire.unchanged,
            live_sessions: request.dry_run.then_some(wire.sessions),
            selection: super::non_empty(wire.selection),
            warnings: wire.warnings,
            fence: None,
        }
    }

    /// Returns a one-line summary.
    #[must_use]
    pub fn summary(&self) -> String {
        let Self { action, changed, unchanged, .. } = self;
        let counts = match action.as_str() {
            "undo" => {
                format!(
                    "undo {}, keep {unchanged} that other suspensions cover",
                    plural(*changed, "suspension")
                )
            }
            _ => format!("{action} {changed} of {}", plural(changed + unchanged, "matching device")),
        };
        match (self.revision, self.live_sessions) {
            (Some(revision), _) => format!("{counts}; revision {revision}\n"),
            (None, Some(sessions)) if action == "suspend" => {
                format!("dry run: {counts}, {} would be cut\n", plural(sessions, "live session"))
            }
            (None, _) => format!("dry run: {counts}\n"),
        }
    }
}
