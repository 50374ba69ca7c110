//! Reports the exit of earlier processes to the control plane, so that fences stop waiting for them.
//!
//! A file is deleted only after its report is committed. If this process crashes first, its successor reports
//! the exits of both this process and the earlier process.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use revoq_limits::Backoff;
use revoq_proto::client::{ControlChannel, Persistence};
use revoq_proto::v1::ExitProof;
use revoq_proto::v1::node_client::NodeClient;
use tonic::{Code, Status};

use super::runtime_directory::{ExitProofStatus, RuntimeDirectory};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
const QUIET_ATTEMPTS: u32 = 6;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until the directory has no file of another process. A predecessor may still be exiting when this
/// process starts.
pub(crate) async fn report_exits(directory: RuntimeDirectory, channel: ControlChannel) {
    let mut backoff = BACKOFF;
    let mut has_warned = false;
    loop {
        match report_once(&directory, &channel).await {
            Ok(0) => return,
            Ok(_) => {}
            // The first attempts can reach a replica that has not applied this node's join yet.
            Err(error) if backoff.failures() >= QUIET_ATTEMPTS && !has_warned => {
                tracing::warn!(%error, "cannot report the exit of an earlier process, so fences wait for it; retrying");
                has_warned = true;
            }
            Err(error) => tracing::debug!(%error, "cannot report the exit of an earlier process yet"),
        }
        tokio::time::sleep(backoff.fail(rand::random())).await;
    }
}

/// Handles every file, even if some fail. Returns how many are still locked.
async fn report_once(directory: &RuntimeDirectory, channel: &ControlChannel) -> io::Result<usize> {
    let directory = directory.clone();
    let examine = move || -> io::Result<Vec<(io::Result<ExitProofStatus>, PathBuf)>> {
        Ok(directory.others()?.into_iter().map(|path| (directory.examine(&path), path)).collect())
    };
    let mut locked = 0;
    let mut failure = None;
    for (evidence, path) in tokio::task::spawn_blocking(examine).await?? {
        match handle(evidence, &path, channel).await {
            Ok(is_locked) => locked += usize::from(is_locked),
            // Another process that shares the directory has handled it.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => failure = Some(io::Error::other(format!("{}: {error}", path.display()))),
        }
    }
    failure.map_or(Ok(locked), Err)
}

/// Returns whether the file is still locked.
async fn handle(
    evidence: io::Result<ExitProofStatus>,
    path: &Path,
    channel: &ControlChannel,
) -> io::Result<bool> {
    let file = path.display();
    match evidence? {
        ExitProofStatus::Locked => return Ok(true),
        // This is normal after a reboot, if the directory is on disk.
        ExitProofStatus::Invalid => tracing::info!(
            %file,
            "discarding an exit proof that was copied or is from another boot; fences wait for that node if it did not stop normally"
        ),
        ExitProofStatus::Exited(proof) => match report(channel, &proof).await {
            Ok(0) => {}
            Ok(node) => tracing::info!(node, "an earlier process has exited; fences no longer wait for it"),
            Err(status) if status.code() == Code::InvalidArgument => {
                tracing::warn!(%file, reason = status.message(), "discarding a damaged exit proof");
            }
            Err(status) => return Err(io::Error::other(status.message())),
        },
    }
    std::fs::remove_file(path)?;
    Ok(false)
}

/// Returns the id of the node that was removed, or 0 if it was not a member.
async fn report(channel: &ControlChannel, proof: &ExitProof) -> Result<u64, Status> {
    let response = channel.call(Persistence::READ.with_answer_timeout(RESPONSE_TIMEOUT), |channel| {
        let proof = proof.clone();
        async move { NodeClient::new(channel).report_exit(proof).await }
    });
    Ok(response.await?.into_inner().node)
}
