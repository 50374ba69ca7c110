//! Slows down the fsyncs of real processes with a preloaded library.

use std::time::Duration;

use anyhow::{Result, ensure};
use tempfile::TempDir;
use tokio::process::Command;

use crate::process::run_with;

/// The disks of the processes that run with [`SlowDisks::variable`].
pub struct SlowDisks {
    directory: TempDir,
}

impl SlowDisks {
    /// Compiles the library.
    pub async fn build() -> Result<SlowDisks> {
        let directory = TempDir::with_prefix("revoq-")?;
        std::fs::write(directory.path().join("slow.c"), include_str!("slow_fsync.c"))?;
        let mut compiler = Command::new("cc");
        compiler.current_dir(directory.path()).args(["-shared", "-fPIC", "-o", "slow.so", "slow.c"]);
        let done = run_with(compiler.arg(format!("-DDIRECTORY=\"{}\"", directory.path().display()))).await?;
        ensure!(done.code == 0, "cannot compile the library: {done:?}");
        Ok(SlowDisks { directory })
    }

    /// The environment variable that loads the library.
    pub fn variable(&self) -> (&'static str, &'static str) {
        ("LD_PRELOAD", format!("{}/slow.so", self.directory.path().display()).leak())
    }

    /// Delays every fsync of process `pid`, including those that are already waiting.
    pub fn set_delay(&self, pid: u32, delay: Duration) -> Result<()> {
        Ok(std::fs::write(self.directory.path().join(pid.to_string()), delay.as_millis().to_string())?)
    }
}
