//! A released version: its binaries, a data directory, and the output of its commands for that data.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use tempfile::TempDir;

/// The first release.
pub const FIRST: &str = "0965c52";
/// The second release, 0.2.0.
pub const SECOND: &str = "17c233c";

/// An unpacked release.
pub struct UnpackedRelease {
    directory: TempDir,
}

impl UnpackedRelease {
    /// Unpacks a release into a temporary directory. Prints a note and returns `None` if it is unavailable.
    ///
    /// `REVOQ_RELEASED` names the directory that holds the releases.
    pub fn unpack(version: &str) -> Result<Option<UnpackedRelease>> {
        let beside = || PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../shared/released"));
        let releases = std::env::var_os("REVOQ_RELEASED").map_or_else(beside, PathBuf::from).join(version);
        if !releases.is_dir() {
            eprintln!("skipped: release {version} is not in {}; set REVOQ_RELEASED", releases.display());
            return Ok(None);
        }
        let directory = TempDir::with_prefix("revoq-released-")?;
        for archive in ["programs.tar.xz", "data.tar.xz"] {
            let mut tar = Command::new("tar");
            tar.arg("-xf").arg(releases.join(archive)).arg("-C").arg(directory.path());
            ensure!(tar.status()?.success(), "{archive} cannot be unpacked");
        }
        Ok(Some(UnpackedRelease { directory }))
    }

    /// The path of a binary or file in the release.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the directory, so that a cluster can be opened from its data.
    pub fn into_directory(self) -> TempDir {
        self.directory
    }
}
