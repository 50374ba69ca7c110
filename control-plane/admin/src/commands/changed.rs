//! Reports the result of a command that made a change.
use crate::api::ControlPlaneClient;
use crate::app::CommandContext;
use crate::error::Error;
use crate::fence::{WaitArgs, require_effective};
use crate::output::rows;
use crate::view::CommittedChange;

/// Waits for the fence if requested, and prints the change. The table format uses `text`.
///
/// # Errors
/// [`Error::Unconfirmed`] or [`Error::FenceUnavailable`]. The change is still committed and printed.
pub(super) async fn show(
    app: &mut CommandContext<'_>,
    api: &ControlPlaneClient,
    mut change: CommittedChange,
    wait: WaitArgs,
    text: String,
) -> Result<(), Error> {
    app.warn(&change.warnings);
    let waited = wait.run(api, change.revision).await;
    let failed = waited.map(|fence| change.fence = fence).err();
    app.output.document_or_text(&change, || {
        text + &change.fence.as_ref().map_or(String::new(), |fence| rows(&fence.nodes))
    })?;
    failed.map_or_else(|| require_effective(change.fence.as_ref()), Err)
}
