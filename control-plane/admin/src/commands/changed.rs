//! How a command ends that has changed something.
use crate::api::Api;
use crate::app::App;
use crate::error::Error;
use crate::fence::{WaitArgs, demand_effective};
use crate::screen::rows;
use crate::view::Change;

/// Shows the change, for people as `text`, and waits for its fence where that is asked for.
///
/// # Errors
/// [`Error::Unconfirmed`] and [`Error::Unwatched`]: the change stands all the same, and is shown.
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
