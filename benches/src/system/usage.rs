//! The resource usage of a process, read from `/proc`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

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
        let stat = read("stat")?;
        let status = read("status")?;
        Ok(ResourceUsage {
            cpu_us: ticks_us(&stat).context("utime and stime")?,
            memory: number_after("RssAnon:", &status).context("RssAnon")? * 1_024,
        })
    }
}

/// Returns the highest resident memory of a process since it started, in bytes, including file mappings.
pub(crate) fn peak_memory(process: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    Ok(number_after("VmHWM:", &status).context("VmHWM")? * 1_024)
}

/// The counters of several processes at the start of an interval.
pub(crate) struct UsageMeter {
    processes: Vec<(u32, ProcessCounters)>,
    loopback_bytes: u64,
    started: Instant,
}

/// The resources that several processes used during an interval.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct IntervalUsage {
    /// In the order given to [`UsageMeter::start`].
    pub(crate) processes: Vec<ProcessUsage>,
    /// All traffic on the loopback interface, including packet headers and other programs' traffic.
    pub(crate) loopback_bytes: u64,
    pub(crate) seconds: f64,
}

/// The resources that one process used during an interval.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ProcessUsage {
    pub(crate) cpu_us: f64,
    /// Bytes written to disk, in whole pages. 0 if the kernel has no I/O accounting.
    pub(crate) disk_bytes: u64,
    /// Private resident memory at the end.
    pub(crate) memory_bytes: u64,
}

impl UsageMeter {
    pub(crate) fn start(processes: &[u32]) -> Result<UsageMeter> {
        let processes = processes.iter().map(|id| Ok((*id, ProcessCounters::read(*id)?)));
        let processes = processes.collect::<Result<_>>()?;
        Ok(UsageMeter { processes, loopback_bytes: loopback_bytes()?, started: Instant::now() })
    }

    /// Returns the usage since the start. Fails if a process has exited.
    pub(crate) fn read(&self) -> Result<IntervalUsage> {
        let processes =
            self.processes.iter().map(|(id, before)| Ok(ProcessCounters::read(*id)?.since(before)));
        Ok(IntervalUsage {
            processes: processes.collect::<Result<_>>()?,
            loopback_bytes: loopback_bytes()?.saturating_sub(self.loopback_bytes),
            seconds: self.started.elapsed().as_secs_f64(),
        })
    }
}

impl IntervalUsage {
    pub(crate) fn cpu_us(&self) -> f64 {
        self.processes.iter().map(|process| process.cpu_us).sum()
    }
}

/// Measures the CPU time of the threads that have one of several names.
pub(crate) struct ThreadMeter {
    process: u32,
    names: &'static [&'static str],
    /// The latest reading of each thread, including those that have exited.
    threads_ns: BTreeMap<PathBuf, u64>,
}

impl ThreadMeter {
    /// Shorter than the time for which a thread is idle before it exits.
    const INTERVAL: Duration = Duration::from_millis(70);

    pub(crate) fn new(process: u32, names: &'static [&'static str]) -> ThreadMeter {
        ThreadMeter { process, names, threads_ns: BTreeMap::new() }
    }

    /// Returns the microseconds that the threads used while `work` ran.
    pub(crate) async fn during(mut self, work: impl Future<Output = Result<()>>) -> Result<f64> {
        let before = self.read()?;
        let mut work = std::pin::pin!(work);
        while tokio::time::timeout(Self::INTERVAL, &mut work).await.ok().transpose()?.is_none() {
            self.read()?;
        }
        Ok((self.read()? - before) as f64 / 1e3)
    }

    fn read(&mut self) -> Result<u64> {
        for thread in std::fs::read_dir(format!("/proc/{}/task", self.process))? {
            let thread = thread?.path();
            let read = |file| std::fs::read_to_string(thread.join(file)).unwrap_or_default();
            if self.names.contains(&read("comm").trim())
                && let Some(ns) = number_after("", &read("schedstat"))
            {
                self.threads_ns.insert(thread, ns);
            }
        }
        Ok(self.threads_ns.values().sum())
    }
}

struct ProcessCounters {
    threads_ns: BTreeMap<PathBuf, u64>,
    total: ResourceUsage,
    disk_bytes: u64,
}

