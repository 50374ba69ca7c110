//! The binaries of earlier releases, which `tests/install-releases` provides.
//!
//! A test that uses them is in a module named `released`, or its name ends in `_with_releases`. Only
//! `tests/run --full` runs those tests.

use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use async_recursion::async_recursion as boxed;
use revoq_credentials::Feature;
use tokio::process::Command;

use crate::process::run_with;
use crate::{ClusterAccess, TestClusterHost};

/// The first release.
pub const FIRST: &str = "0965c52";
/// The second release, 0.2.0.
pub const SECOND: &str = "17c233c";
/// The third release, 0.3.0.
pub const THIRD: &str = "f75ae69";
/// The fourth release, 0.4.0.
pub const FOURTH: &str = "39d3677";
/// The fifth release, 0.5.0.
pub const FIFTH: &str = "dd83b72";
/// The sixth release, 0.6.0.
pub const SIXTH: &str = "676094e";
/// The seventh release, 0.7.0.
pub const SEVENTH: &str = "a86b8dde";

/// The release from which a rolling upgrade starts.
pub const PREVIOUS: &str = SEVENTH;
/// Whether the current binaries add a feature to [`PREVIOUS`]. Without one, the upgrade is final from the start, and
/// can always be rolled back.
pub const ADDS_FEATURE: bool = !matches!(Feature::LATEST, Feature::Format7);
/// The newest release that lacks [`Feature::LATEST`].
pub const BEFORE_LATEST_FEATURE: &str = if ADDS_FEATURE { PREVIOUS } else { SIXTH };

/// The binaries of a release.
pub struct UnpackedRelease {
    directory: PathBuf,
}

impl UnpackedRelease {
    /// Finds the release of `commit`. Fails if it is not installed.
    pub fn find(commit: &str) -> Result<UnpackedRelease> {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/released").join(commit);
        ensure!(directory.is_dir(), "{} is missing: run tests/install-releases", directory.display());
        Ok(UnpackedRelease { directory })
    }

    /// The path of a binary.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// The [`crate::FleetConfig::binaries`] with which these replicas and brokers run the release.
    pub fn binaries(&self, replicas: Range<usize>, brokers: Range<usize>) -> Vec<(TestClusterHost, PathBuf)> {
        let replicas = replicas.map(|n| (TestClusterHost::Replica(n), self.path("revoq-control")));
        replicas.chain(brokers.map(|n| (TestClusterHost::Broker(n), self.path("revoq-broker")))).collect()
    }

    /// Like [`ClusterAccess::revoqctl_ok`], with the release's `revoqctl`.
    #[boxed]
    pub async fn revoqctl_ok(&self, cluster: &ClusterAccess, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(self.path("revoqctl"));
        command.args(arguments).args(["--timeout", "60s"]).current_dir(cluster.directory());
        command.env("REVOQ_CONTEXT", cluster.bundle_path());
        command.env("REVOQ_CONFIG", cluster.directory().join("contexts.toml"));
        let done = run_with(&mut command).await?;
        ensure!(done.code == 0, "{} {arguments:?}: {done:?}", self.path("revoqctl").display());
        Ok(done.out)
    }
}
