//! Waiting until a revision is effective on every broker node.
use std::time::{Duration, SystemTime};

use clap::Args;
use revoq_proto::v1::credentials_client::CredentialsClient;
use revoq_proto::v1::{FenceRequest, FenceUpdate};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;
use tonic::transport::Channel;

use crate::api::{ControlPlaneClient, is_transient};
use crate::archived::{self, ArchiveTarget};
use crate::blocked_fence;
use crate::error::Error;
use crate::output::rows_with;
use crate::parse;
use crate::progress::ProgressIndicator;
use crate::view::Fence;

const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// When a wait is first explained on standard error, and how often after that.
const EXPLAIN_AFTER: Duration = Duration::from_secs(1);
const EXPLAIN_EVERY: Duration = Duration::from_secs(60);
/// The limit if none is given: longer than any lease and grace period.
const FOREVER: Duration = Duration::from_secs(365 * 86_400);

/// The options that make a command wait.
pub(crate) const WAITING: [&str; 3] = ["wait", "archived", "wait_timeout"];

/// The `--wait` options.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct WaitArgs {
    /// Wait until every broker node has confirmed the change or is fenced, and list the nodes; otherwise exit
    /// with code 7. This is the default for a suspension, revocation or deletion of credentials
    #[arg(long)]
    pub wait: bool,
    /// Return once the change is committed, when broker nodes may not enforce it yet
    #[arg(long, conflicts_with_all = WAITING)]
    pub no_wait: bool,
    /// Also wait until the change is in the continuous archive, without a limit unless --wait-timeout is given
    #[arg(long)]
    pub archived: bool,
    /// Wait at most this long [default: until each node's lease and grace period have expired]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub wait_timeout: Option<Duration>,
}

impl WaitArgs {
    /// Makes waiting the default if the change is a denial.
    #[must_use]
    pub fn or_for_denial(self, is_denial: bool) -> WaitArgs {
        WaitArgs { wait: self.wait || (is_denial && !self.no_wait), ..self }
    }

    pub(crate) fn waits(&self) -> bool {
        self.wait || self.archived || self.wait_timeout.is_some()
    }

    /// Waits for the fence of a committed change, if an option asks for that.
    ///
    /// # Errors
    /// [`Error::FenceUnavailable`] if the fence cannot be followed. The change remains committed.
    pub async fn run(&self, api: &ControlPlaneClient, revision: u64) -> Result<Option<Fence>, Error> {
        if !self.waits() {
            return Ok(None);
        }
        match self.confirm(api, revision, ArchiveTarget::Command).await {
            Ok(fence) => Ok(Some(fence)),
            Err(Error::Status(status)) => Err(Error::FenceUnavailable { revision, status }),
            Err(error) => Err(error),
        }
    }

    /// Waits for the fence, and then for the archive if `--archived` is given.
    pub(crate) async fn confirm(
        &self,
        api: &ControlPlaneClient,
        revision: u64,
        target: ArchiveTarget,
    ) -> Result<Fence, Error> {
        let started = Instant::now();
        let mut fence = wait(api, revision, self.wait_timeout).await?;
        if self.archived {
            let left = self.wait_timeout.map(|limit| limit.saturating_sub(started.elapsed()));
            fence.archive = Some(Box::pin(archived::wait(api, revision, target, left)).await);
            if !fence.effective && archived::require(fence.archive.as_ref()).is_err() {
                // The command's error will name only the broker nodes.
                let text = "The archive has not confirmed the change: add --archived when you wait again.";
                ProgressIndicator::spinner("").note(text);
            }
        }
        Ok(fence)
    }
}

