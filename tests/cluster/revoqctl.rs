//! Runs `revoqctl` with a command line whose arguments are separated by single spaces.

use anyhow::{Context, Result, ensure};
use revoq_tests::ClusterAccess;
use revoq_tests::process::ProcessOutput;
use serde_json::Value;

/// Runs `revoqctl` with the words of `line`.
pub(crate) async fn run(cluster: &ClusterAccess, line: &str) -> Result<ProcessOutput> {
    cluster.revoqctl(&line.split(' ').collect::<Vec<_>>()).await
}

/// Like [`run`], but the command must succeed.
pub(crate) async fn succeed(cluster: &ClusterAccess, line: &str) -> Result<ProcessOutput> {
    let done = run(cluster, line).await?;
    ensure!(done.code == 0, "revoqctl {line}: {done:?}");
    Ok(done)
}

/// Like [`succeed`], but returns only the standard output.
pub(crate) async fn stdout(cluster: &ClusterAccess, line: &str) -> Result<String> {
    Ok(succeed(cluster, line).await?.out)
}

/// Like [`succeed`], but requests and parses JSON.
pub(crate) async fn json(cluster: &ClusterAccess, line: &str) -> Result<Value> {
    cluster.revoqctl_json(&line.split(' ').collect::<Vec<_>>()).await
}

/// Like [`run`], but the command must fail and name `cause`.
pub(crate) async fn fails(cluster: &ClusterAccess, line: &str, cause: &str) -> Result<()> {
    let done = run(cluster, line).await?;
    ensure!(done.code != 0 && done.err.contains(cause), "{line} should fail with {cause:?}: {done:?}");
    Ok(())
}

/// The revision of the first audit entry with this action whose subject contains `subject`.
pub(crate) async fn revision_of(cluster: &ClusterAccess, action: &str, subject: &str) -> Result<u64> {
    let entries = json(cluster, "audit list --all").await?;
    let matches =
        |entry: &&Value| entry["action"] == action && entry["subject"].to_string().contains(subject);
    let found = entries["items"].as_array().into_iter().flatten().filter(matches);
    found.filter_map(|entry| entry["revision"].as_u64()).min().context("no such audit entry")
}
