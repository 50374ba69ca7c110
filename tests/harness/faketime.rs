//! Skews the wall clocks of real processes with libfaketime.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::fleet::ProcessFleet;
use crate::process::system_library;
use crate::wait::until;

/// The wall clock of one replica, which a test can set at run time. Monotonic clocks are unaffected.
pub struct FakeClock {
    file: PathBuf,
}

impl FakeClock {
    /// Creates a correct clock for replica `n`. It takes effect with [`Self::restart`].
    pub fn new(fleet: &ProcessFleet, n: usize) -> Result<FakeClock> {
        let clock = FakeClock { file: fleet.directory().join(format!("faketime-{n}")) };
        clock.set(0)?;
        Ok(clock)
    }

    /// Kills replica `n`, and starts it with this clock.
    pub async fn restart(&self, fleet: &ProcessFleet, n: usize) -> Result<()> {
        fleet.replica_process(n).kill().await?;
        self.start(fleet, n).await?;
        fleet.wait_ready().await
    }

    /// Starts the stopped replica `n` with this clock.
    pub async fn start(&self, fleet: &ProcessFleet, n: usize) -> Result<()> {
        let variables = self.environment()?;
        fleet.start_replica_with(n, &variables.each_ref().map(|(name, value)| (*name, value.as_str()))).await
    }

    /// The variables that make a process use this clock.
    pub fn environment(&self) -> Result<[(&'static str, String); 5]> {
        let library = system_library("faketime/libfaketimeMT.so.1")?;
        let variables = [
            ("LD_PRELOAD", library.to_str().context("the path is not UTF-8")?),
            ("FAKETIME_TIMESTAMP_FILE", self.file.to_str().context("the path is not UTF-8")?),
            ("FAKETIME_CACHE_DURATION", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
            ("FAKETIME_DISABLE_SHM", "1"),
        ];
        Ok(variables.map(|(name, value)| (name, value.to_owned())))
    }

    /// Puts the clock this many seconds ahead of the true time. The process notices within two seconds.
    pub fn set(&self, seconds: i64) -> Result<()> {
        let new = self.file.with_extension("new");
        std::fs::write(&new, format!("{seconds:+}\n"))?;
        Ok(std::fs::rename(new, &self.file)?)
    }

    /// Sets a clock that all replicas share, and waits until they and the first broker node follow it.
    pub async fn set_cluster_time(&self, fleet: &ProcessFleet, seconds: i64) -> Result<()> {
        self.set(seconds)?;
        // libfaketime counts its cache in whole seconds. A replica with the cached offset also reports no skew.
        tokio::time::sleep(Duration::from_secs(2)).await;
        until("cluster time follows the clock", Duration::from_secs(90), || async {
            let mut error =
                (fleet.metric(0, "revoq_broker_clock_skew_seconds", "").await? - seconds as f64).abs();
            for n in 0..fleet.replicas() {
                error += fleet.replica_metric(n, "revoq_control_clock_skew_seconds").await?.abs();
            }
            Ok((error < 60.0).then_some(()))
        })
        .await
    }
}
