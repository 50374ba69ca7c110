//! Runs the steps that `import mosquitto` and `apply` have planned.

use futures_util::{StreamExt as _, stream};
use revoq_proto::v1;
use revoq_proto::v1::settings_client::SettingsClient;

use crate::api::{ControlPlaneClient, rpc};
use crate::error::Error;
use crate::fence;
use crate::progress::ProgressIndicator;

/// The maximum number of calls in flight. The control plane batches the writes of concurrent calls.
const IN_FLIGHT_MAX: usize = 32;

/// Runs the batches in order, stops at the first failure, and returns the revision of the last change.
pub(super) async fn run<S>(
    batches: &[Vec<S>],
    send: impl AsyncFn(&S) -> Result<Option<u64>, Error>,
) -> Result<Option<u64>, Error> {
    let total = batches.iter().map(Vec::len).sum();
    let progress = ProgressIndicator::bar(total as u64, "steps done");
    let mut done = 0;
    let mut revision = None;
    for batch in batches {
        let mut results = stream::iter(batch).map(|step| send(step)).buffer_unordered(IN_FLIGHT_MAX);
        while let Some(result) = results.next().await {
            revision = revision.max(result.map_err(|error| Error::BulkInterrupted {
                done,
                total,
                source: error.into(),
            })?);
            done += 1;
            progress.set(done as u64);
        }
    }
    Ok(revision)
}

/// Waits for the current revision, which includes the changes of an interrupted run.
pub(super) async fn wait(api: &ControlPlaneClient) -> Result<(), Error> {
    let revision = api.read(v1::ListSettingsRequest {}, rpc!(SettingsClient::list)).await?.revision;
    match fence::wait(api, revision, None).await {
        Err(Error::Status(status)) => Err(Error::FenceUnavailable { revision, status }),
        fence => fence::require_effective(Some(&fence?)),
    }
}
