//! Limits the CPU time of a process with a cgroup, as Kubernetes does.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

const PERIOD_US: f64 = 100_000.0;

/// A cgroup with one process. Dropping it removes the cgroup, if the process has exited.
pub(crate) struct CpuQuota(PathBuf);

impl CpuQuota {
    pub(crate) fn apply(process: u32, cores: f64) -> Result<CpuQuota> {
        let (root, file) = match Path::new("/sys/fs/cgroup/cpu/cpu.cfs_quota_us").exists() {
            true => ("/sys/fs/cgroup/cpu", "cpu.cfs_quota_us"),
            false => ("/sys/fs/cgroup", "cpu.max"),
        };
        let quota = CpuQuota(Path::new(root).join(format!("revoq-bench-{process}")));
        std::fs::create_dir(&quota.0)
            .and_then(|()| std::fs::write(quota.0.join(file), format!("{:.0}", cores * PERIOD_US)))
            .and_then(|()| std::fs::write(quota.0.join("cgroup.procs"), process.to_string()))
            .with_context(|| format!("--cpu-quota needs root, and the cgroup controller `cpu` in {root}"))?;
        Ok(quota)
    }
}

impl Drop for CpuQuota {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir(&self.0);
    }
}
