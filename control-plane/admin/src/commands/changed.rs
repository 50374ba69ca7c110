//! Reports the result of a command that made a change.
use crate::api::Api;
use crate::app::App;
use crate::error::Error;
use crate::fence::{WaitArgs, demand_effective};
use crate::screen::rows;
use crate::view::Change;

/// Waits for the fence if requested, and prints the change. The table format uses `text`.
///
/// # Errors
/// [`Error::Unconfirmed`] or [`Error::FenceUnavailable`]. The change is still committed and printed.
pub(super) async fn show(
    app: &mut App<'_>,
    api: &Api,
    mut change: Change,
    wait: WaitArgs,
    text: String,
) -> Result<(), Error> {
    app.warn(&change.warnings);
    let waited = wait.run(api, change.revision).await;
    let failed = waited.map(|fence| change.fence = fence).err();
    app.screen.either(&change, || {
        text + &change.fence.as_ref().map_or(String::new(), |fence| rows(&fence.nodes))
    })?;
    failed.map_or_else(|| demand_effective(change.fence.as_ref()), Err)
}