/// Follows the fence until no node is waiting, or until `limit` has passed.
///
/// # Errors
/// [`Error::Status`] if the request is rejected, or no replica reports the fence within [`ControlPlaneClient::timeout`].
pub async fn wait(api: &ControlPlaneClient, revision: u64, limit: Option<Duration>) -> Result<Fence, Error> {
    let deadline = Instant::now() + limit.unwrap_or(FOREVER).min(FOREVER);
    let progress = ProgressIndicator::bar(0, format!("revision {revision}: broker nodes confirmed"));
    let mut last = FenceUpdate { revision, ..Default::default() };
    let mut retry_deadline = Instant::now() + api.timeout();
    let mut is_explained = false;
    loop {
        let (address, channel) = api.channel().current();
        let following = follow(api, channel, &progress, &mut last, &mut is_explained);
        let followed = tokio::select! {
            biased;
            followed = timeout_at(deadline, following) => followed,
            () = api.channel().until_bypassed(address) => continue,
        };
        let status = match followed {
            // On timeout, return the latest known state.
            Err(_) | Ok(Ok(())) => {
                blocked_fence::recovery_advice(&last)
                    .filter(|_| !is_explained)
                    .inspect(|text| progress.note(text));
                return Ok(last.into());
            }
            Ok(Err(FenceStreamError { received_update: true, status })) => {
                retry_deadline = Instant::now() + api.timeout();
                status
            }
            Ok(Err(FenceStreamError { status, .. })) => status,
        };
        api.channel().failed(address);
        if !is_transient(&status) || Instant::now() > retry_deadline {
            return Err(status.into());
        }
        sleep(RETRY_PAUSE).await;
    }
}

struct FenceStreamError {
    received_update: bool,
    status: Status,
}

/// Follows one stream until the fence of `last` is complete or the stream fails.
async fn follow(
    api: &ControlPlaneClient,
    channel: Channel,
    progress: &ProgressIndicator,
    last: &mut FenceUpdate,
    is_explained: &mut bool,
) -> Result<(), FenceStreamError> {
    let failed = |received_update: bool, status: Status| FenceStreamError { received_update, status };
    let revision = last.revision;
    let response = CredentialsClient::new(channel).fence(api.request(FenceRequest { revision })).await;
    let mut updates = response.map_err(|status| failed(false, status))?.into_inner();
    let mut received_update = false;
    let mut explain_at = Instant::now() + EXPLAIN_AFTER;
    loop {
        let Ok(message) = timeout_at(explain_at, updates.message()).await else {
            if let Some(text) = blocked_fence::explain(last, SystemTime::now()) {
                progress.note(&text);
                *is_explained = true;
            }
            explain_at = Instant::now() + EXPLAIN_EVERY;
            continue;
        };
        match message {
            Ok(Some(update)) => {
                received_update = true;
                let complete = update.complete;
                show(progress, &update);
                *last = update;
                if complete {
                    return Ok(());
                }
            }
            Ok(None) => {
                return Err(failed(received_update, Status::unavailable("the fence stream ended early")));
            }
            Err(status) => return Err(failed(received_update, status)),
        }
    }
}

fn show(progress: &ProgressIndicator, update: &FenceUpdate) {
    let fence = Fence::from(update.clone());
    let settled = fence.nodes.len() - fence.unsettled();
    progress.set_length(fence.nodes.len() as u64);
    progress.set(settled as u64);
}

/// Renders the fence of a change that took several revisions. It omits the sessions that were cut, because a
/// fence counts only those of its own revision.
pub(crate) fn rows_of_batches(fence: &Fence) -> String {
    rows_with(&fence.nodes, &["node", "name", "state", "revision", "confirmed_micros", "until"])
}

/// Fails with exit code 7 if the fence shows that the change is not effective everywhere, or not archived.
///
/// # Errors
/// [`Error::Unconfirmed`], [`Error::NotArchived`], or [`Error::FenceUnavailable`] if no update has arrived.
pub fn require_effective(fence: Option<&Fence>) -> Result<(), Error> {
    match fence {
        Some(fence) if !fence.effective && fence.nodes.is_empty() => Err(Error::FenceUnavailable {
            revision: fence.revision,
            status: Box::new(Status::deadline_exceeded("a fence waits for an election or a data migration")),
        }),
        Some(fence) if !fence.effective => Err(Error::Unconfirmed {
            revision: fence.revision,
            unconfirmed: fence.unsettled(),
            nodes: fence.nodes.len(),
        }),
        _ => archived::require(fence.and_then(|fence| fence.archive.as_ref())),
    }
}
