//! A description of the machine that runs the benchmark.

use anyhow::{Result, ensure};
use serde::Serialize;

/// Hardware, kernel and build profile, printed with every result.
#[derive(Debug, Serialize)]
pub(crate) struct MachineInfo {
    cores: usize,
    model: String,
    kernel: String,
    profile: &'static str,
}

impl MachineInfo {
    /// Reads the description from `/proc`.
    pub(crate) fn read() -> MachineInfo {
        let field = |file: &str, key: &str| {
            std::fs::read_to_string(file)
                .ok()
                .and_then(|text| {
                    let line = text.lines().find(|line| line.starts_with(key))?.to_owned();
                    Some(line.rsplit(':').next().unwrap_or_default().trim().to_owned())
                })
                .unwrap_or_else(|| "unknown".to_owned())
        };
        MachineInfo {
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            model: field("/proc/cpuinfo", "model name"),
            kernel: field("/proc/sys/kernel/osrelease", ""),
            profile: if cfg!(debug_assertions) { "dev" } else { "release" },
        }
    }
}

/// Raises the limit on open files, which child processes inherit. Fails if it is too low for `connections` in
/// one process; the error tells the user to lower `flags`.
pub(crate) fn raise_file_limit(connections: usize, flags: &str) -> Result<()> {
    let needed = (connections as u64).saturating_add(500);
    let limit = revoq_resources::open_files::raise_limit();
    ensure!(
        limit >= needed,
        "{connections} connections need {needed} file descriptors, but ulimit -Hn is {limit}; \
         raise the limit, or lower {flags}"
    );
    Ok(())
}

impl std::fmt::Display for MachineInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} cores, {}, Linux {}, profile {}", self.cores, self.model, self.kernel, self.profile)
    }
}
