//! The resource usage of a process, read from `/proc`.

use anyhow::{Context, Result};

/// Cumulative CPU time and current memory usage.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ResourceUsage {
    /// User and system time, in microseconds.
    pub(crate) cpu_us: u64,
    /// Private resident memory in bytes, excluding file mappings.
    pub(crate) memory: u64,
}

impl ResourceUsage {
    /// Reads the usage of a running process.
    pub(crate) fn of(process: u32) -> Result<ResourceUsage> {
        let read = |file: &str| {
            let path = format!("/proc/{process}/{file}");
            std::fs::read_to_string(&path).with_context(|| format!("reading {path}"))
        };
        let (stat, status) = (read("stat")?, read("status")?);
        Ok(ResourceUsage {
            cpu_us: ticks_us(&stat).context("utime and stime")?,
            memory: memory(&status).context("RssAnon")?,
        })
    }
}

/// Returns the CPU time of a running process and its children, in microseconds.
///
/// This reads `schedstat`, because `stat` has a resolution of 10 ms. Threads that have exited are not
/// counted, so servers are measured between two points while they are running.
pub(crate) fn cpu_us(process: u32) -> Result<f64> {
    let mut nanoseconds = 0;
    let mut processes = vec![process.to_string()];
    while let Some(process) = processes.pop() {
        let directory = format!("/proc/{process}/task");
        for thread in std::fs::read_dir(&directory).with_context(|| format!("reading {directory}"))? {
            let thread = thread?.path();
            // The thread may have exited since it was listed.
            let Ok(used) = std::fs::read_to_string(thread.join("schedstat")) else { continue };
            let used = used.split(' ').next().and_then(|used| used.parse::<u64>().ok());
            nanoseconds += used.with_context(|| format!("reading {}", thread.display()))?;
            let children = std::fs::read_to_string(thread.join("children")).unwrap_or_default();
            processes.extend(children.split_whitespace().map(str::to_owned));
        }
    }
    Ok(nanoseconds as f64 / 1e3)
}

/// Sums fields 14 and 15 of proc(5). They follow the process name, which may contain any character.
fn ticks_us(stat: &str) -> Option<u64> {
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks: u64 = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
    Some(ticks * 1_000_000 / rustix::param::clock_ticks_per_second())
}

fn memory(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1_024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_reflects_cpu_time_and_allocated_memory() {
        let before = ResourceUsage::of(std::process::id()).expect("readable");
        let block = vec![1_u8; 32 << 20];
        let mut sum = 0_u64;
        while ResourceUsage::of(std::process::id()).expect("readable").cpu_us < before.cpu_us + 20_000 {
            sum += block.iter().map(|byte| u64::from(*byte)).sum::<u64>();
        }
        let after = ResourceUsage::of(std::process::id()).expect("readable");
        assert!(after.memory > before.memory + (30 << 20), "{before:?} {after:?} {sum}");
    }

    #[test]
    fn stat_and_schedstat_agree() {
        let ticks = || ResourceUsage::of(std::process::id()).expect("readable").cpu_us as f64;
        let (begun, exact) = (ticks(), cpu_us(std::process::id()).expect("readable"));
        while ticks() < begun + 100_000.0 {}
        let (ticks, exact) = (ticks() - begun, cpu_us(std::process::id()).expect("readable") - exact);
        assert!((ticks - exact).abs() < 30_000.0, "{ticks} {exact}");
    }

    #[test]
    fn stat_parsing_allows_parentheses_in_the_process_name() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 1 0 0 0 30 12 0 0 20 0 1 0 5 1 1";
        assert_eq!(ticks_us(stat), Some(42 * 1_000_000 / rustix::param::clock_ticks_per_second()));
    }
}