impl ProcessCounters {
    fn read(process: u32) -> Result<ProcessCounters> {
        let io = std::fs::read_to_string(format!("/proc/{process}/io")).unwrap_or_default();
        Ok(ProcessCounters {
            total: ResourceUsage::of(process).with_context(|| format!("process {process} has exited"))?,
            threads_ns: threads_ns(process)?,
            disk_bytes: number_after("write_bytes:", &io).unwrap_or_default(),
        })
    }

    /// Subtracts thread by thread, so that a thread that has exited does not take its earlier CPU time out of
    /// the result. Only the coarse total includes what such a thread used during the interval.
    fn since(&self, before: &ProcessCounters) -> ProcessUsage {
        let earlier = |thread| before.threads_ns.get(thread).copied().unwrap_or_default();
        let live_ns: u64 =
            self.threads_ns.iter().map(|(thread, ns)| ns.saturating_sub(earlier(thread))).sum();
        // User and system time are each rounded to a tick.
        let rounding_us = 2 * 1_000_000 / rustix::param::clock_ticks_per_second();
        let at_least_us = self.total.cpu_us.saturating_sub(before.total.cpu_us + rounding_us);
        ProcessUsage {
            cpu_us: (live_ns as f64 / 1e3).max(at_least_us as f64),
            disk_bytes: self.disk_bytes.saturating_sub(before.disk_bytes),
            memory_bytes: self.total.memory,
        }
    }
}

fn loopback_bytes() -> Result<u64> {
    let interfaces = std::fs::read_to_string("/proc/net/dev").context("reading /proc/net/dev")?;
    number_after("lo:", &interfaces).context("/proc/net/dev has no loopback interface")
}

fn number_after(label: &str, text: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.trim_start().strip_prefix(label))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// Returns the CPU time of each live thread of a process and its children. This reads `schedstat`, because `stat` has
/// a resolution of 10 ms.
fn threads_ns(process: u32) -> Result<BTreeMap<PathBuf, u64>> {
    let mut threads = BTreeMap::new();
    let mut processes = vec![process.to_string()];
    while let Some(process) = processes.pop() {
        let directory = format!("/proc/{process}/task");
        for thread in std::fs::read_dir(&directory).with_context(|| format!("reading {directory}"))? {
            let thread = thread?.path();
            // The thread may have exited since it was listed.
            let Ok(used) = std::fs::read_to_string(thread.join("schedstat")) else { continue };
            let used = used.split(' ').next().and_then(|used| used.parse::<u64>().ok());
            let used = used.with_context(|| format!("reading {}", thread.display()))?;
            let children = std::fs::read_to_string(thread.join("children")).unwrap_or_default();
            processes.extend(children.split_whitespace().map(str::to_owned));
            threads.insert(thread, used);
        }
    }
    Ok(threads)
}

/// Sums fields 14 and 15 of proc(5). They follow the process name, which may contain any character.
fn ticks_us(stat: &str) -> Option<u64> {
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks: u64 = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
    Some(ticks * 1_000_000 / rustix::param::clock_ticks_per_second())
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
    fn exited_threads_neither_reduce_nor_escape_the_cpu_time() {
        let counters = |cpu_us, threads: &[(&str, u64)]| ProcessCounters {
            threads_ns: threads.iter().map(|(name, us)| (PathBuf::from(name), us * 1_000)).collect(),
            total: ResourceUsage { cpu_us, memory: 0 },
            disk_bytes: 0,
        };
        let before = counters(1_000_000, &[("main", 100_000), ("exits", 900_000)]);
        let live = [("main", 100_500), ("new", 200)];
        assert_eq!(counters(1_000_000, &live).since(&before).cpu_us, 700.0);
        assert!(counters(2_000_000, &live).since(&before).cpu_us > 900_000.0);
    }

    #[test]
    fn stat_and_schedstat_agree() {
        let ticks = || ResourceUsage::of(std::process::id()).expect("readable").cpu_us as f64;
        let live_us = || threads_ns(std::process::id()).expect("readable").values().sum::<u64>() as f64 / 1e3;
        let begun = ticks();
        let exact = live_us();
        while ticks() < begun + 100_000.0 {}
        let ticks = ticks() - begun;
        let exact = live_us() - exact;
        assert!((ticks - exact).abs() < 30_000.0, "{ticks} {exact}");
    }

    #[test]
    fn stat_parsing_allows_parentheses_in_the_process_name() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 1 0 0 0 30 12 0 0 20 0 1 0 5 1 1";
        assert_eq!(ticks_us(stat), Some(42 * 1_000_000 / rustix::param::clock_ticks_per_second()));
    }
}
